// Command crowd runs many members of registry groups in one process, for bench/figures. They do
// nothing with their partitions. It prints its counts as a line of JSON five times a second,
// until it is killed.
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
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// crowd has the flags, which explain them, and the counts.
type crowd struct {
	etcd, topic, prefix   string
	groups, members, rate int
	shared                bool
	session               time.Duration

	owned    atomic.Int64 // partitions
	working  atomic.Int64 // members that own a partition
	lost     atomic.Int64 // partitions that were not given up in order
	sessions atomic.Int64 // registrations so far
}

func main() {
	var c crowd
	flag.StringVar(&c.etcd, "etcd", "", "`URL` of etcd")
	flag.StringVar(&c.topic, "topic", "t", "the topic of all members")
	flag.StringVar(&c.prefix, "prefix", "g", "how the names of the groups begin")
	flag.IntVar(&c.groups, "groups", 1, "how many groups")
	flag.IntVar(&c.members, "members", 1, "how many members each group has")
	flag.IntVar(&c.rate, "rate", 0, "how many members start in a second; 0 starts all at once")
	flag.BoolVar(&c.shared, "shared", false, "a group's members share one connection and one view")
	flag.DurationVar(&c.session, "session", registry.DefaultTTL, "session timeout")
	flag.Parse()
	go c.start(context.Background())
	for range time.Tick(200 * time.Millisecond) {
		check(json.NewEncoder(os.Stdout).Encode(map[string]int64{
			"owned": c.owned.Load(), "working": c.working.Load(), "lost": c.lost.Load(), "sessions": c.sessions.Load()}))
	}
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "crowd:", err)
		os.Exit(1)
	}
}

func (c *crowd) start(ctx context.Context) {
	began := time.Now()
	for g := range c.groups {
		cfg := membership.Config{
			Group:          fmt.Sprint(c.prefix, g),
			Subscription:   membership.Subscription{Topics: map[string]int32{c.topic: 1}},
			SessionTimeout: c.session,
			Logger:         slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})),
			Listener:       membership.Listener{Registered: func(string, registry.LeaseID) { c.sessions.Add(1) }},
		}
		if c.shared {
			var err error
			cfg.Store = c.connect(ctx)
			cfg.View, err = membership.OpenView(ctx, cfg.Store, "", cfg.Group, registry.ViewOptions{})
			check(err)
		}
		for m := range c.members {
			if c.rate > 0 {
				time.Sleep(time.Until(began.Add(time.Duration(g*c.members+m) * time.Second / time.Duration(c.rate))))
			}
			go c.run(ctx, cfg)
		}
	}
}

// connect tries until it succeeds, as a supervisor would by starting the process again.
func (c *crowd) connect(ctx context.Context) registry.Store {
	for {
		st, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{c.etcd}})
		if err == nil {
			return st
		}
		fmt.Fprintln(os.Stderr, "crowd:", err)
		time.Sleep(time.Second)
	}
}

// run is one member's life. A member that ends fails the measurement.
func (c *crowd) run(ctx context.Context, cfg membership.Config) {
	if cfg.Store == nil {
		cfg.Store = c.connect(ctx)
	}
	m, err := membership.New(cfg)
	check(err)
	check(m.Run(ctx, &work{crowd: c}))
}

// work counts one member's partitions.
type work struct {
	*crowd
	mine int64
}

func (w *work) add(n int64) {
	w.working.Add(min(w.mine+n, 1) - min(w.mine, 1))
	w.owned.Add(n)
	w.mine += n
}

func (w *work) Narrow()                                        {}
func (w *work) Snapshot(rebalance.Snapshot, registry.Snapshot) {}
func (w *work) Begin(list []*membership.Ownership)             { w.add(int64(len(list))) }
func (w *work) Drain(o *membership.Ownership) bool             { return o.Alive() }
func (w *work) Revoked(*membership.Ownership)                  { w.add(-1) }

func (w *work) Lost(*membership.Ownership, string) {
	w.add(-1)
	w.lost.Add(1)
}
