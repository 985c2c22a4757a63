// Command shardworker is a Go worker for the benchmarks. Its work on one partition always fails, unless it has -healthy. With
// -lookup it joins no group, and prints what a lookup of an owner costs.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry/etcdclient"
)

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	endpoint, group, topic := flag.String("etcd", "", "URL of etcd"), flag.String("group", "", "the group"), flag.String("topic", "", "the topic")
	id, lookup := flag.String("id", "", "the member's id"), flag.Bool("lookup", false, "print the nanoseconds and the allocations of a lookup")
	healthy, watched := flag.Bool("healthy", false, "no partition fails"), flag.Bool("watched", false, "set Config.Watched")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	store, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{*endpoint}})
	if err != nil {
		return err
	}
	defer store.Close()
	if *lookup {
		owners, err := membership.OpenOwners(ctx, store, "", *group, *topic)
		if err != nil {
			return err
		}
		defer owners.Close()
		return timeLookups(owners)
	}
	cfg := membership.Config{Store: store, Group: *group, ID: *id, Retry: true, Watched: *watched,
		Subscription: membership.Subscription{Topics: map[string]int32{*topic: 1}}}
	return membership.Run(ctx, cfg, func(ctx context.Context, o *membership.Ownership) error {
		if o.Partition.Number == 0 && !*healthy {
			return errors.New("this partition always fails")
		}
		<-ctx.Done()
		return nil
	})
}

func timeLookups(owners *membership.Owners) error {
	const lookups = 10_000_000
	var before, after runtime.MemStats
	partitions := int32(max(owners.Partitions(), 1))
	runtime.ReadMemStats(&before)
	began := time.Now()
	for i := range int32(lookups) {
		if _, ok := owners.Lookup(i % partitions); !ok {
			return fmt.Errorf("partition %d has no owner", i%partitions)
		}
	}
	took := time.Since(began)
	runtime.ReadMemStats(&after)
	// The division rounds down, as that of Go's benchmarks does, because the view allocates now and then.
	_, err := fmt.Println(float64(took)/lookups, (after.Mallocs-before.Mallocs)/lookups)
	return err
}
