// Command probe measures how long a large group takes to settle after a member leaves or
// joins. The members run in a few processes and do nothing with their partitions. An
// observer with its own connection takes the time. It prints JSON for bench/figures.
//
//	main.go      flags and output
//	host.go      members in a process of their own, which is this program again
//	group.go     the hosts of a group, and what they are told
//	observer.go  owner keys, and whether they are what the strategy says
//	measure.go   the leaves and joins
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"
)

// options are the flags, which explain them.
type options struct {
	etcd     string
	host     bool
	group    string
	topic    string
	strategy string
	members  int
	hosts    int
	runs     int
	limit    time.Duration
}

// result is what is printed.
type result struct {
	Leave []float64 `json:"leave_seconds"` // from the word to the member until all is owned
	Join  []float64 `json:"join_seconds"`  // from its registration
}

// The hosts ask the kernel to be killed when the thread that started them ends.
func init() { runtime.LockOSThread() }

func main() {
	var o options
	flag.StringVar(&o.etcd, "etcd", "http://127.0.0.1:2379", "`URL` of etcd")
	flag.BoolVar(&o.host, "host", false, "run as a host of members; the probe starts these itself")
	flag.StringVar(&o.group, "group", "probe", "group, which must be new")
	flag.StringVar(&o.topic, "topic", "probe", "topic, which must be there")
	flag.StringVar(&o.strategy, "strategy", "range", "how partitions are shared")
	flag.IntVar(&o.members, "members", 100, "how many members the group has")
	flag.IntVar(&o.hosts, "hosts", 4, "how many processes they are in")
	flag.IntVar(&o.runs, "runs", 1, "how many leaves, each followed by a join")
	flag.DurationVar(&o.limit, "limit", time.Minute, "give up when the group takes longer than this to settle")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, o); err != nil {
		fmt.Fprintln(os.Stderr, "probe:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options) error {
	if o.members < 1 || o.hosts < 1 || o.runs < 1 {
		return fmt.Errorf("-members %d -hosts %d -runs %d: want at least 1 of each", o.members, o.hosts, o.runs)
	}
	if o.host {
		return runHost(ctx, o)
	}
	r, err := measureLeaves(ctx, o)
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(r)
}
