package muster_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/broker/brokertest"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry/etcdclient"
)

// All processes that run this code share the partitions of the topic orders.
func Example() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	srv, err := brokertest.Open(ctx) // stands in for "muster server"
	if err != nil {
		log.Fatal(err)
	}
	defer srv.Close()
	if err := srv.CreateTopic(ctx, "orders", 1); err != nil {
		log.Fatal(err)
	}
	if err := srv.Produce(ctx, "orders", 0, "tea", "milk"); err != nil {
		log.Fatal(err)
	}

	store, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{srv.Endpoint}})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()
	cfg := consumer.Config{Store: store, Group: "shop", Topics: map[string]int32{"orders": 1}}
	c, err := consumer.NewBatch(cfg, consumer.Batching{Records: 2, Wait: time.Minute}, func(ctx context.Context, batch []*consumer.Record) error {
		// A service would write the batch to its database here, guarded by batch[0].Token().
		for _, r := range batch {
			fmt.Println(r.Offset, string(r.Value))
		}
		stop()     // as SIGTERM would
		return nil // commits the batch
	})
	if err != nil {
		log.Fatal(err)
	}
	if err := c.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// 0 tea
	// 1 milk
}

// This worker tries failed work again, and keeps its partitions across a restart.
func Example_worker() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	srv, err := brokertest.Open(ctx) // stands in for "muster server"
	if err != nil {
		log.Fatal(err)
	}
	defer srv.Close()
	if err := srv.CreateTopic(ctx, "shards", 1); err != nil {
		log.Fatal(err)
	}
	store, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{srv.Endpoint}})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()

	var attempts atomic.Int32
	crawl := func(ctx context.Context, o *membership.Ownership) error {
		if attempts.Add(1) == 1 {
			fmt.Println("shard", o.Partition.Number, "fails")
			return errors.New("the database is down")
		}
		fmt.Println("shard", o.Partition.Number, "works")
		stop()       // as SIGTERM would
		<-ctx.Done() // a service would work until ctx ends
		return nil
	}
	err = membership.Run(ctx, membership.Config{
		Store:         store,
		Group:         "crawl",
		Subscription:  membership.Subscription{Topics: map[string]int32{"shards": 1}},
		Retry:         true,             // an error restarts only that partition's work
		ID:            "web-1",          // the same after each restart
		RestartWindow: 30 * time.Second, // the partitions wait that long for the next web-1
	}, crawl)
	if err != nil {
		log.Fatal(err)
	}
	// Output:
	// shard 0 fails
	// shard 0 works
}

// The offsets of a running group move from the registry to __consumer_offsets, by dual commit.
func Example_migration() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	srv, err := brokertest.Open(ctx) // stands in for "muster server"
	if err != nil {
		log.Fatal(err)
	}
	defer srv.Close()
	if err := srv.CreateTopic(ctx, "orders", 1); err != nil {
		log.Fatal(err)
	}
	if err := srv.Produce(ctx, "orders", 0, "tea"); err != nil {
		log.Fatal(err)
	}

	cfg := consumer.Config{Store: srv.Store, Group: "shop", Topics: map[string]int32{"orders": 1}}
	c, err := consumer.New(cfg, func(context.Context, *consumer.Record) error { return nil })
	if err != nil {
		log.Fatal(err)
	}
	stopped := make(chan error)
	go func() { stopped <- c.Run(ctx) }()
	if err := c.WaitEnd(ctx); err != nil {
		log.Fatal(err)
	}

	topic, err := migrate.NewCoordinator(srv.Address)
	if err != nil {
		log.Fatal(err)
	}
	defer topic.Close()
	m := migrate.Migrator{Store: srv.Store, Topic: topic}
	for _, command := range []migrate.Command{migrate.Migrate, migrate.Advance} {
		result, err := m.Run(ctx, "shop", command, migrate.Options{Timeout: time.Minute})
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(result.Before, "->", result.Phase)
	}
	stop()
	if err := <-stopped; err != nil {
		log.Fatal(err)
	}
	// Output:
	// registry -> dual
	// dual -> topic
}
