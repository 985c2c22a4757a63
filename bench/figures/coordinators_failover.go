package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	// The franz-go clients are few and pause between commits, so that they add little load.
	franzGroups = 16
	franzPause  = 20 * time.Millisecond
)

// fault is a way to end a daemon.
type fault struct {
	name      string
	signal    syscall.Signal
	leadsEtcd bool
	target    float64 // seconds
}

var faults = []fault{
	{"SIGTERM", syscall.SIGTERM, false, 0.2},
	{"SIGTERM of etcd's leader", syscall.SIGTERM, true, 0.2},
	{"kill -9", syscall.SIGKILL, false, 0.8},
	{"kill -9 of etcd's leader", syscall.SIGKILL, true, 2},
}

// measureFailover ends one of three daemons while groups commit, and takes the longest wait
// for an acknowledgement. The faults take turns, so that other work on the machine hits all alike.
func (b *bench) measureFailover(ctx context.Context) error {
	for range b.runs {
		for _, f := range faults {
			if err := b.withCluster(ctx, f.measure); err != nil {
				return fmt.Errorf("%s: %w", f.name, err)
			}
		}
	}
	return nil
}

func (f fault) measure(ctx context.Context, c *cluster) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var work sync.WaitGroup
	defer work.Wait()
	defer cancel(nil)
	plain, franz := &committers{groups: busyGroups}, &committers{groups: franzGroups}
	for _, kind := range []struct {
		*committers
		prefix string
		run    func(context.Context, *cluster, *member) error
	}{{plain, "plain", plain.runRouter}, {franz, "franz", franz.runFranz}} {
		members := simpleGroups(kind.prefix, kind.groups, 1)
		var err error
		if kind.located, err = c.newRouter().locate(ctx, members); err != nil {
			return err
		}
		for _, m := range members {
			work.Go(func() { cancel(kind.run(ctx, c, m)) })
		}
	}
	if _, _, err := observe(ctx, plain, franz); err != nil { // warms up
		return err
	}
	victim, err := c.chooseVictim(ctx, f.leadsEtcd)
	if err != nil {
		return err
	}
	if len(plain.located[victim.kafka]) == 0 {
		return errors.New("the daemon to end coordinates no group")
	}
	undisturbed, _, err := observe(ctx, plain, franz)
	if err != nil {
		return err
	}
	if f.signal == syscall.SIGKILL {
		victim.Kill()
	} else if err := victim.stop(ctx); err != nil {
		return err
	}
	longest, longestOfFranz, err := observe(ctx, plain, franz)
	if err != nil {
		return err
	}
	figure := func(name, unit string) *figure { return c.b.figure("coordinators", name, unit) }
	figure("longest wait for a commit, no fault", "s").addTime(undisturbed)
	figure("longest wait for a commit, "+f.name, "s").target(f.target).addTime(longest)
	if len(franz.located[victim.kafka]) > 0 {
		figure("… "+f.name+", franz-go", "s").addTime(longestOfFranz)
	}
	figure("… "+f.name+", groups of that daemon", "groups").add(float64(len(plain.located[victim.kafka])))
	return nil
}

// observe lets the groups commit for a while, and until each has had a new commit
// acknowledged. It returns the longest waits since the last call.
func observe(ctx context.Context, plain, franz *committers) (time.Duration, time.Duration, error) {
	since := time.Now()
	if err := sleep(ctx, calm); err != nil {
		return 0, 0, err
	}
	err := until(ctx, 10*time.Millisecond, answerLimit, "acknowledge a commit of each group", func() (bool, error) {
		return plain.allCommitted(since) && franz.allCommitted(since), nil
	})
	return plain.takeLongest(), franz.takeLongest(), err
}

// committers are groups that commit continually, each with its own client of one kind.
type committers struct {
	groups  int
	located map[string][]*member // by the address of their first coordinator

	mu      sync.Mutex
	sent    map[*member]time.Time // first try of the newest acknowledged commit
	longest time.Duration         // from a first try to its acknowledgement
}

// runRouter commits without a pause until it fails.
func (cs *committers) runRouter(ctx context.Context, c *cluster, m *member) error {
	r := c.newRouter()
	for offset := int64(1); ; offset++ {
		sent := time.Now()
		if err := r.do(ctx, m.group, func(l *link) error { return l.commit(offset, m) }); err != nil {
			return err
		}
		cs.acknowledged(m, sent)
	}
}

// runFranz commits until it fails. Finding the coordinator and retrying are left to franz-go.
func (cs *committers) runFranz(ctx context.Context, c *cluster, m *member) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(c.daemons[0].kafka, c.daemons[1].kafka, c.daemons[2].kafka))
	if err != nil {
		return err
	}
	defer client.Close()
	metadata, err := (&kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: new(commitTopic)}}}).RequestWith(ctx, client)
	if err != nil {
		return err
	}
	sent := time.Now()
	for offset := int64(1); ; offset++ {
		req := m.commitRequest(offset)
		req.Topics[0].TopicID = metadata.Topics[0].TopicID // franz-go picks the newest version, which has no names
		resp, err := req.RequestWith(ctx, client)
		if err == nil {
			err = m.checkCommit(resp)
		}
		if err != nil && (!retriable(err) || time.Since(sent) > routerLimit) {
			return fmt.Errorf("franz-go, group %s: %w", m.group, err)
		}
		if err == nil {
			cs.acknowledged(m, sent)
		}
		if err := sleep(ctx, franzPause); err != nil {
			return err
		}
		if err == nil { // otherwise the wait goes on
			sent = time.Now()
		}
	}
}

func (cs *committers) acknowledged(m *member, sent time.Time) {
	took := time.Since(sent)
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.sent == nil {
		cs.sent = map[*member]time.Time{}
	}
	cs.sent[m], cs.longest = sent, max(cs.longest, took)
}

// allCommitted reports whether each group has had a commit acknowledged that it began after since.
func (cs *committers) allCommitted(since time.Time) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for _, sent := range cs.sent {
		if sent.Before(since) {
			return false
		}
	}
	return len(cs.sent) == cs.groups
}

func (cs *committers) takeLongest() (longest time.Duration) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	longest, cs.longest = cs.longest, 0
	return longest
}
