// Command crowd runs many members of registry groups in one process, for bench/figures. They do
// nothing with their partitions. It prints its counts as a line of JSON every 25 ms, until it is killed.
// It counts the requests to etcd only if GRPC_BINARY_LOG_FILTER is set, for example to *.
//
// It uses only what has been released, so that it also builds with the source of an earlier release.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc/binarylog"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// dialTimeout lets a member wait for an etcd that the crowd has made slow.
const dialTimeout = time.Minute

// crowd has the flags, which explain them, and the counts.
type crowd struct {
	etcd, profile, topic, prefix string
	groups, members, rate        int
	shared                       bool
	session                      time.Duration

	log    *slog.Logger
	counts *counts
}

// A group has what its members have in common. store and view are nil without -shared.
type group struct {
	name  string
	store registry.Store
	view  *membership.View
}

// A life runs one member. A member that ends fails the measurement.
type life func(context.Context, group, *tally) error

func main() {
	c := &crowd{log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})), counts: newCounts()}
	kind := flag.String("kind", "worker", "worker, consumer, or floor for a bare client of etcd that is alone in its group")
	flag.StringVar(&c.etcd, "etcd", "", "`URLS` of etcd, comma-separated")
	flag.StringVar(&c.profile, "profile", "", "log in with the certificates in this `FILE`")
	flag.StringVar(&c.topic, "topic", "t", "the topics of all members, comma-separated; floor takes only one")
	flag.StringVar(&c.prefix, "prefix", "g", "how the names of the groups begin")
	flag.IntVar(&c.groups, "groups", 1, "how many groups")
	flag.IntVar(&c.members, "members", 1, "how many members each group has")
	flag.IntVar(&c.rate, "rate", 0, "how many members start in a second; 0 starts all at once")
	flag.BoolVar(&c.shared, "shared", false, "a group's members share one connection and one view")
	flag.DurationVar(&c.session, "session", registry.DefaultTTL, "session timeout")
	flag.Parse()
	run, ok := map[string]life{"floor": c.runFloor, "worker": c.runWorker, "consumer": c.runConsumer}[*kind]
	if !ok {
		check(fmt.Errorf("-kind %q: want floor, worker or consumer", *kind))
	}
	binarylog.SetSink(c.counts)
	go c.start(context.Background(), run)
	for range time.Tick(25 * time.Millisecond) {
		check(json.NewEncoder(os.Stdout).Encode(c.counts.snapshot()))
	}
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "crowd:", err)
		os.Exit(1)
	}
}

func (c *crowd) start(ctx context.Context, run life) {
	began := time.Now()
	for i := range c.groups {
		g := group{name: fmt.Sprint(c.prefix, i)}
		if c.shared {
			var err error
			g.store = c.connect(ctx, g)
			g.view, err = membership.OpenView(ctx, g.store, "", g.name, registry.ViewOptions{})
			check(err)
		}
		for m := range c.members {
			if c.rate > 0 {
				time.Sleep(time.Until(began.Add(time.Duration(i*c.members+m) * time.Second / time.Duration(c.rate))))
			}
			go func() { check(run(ctx, g, c.counts.newTally())) }()
		}
	}
}

func (c *crowd) endpoints() []string { return strings.Split(c.etcd, ",") }

// topics returns the subscription of a member.
func (c *crowd) topics() map[string]int32 {
	streams := map[string]int32{}
	for topic := range strings.SplitSeq(c.topic, ",") {
		streams[topic] = 1
	}
	return streams
}

// connect returns the group's connection, or a new one. It tries until it succeeds, as a supervisor
// would by starting the process again.
func (c *crowd) connect(ctx context.Context, g group) registry.Store {
	if g.store != nil {
		return g.store
	}
	for {
		st, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: c.endpoints(), Profile: c.profile, DialTimeout: dialTimeout})
		if err == nil {
			return st
		}
		c.log.Warn("cannot connect", "group", g.name, "err", err)
		time.Sleep(time.Second)
	}
}

func (c *crowd) runConsumer(ctx context.Context, g group, t *tally) error {
	m, err := consumer.New(consumer.Config{
		Store:          c.connect(ctx, g),
		View:           g.view,
		Group:          g.name,
		Topics:         c.topics(),
		SessionTimeout: c.session,
		Logger:         c.log,
		Listener: consumer.Listener{
			Registered: t.register,
			Assigned:   func(_ context.Context, a consumer.Assignment) { t.claim(a.Partition) },
			Revoked:    func(p registry.Partition, _ int64) { t.release(p) },
			Lost:       func(p registry.Partition, _ string) { t.lose(p) },
		},
	}, func(context.Context, *consumer.Record) error { return nil })
	if err != nil {
		return err
	}
	return m.Run(ctx)
}

func (c *crowd) runWorker(ctx context.Context, g group, t *tally) error {
	m, err := membership.New(membership.Config{
		Store:          c.connect(ctx, g),
		View:           g.view,
		Group:          g.name,
		Subscription:   membership.Subscription{Topics: c.topics()},
		SessionTimeout: c.session,
		Logger:         c.log,
		Listener:       membership.Listener{Registered: t.register},
	})
	if err != nil {
		return err
	}
	return m.Run(ctx, work{t})
}

// work only counts a worker's partitions.
type work struct{ *tally }

func (w work) Narrow()                                        {}
func (w work) Snapshot(rebalance.Snapshot, registry.Snapshot) {}
func (w work) Drain(o *membership.Ownership) bool             { return o.Alive() }
func (w work) Revoked(o *membership.Ownership)                { w.release(o.Partition) }
func (w work) Lost(o *membership.Ownership, _ string)         { w.lose(o.Partition) }

func (w work) Begin(list []*membership.Ownership) {
	for _, o := range list {
		w.claim(o.Partition)
	}
}
