package muster_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/muster-io/muster/broker/brokertest"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/rebalance/consumer"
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
	cfg := consumer.Config{Store: store, Group: "shop", Topics: map[string]int32{"orders": 1}, Reset: consumer.Smallest}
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

	cfg := consumer.Config{Store: srv.Store, Group: "shop", Topics: map[string]int32{"orders": 1}, Reset: consumer.Smallest}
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
