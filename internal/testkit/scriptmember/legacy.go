package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

const (
	// legacyInterval is how often a member of the ZooKeeper era commits.
	legacyInterval = 200 * time.Millisecond
	// legacyPause is how long it waits before it asks again for what failed.
	legacyPause = 50 * time.Millisecond
)

// legacy is a consumer that knows nothing of the topic of offsets: it registers, owns
// partitions, and commits and fetches by requests of version 0.
func legacy(ctx context.Context, o options) error {
	st, done, log, err := o.open(ctx)
	if err != nil {
		return err
	}
	defer done()
	m, err := membership.New(membership.Config{Store: st, Group: o.group, ID: o.id, Subscription: membership.Subscription{Topics: o.subscription()},
		Strategies: o.list(), SessionTimeout: o.session, Watched: true, Logger: log})
	if err != nil {
		return err
	}
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(kmsg.OffsetCommit.Int16(), 0)
	versions.SetMaxKeyVersion(kmsg.OffsetFetch.Int16(), 0)
	k, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(o.brokers, ",")...), kgo.MaxVersions(versions))
	if err != nil {
		return err
	}
	defer k.Close()
	w := &legacyWork{o: o, broker: k.SeedBrokers()[0], ended: map[*membership.Ownership]chan struct{}{},
		warn: func(what string, err error) { log.Warn(what, "error", err) }}
	err = m.Run(ctx, w)
	w.all.Wait()
	return err
}

// legacyWork reads each partition in a goroutine.
type legacyWork struct {
	o      options
	broker *kgo.Broker
	warn   func(what string, err error)

	mu    sync.Mutex
	ended map[*membership.Ownership]chan struct{} // closed when the reader has ended
	all   sync.WaitGroup
}

func (w *legacyWork) Snapshot(rebalance.Snapshot, registry.Snapshot) {}

func (w *legacyWork) Begin(list []*membership.Ownership) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, o := range list {
		ended := make(chan struct{})
		w.ended[o] = ended
		w.all.Go(func() {
			defer close(ended)
			w.read(o)
		})
	}
}

func (w *legacyWork) Drain(o *membership.Ownership) bool {
	w.mu.Lock()
	ended, there := w.ended[o]
	w.mu.Unlock()
	if !there { // it was lost before this goroutine began
		return false
	}
	<-ended
	return o.Alive()
}

func (w *legacyWork) Revoked(o *membership.Ownership)        { w.forget(o) }
func (w *legacyWork) Lost(o *membership.Ownership, _ string) { w.forget(o) }

func (w *legacyWork) forget(o *membership.Ownership) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.ended, o)
}

// read delivers from what is committed, until the partition is lost, or given up and the
// last record committed.
func (w *legacyWork) read(o *membership.Ownership) {
	var next int64
	if !w.insist(o, "fetch an offset", func(ctx context.Context) (err error) {
		next, err = w.fetch(ctx, o.Partition)
		return err
	}) {
		return
	}
	k, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(w.o.brokers, ",")...), kgo.FetchMaxWait(500*time.Millisecond),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{o.Partition.Topic: {o.Partition.Number: kgo.NewOffset().At(next)}}))
	if err != nil {
		w.warn("no client", err)
		return
	}
	defer k.Close()
	committed, at := next, time.Now()
	commit := func() bool {
		at = time.Now()
		return next == committed || w.insist(o, "commit an offset", func(ctx context.Context) error {
			err := w.commit(ctx, o.Partition, next)
			if err == nil {
				committed = next
			}
			return err
		})
	}
	for {
		ctx, cancel := context.WithTimeout(o.Context(), legacyInterval)
		fetches := k.PollRecords(ctx, 50)
		cancel()
		for _, r := range fetches.Records() {
			select {
			case <-o.Revoked():
				commit()
				return
			default:
			}
			now := time.Now().UnixNano()
			if !o.Alive() {
				return
			}
			say("delivered %s %d %d %d %d %s", r.Topic, r.Partition, o.Token, now, r.Offset, r.Value)
			next = r.Offset + 1
			if time.Since(at) > legacyInterval && !commit() {
				return
			}
		}
		select {
		case <-o.Revoked():
			commit()
			return
		case <-o.Context().Done():
			return
		default:
		}
		if time.Since(at) > legacyInterval && !commit() {
			return
		}
	}
}

// insist tries until it works; false if the partition is lost before.
func (w *legacyWork) insist(o *membership.Ownership, what string, try func(ctx context.Context) error) bool {
	for o.Alive() {
		ctx, cancel := context.WithTimeout(o.Context(), 10*time.Second)
		err := try(ctx)
		cancel()
		if err == nil {
			return true
		}
		w.warn(what, err)
		select {
		case <-o.Context().Done():
		case <-time.After(legacyPause):
		}
	}
	return false
}

// fetch returns 0 where nothing is committed.
func (w *legacyWork) fetch(ctx context.Context, p registry.Partition) (int64, error) {
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Group = w.o.group
	t := kmsg.NewOffsetFetchRequestTopic()
	t.Topic, t.Partitions = p.Topic, []int32{p.Number}
	req.Topics = append(req.Topics, t)
	res, err := w.broker.Request(ctx, req)
	if err != nil {
		return 0, err
	}
	answer := res.(*kmsg.OffsetFetchResponse)
	if len(answer.Topics) != 1 || len(answer.Topics[0].Partitions) != 1 || answer.Version != 0 {
		return 0, fmt.Errorf("answer of version %d for %d topics", answer.Version, len(answer.Topics))
	}
	part := answer.Topics[0].Partitions[0]
	err = kerr.ErrorForCode(part.ErrorCode)
	switch {
	case errors.Is(err, kerr.UnknownTopicOrPartition), err == nil && part.Offset < 0:
		return 0, nil
	case err != nil:
		return 0, err
	}
	return part.Offset, nil
}

func (w *legacyWork) commit(ctx context.Context, p registry.Partition, offset int64) error {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group = w.o.group
	t := kmsg.NewOffsetCommitRequestTopic()
	part := kmsg.NewOffsetCommitRequestTopicPartition()
	part.Partition, part.Offset = p.Number, offset
	t.Topic, t.Partitions = p.Topic, append(t.Partitions, part)
	req.Topics = append(req.Topics, t)
	res, err := w.broker.Request(ctx, req)
	if err != nil {
		return err
	}
	answer := res.(*kmsg.OffsetCommitResponse)
	if len(answer.Topics) != 1 || len(answer.Topics[0].Partitions) != 1 || answer.Version != 0 {
		return fmt.Errorf("answer of version %d for %d topics", answer.Version, len(answer.Topics))
	}
	return kerr.ErrorForCode(answer.Topics[0].Partitions[0].ErrorCode)
}
