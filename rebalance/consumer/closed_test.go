package consumer_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

func ownStore(t *testing.T) *etcdclient.Store {
	t.Helper()
	st, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: shared.daemon.EtcdEndpoints(), DialTimeout: patience})
	must(t, err)
	t.Cleanup(func() { st.Close() })
	return st
}

func wantClosed(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, registry.ErrStoreClosed) || errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want only ErrStoreClosed", err)
	}
}

// commitHook calls before ahead of each commit, which fails if before does.
type commitHook struct {
	registry.Store
	prefix string
	before func() error
}

func (s commitHook) commits(t registry.Txn) bool {
	for _, op := range t.Then {
		if op.Kind == registry.OpPut && strings.HasPrefix(op.Key, s.prefix) || op.Txn != nil && s.commits(*op.Txn) {
			return true
		}
	}
	return false
}

func (s commitHook) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if s.commits(t) {
		if err := s.before(); err != nil {
			return registry.TxnResult{}, err
		}
	}
	return s.Store.Txn(ctx, t)
}

// startWithLastCommit returns a consumer that has finished a record, and calls before for each attempt to commit it.
func startWithLastCommit(t *testing.T, st registry.Store, log *locked.Buffer, before func() error) *running {
	topic, group := name(t, "t"), name(t, "g")
	createTopic(t, topic, 1)
	produce(t, topic, 1, 0, 1)
	var handled atomic.Bool
	hook := commitHook{st, root.Group(group).Offsets(), func() error {
		if !handled.Load() {
			return nil
		}
		return before()
	}}
	r := start(t, consumer.Config{Store: hook, Group: group, Topics: map[string]int32{topic: 1}, Reset: consumer.Smallest,
		CommitInterval: time.Hour, LeaveTimeout: time.Hour, Logger: slog.New(slog.NewTextHandler(log, nil))},
		func(context.Context, *consumer.Record) error { handled.Store(true); return nil })
	wait.Until(t, "the record is handled", handled.Load)
	return r
}

func TestStoreThatClosesBeforeTheLastCommitIsNoCleanStop(t *testing.T) {
	t.Parallel()
	var log locked.Buffer
	st := ownStore(t)
	r := startWithLastCommit(t, st, &log, st.Close)
	r.stop(t)
	wantClosed(t, r.err)
	if log.HasLine("unfinished work") || log.HasLine("commit failed, trying again") {
		t.Errorf("the log:\n%s", log.String())
	}
}

func TestLastCommitThatFailsIsNotCalledUnfinishedWork(t *testing.T) {
	t.Parallel()
	var log locked.Buffer
	r := startWithLastCommit(t, shared.store, &log, func() error {
		if log.HasLine("delays the release") {
			return nil
		}
		return registry.ErrNoSpace
	})
	r.stop(t)
	if r.err != nil || log.HasLine("unfinished work") || !log.HasLine("the last commit delays the release") {
		t.Errorf("error %v; log:\n%s", r.err, log.String())
	}
}

// Each function runs until it fails. It gets a store that is closed before it starts, or once it has settled.
func TestLoopsEndWithTheirStore(t *testing.T) {
	t.Parallel()
	type scene struct {
		context.Context
		st           registry.Store
		group, topic string
		settled      func()
	}
	for what, run := range map[string]func(s scene) error{
		"consumer": func(s scene) error {
			c, err := consumer.New(consumer.Config{Store: s.st, Group: s.group, Topics: map[string]int32{s.topic: 1}, SessionTimeout: registry.MaxTTL, Reset: consumer.Smallest},
				func(context.Context, *consumer.Record) error { s.settled(); return nil })
			if err != nil {
				return err
			}
			return c.Run(s)
		},
		"member": func(s scene) error {
			cfg := membership.Config{Store: s.st, Group: s.group, Subscription: membership.Subscription{Topics: map[string]int32{s.topic: 1}}, SessionTimeout: registry.MaxTTL}
			return membership.Run(s, cfg, func(ctx context.Context, _ *membership.Ownership) error {
				s.settled()
				<-ctx.Done()
				return ctx.Err()
			})
		},
		"manual commit": func(s scene) error {
			m, err := offsets.NewManual(offsets.InRegistry, offsets.TopicOptions{Store: s.st, Group: s.group})
			if err != nil {
				return err
			}
			defer m.Close()
			s.settled()
			p := registry.Partition{Topic: s.topic, Home: 1}
			return m.Commit(s, map[offsets.Claim]int64{{Partition: p}: 1})[p]
		},
		"owners": func(s scene) error {
			o, err := membership.OpenOwners(s, s.st, root, s.group, s.topic)
			if err != nil {
				return err
			}
			defer o.Close()
			s.settled()
			_, err = o.Await(s, 0, 0)
			return err
		},
		"follower": func(s scene) error {
			f := doctor.Follower{Store: s.st, Started: func(int64) { s.settled() }}
			return f.Follow(s, func(time.Time, doctor.Line) bool { return true })
		},
		"verification": func(s scene) error {
			_, _, err := groups.VerifyUntil(s, watchHook{s.st, s.settled}, root, s.group)
			return err
		},
		"observer": func(s scene) error {
			o := groups.NewObserver()
			o.Run(s, groups.ObserverOptions{Store: watchHook{s.st, s.settled}})
			return errors.Join(o.Latest().Err, s.Err())
		},
	} {
		for _, when := range []string{"before", "meanwhile"} {
			t.Run(what+"-"+when, func(t *testing.T) {
				t.Parallel()
				st, topic := ownStore(t), name(t, "t")
				createTopic(t, topic, 1)
				produce(t, topic, 1, 0, 1)
				if when == "before" {
					st.Close()
				}
				done := make(chan error, 1)
				go func() { done <- run(scene{t.Context(), st, name(t, "g"), topic, func() { st.Close() }}) }()
				wantClosed(t, receive(t, "the end", done))
			})
		}
	}
}

// watchHook calls after when a watch has been started.
type watchHook struct {
	registry.Store
	after func()
}

func (s watchHook) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	defer s.after()
	return s.Store.Watch(ctx, prefix, from, hints...)
}
