package consumer_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/muster-io/muster/broker/brokertest"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry/etcdclient"
)

// All processes that run this code share the partitions of the topic orders.
func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	store, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{"http://127.0.0.1:2379"}})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()

	c, err := consumer.New(consumer.Config{
		Store:  store,
		Group:  "shop",
		Topics: map[string]int32{"orders": 1},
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
	store, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{"http://127.0.0.1:2379"}})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()

	c, err := consumer.New(consumer.Config{
		Store:  store,
		Group:  "shop",
		Topics: map[string]int32{"orders": 1},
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

func ExampleNewBatch() {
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
	if err := srv.Produce(ctx, "orders", 0, "tea", "milk", "rice", "salt"); err != nil {
		log.Fatal(err)
	}

	cfg := consumer.Config{Store: srv.Store, Group: "shop", Topics: map[string]int32{"orders": 1}}
	c, err := consumer.NewBatch(cfg, consumer.Batching{Records: 2, Wait: time.Minute}, func(_ context.Context, batch []*consumer.Record) error {
		fmt.Println(len(batch), "records from offset", batch[0].Offset)
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		defer stop()
		if err := c.WaitEnd(ctx); err != nil {
			log.Fatal(err)
		}
	}()
	if err := c.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// 2 records from offset 0
	// 2 records from offset 2
}

// The records of one partition are processed concurrently. The committed offset passes only those
// that are done.
func ExampleRecord_Hold() {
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

	cfg := consumer.Config{Store: srv.Store, Group: "shop", Topics: map[string]int32{"orders": 1}}
	c, err := consumer.New(cfg, func(_ context.Context, r *consumer.Record) error {
		done := r.Hold()
		go func() {
			_, err := fmt.Println(string(r.Value))
			done(err)
		}()
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		defer stop()
		if err := c.WaitEnd(ctx); err != nil {
			log.Fatal(err)
		}
	}()
	if err := c.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Unordered output:
	// tea
	// milk
}

func ExampleNewRecord() {
	ownership, lose := context.WithCancel(context.Background())
	r := consumer.NewRecord(ownership, consumer.Record{Value: []byte("tea")}, 7, func(err error) { fmt.Println("done:", err) })
	fmt.Println(r.Token(), r.Owned())
	lose()
	fmt.Println(r.Token(), r.Owned())
	r.Hold()(consumer.ErrNotOwned)

	plain := &consumer.Record{}
	plain.Hold()(nil)
	fmt.Println(plain.Token(), plain.Owned())
	// Output:
	// 7 true
	// 7 false
	// done: partition is not owned
	// 0 true
}
