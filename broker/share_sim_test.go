//go:build integration

package broker

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

// TestShareRandom runs producers and the members of a share group under random faults.
func TestShareRandom(t *testing.T) {
	rounds := 200
	if testing.Short() {
		rounds = 20
	}
	for _, seed := range soak.Seeds(t, soak.Rounds(1, rounds)) {
		for _, daemons := range []int{1, 3} {
			t.Run(fmt.Sprint(daemons, " daemons/", seed), func(t *testing.T) {
				simulateShares(t, daemons, seed, storage.NewMemFS, (*shareSim).randomDeliveries)
			})
		}
	}
}

func (s *shareSim) randomDeliveries() {
	s.limit = int16(2 + s.intN(4))
	s.setGroup(fmt.Sprint("share.delivery.count.limit=", s.limit), "share.partition.max.record.locks=100")
	if s.intN(3) > 0 {
		s.readCommitted()
	}
	if s.intN(3) > 0 {
		s.useDeadLetters()
	}
	s.must(s.subscribe())
	s.compactState()
	producers := []*simProducer{s.producer(0, 2, 5*time.Second), s.producer(1, 2, 5*time.Second)}

	length := 40 * time.Second
	if testing.Short() && !soak.Enabled() {
		length /= 4
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), length)
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	repeat := func(longestPause time.Duration, step func()) {
		clients.Go(func() {
			for pause.Sleep(ctx, s.upTo(longestPause)) {
				step()
			}
		})
	}
	calm := s.disturb()
	for n := range int32(simOutputs) { // faults may defeat any of these requests
		repeat(time.Second, func() { _ = s.produce(n, 1+s.intN(1+s.intN(40))) })
		repeat(time.Second, func() { _, _ = s.describe(n) })
		for i := range int32(3) {
			repeat(400*time.Millisecond, s.member(n, (n+i*int32(len(s.nodes)))%simOutputs).randomStep)
		}
	}
	for _, p := range producers {
		repeat(time.Second, func() { s.randomTransaction(p) })
	}
	repeat(5*time.Second, func() { _ = s.heartbeat(int32(-s.intN(2))).once() })
	repeat(20*time.Second, func() {
		if p, err := s.describe(2); err == nil {
			_ = s.deleteRecords(2, min(p.End, max(p.Start, 0)+int64(s.intN(30))))
		}
	})
	for pause.Sleep(ctx, s.upTo(8*time.Second)) {
		if n := s.intN(len(s.nodes)); s.intN(6) == 0 {
			s.freeze(n, s.upTo(2*shareLock))
		} else {
			s.strike(n)
		}
	}
	calm()
	clients.Wait()
	time.Sleep(time.Minute) // a log that has often failed is reopened late
	s.t.Logf("the partitions have %d, %d and %d records", len(s.ledgers[0].records), len(s.ledgers[1].records), len(s.ledgers[2].records))
	s.await("an empty group", func() bool { return s.leave() == nil })
	for _, group := range s.groups { // the producers' groups count towards the same memory
		s.await("no group "+group, func() bool {
			return s.call(group, &kmsg.DeleteGroupsRequest{Groups: []string{group}}).do() == kerr.GroupIDNotFound
		})
	}
}

func (s *shareSim) compactState() {
	s.setTopic(registry.ShareStateTopic, "segment.ms=1000", "min.cleanable.dirty.ratio=0.01")
}

// freeze stops a daemon's messages and syncs for a while. Its timers go on.
func (s *sim) freeze(n int, d time.Duration) {
	for _, prefix := range []string{"request", "reply", "watch", "sync", "store"} {
		defer s.hold(n, prefix, 0)()
	}
	time.Sleep(d)
}

func (s *shareSim) randomTransaction(p *simProducer) {
	var err error
	for left := 1 + s.intN(5); left > 0 && err == nil; left-- {
		err = s.produceIn(p, int32(s.intN(simOutputs)))
		time.Sleep(s.upTo(200 * time.Millisecond))
	}
	if err != nil || p.write() != nil || p.finish(s.intN(2) == 0) != nil {
		s.await("a new producer epoch", func() bool { return p.init(false) == nil })
	}
}

func (m *shareMember) randomStep() {
	s := m.sim
	m.ask.ShareAcquireMode, m.ask.MaxWaitMillis = int8(s.intN(2)), int32(s.intN(3)*300)
	m.ask.MinBytes, m.ask.MaxBytes = 1<<s.intN(9), 64<<s.intN(10)
	types := []int8{share.Accept, share.Accept, share.Accept, share.Release, share.Release, share.Release, share.Reject, share.Renew}[:7+s.intN(2)]
	how, records := types[s.intN(len(types))], int32(s.intN(4)*(1+s.intN(8)))
	switch s.intN(40) {
	case 0:
		m.hangUp()
	case 1:
		time.Sleep(s.upTo(2 * shareLock))
	case 2:
		m.epoch = share.OpenEpoch
	case 3:
		if old := m.conn; old != nil {
			defer func() {
				if m.conn == nil {
					m.forget()
				}
				old.Close()
			}()
			m.conn, m.epoch = nil, share.OpenEpoch
		}
	case 4:
		m.epoch = max(share.CloseEpoch, -m.epoch) // if there is a session
	}
	m.send(records, m.choose(func(int64) (int8, bool) {
		if s.intN(3) == 0 {
			how = types[s.intN(len(types))]
		}
		return how, m.epoch != share.OpenEpoch && s.intN(8) > 0
	}))
	switch m.err {
	case nil, kerr.NetworkException, kerr.NotLeaderForPartition, kerr.KafkaStorageError, kerr.RequestTimedOut:
	case kerr.InvalidRecordState, kerr.InvalidRequest, kerr.UnknownTopicOrPartition: // its locks are gone
	default:
		s.errorf("%s gets %v", m.id, m.err)
	}
}

// TestShareCrash cuts the power at each file operation, from a group's first heartbeat over all kinds of
// acknowledgements to a compaction of its state. Outside a soak run it takes a sample.
func TestShareCrash(t *testing.T) {
	if testing.Short() {
		t.Skip("a single client shows the race detector nothing new")
	}
	seed, stride := soak.Seed(t), soak.Choose(83, 1)
	for _, daemons := range []int{1, 3} {
		for at, reached := 1+int(seed%uint64(stride)), true; reached; at += stride {
			reached = false
			t.Run(fmt.Sprint(daemons, " daemons/", at), func(t *testing.T) {
				simulateShares(t, daemons, seed, storage.NewMemFS, func(s *shareSim) {
					s.useDeadLetters()
					s.must(s.produce(2, 4), s.produce(2, 4))
					reached = s.crashDuring(at, func() { _, _ = s.describe(2) }, s.shortRun)
				})
			})
		}
	}
}

func (s *shareSim) shortRun() error {
	m, err := s.member(2), s.subscribe()
	s.compactState()
	for range 2 * s.limit {
		m.fetch(5)
		m.send(0, m.choose(func(offset int64) (int8, bool) { return share.Accept + int8(offset%3), true }))
		_, failure := s.describe(2)
		err = cmp.Or(err, failure)
		time.Sleep(200 * time.Millisecond)
	}
	return err
}
