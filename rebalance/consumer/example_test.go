package consumer_test

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry/etcdclient"
)

// All processes that run this code share the partitions of the topic orders.
func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	store, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{"http://127.0.0.1:2379"}, Logger: slog.Default()})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()

	c, err := consumer.New(consumer.Config{
		Store:  store,
		Group:  "shop",
		Topics: map[string]int32{"orders": 1},
		Reset:  consumer.Smallest, // a new group also reads the existing records
		Logger: slog.Default(),    // warns of a misspelled topic, for example
	}, func(ctx context.Context, r *consumer.Record) error {
		// The offset is committed only after the handler returns nil.
		// ctx ends if the partition is lost.
		_, err := fmt.Println(r.Partition, r.Offset, string(r.Value))
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	// After the signal, Run finishes the current records, commits and leaves the group.
	if err := c.Run(ctx); err != nil {
		log.Fatal(err)
	}
}

// Without a handler, the program reads each stream in a loop.
func ExampleConsumer_Streams() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	store, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{"http://127.0.0.1:2379"}, Logger: slog.Default()})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()

	c, err := consumer.New(consumer.Config{
		Store:  store,
		Group:  "shop",
		Topics: map[string]int32{"orders": 1},
		Reset:  consumer.Smallest,
		Logger: slog.Default(),
	}, nil)
	if err != nil {
		log.Fatal(err)
	}
	stopped := make(chan error, 1)
	go func() { stopped <- c.Run(ctx) }()
	// The loop does not use ctx: it ends when the consumer has stopped.
	for r := range c.Streams()[0].All(context.Background()) {
		fmt.Println(r.Partition, r.Offset, string(r.Value))
	}
	if err := <-stopped; err != nil {
		log.Fatal(err)
	}
}
