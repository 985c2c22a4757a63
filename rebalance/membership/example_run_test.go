package membership_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// All processes that run this code divide the shards among themselves.
func Example() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	store := memory.New() // etcdclient.Open in a real program
	if _, err := registry.CreateTopic(ctx, store, "", registry.TopicSpec{Name: "shards", Partitions: 1, NoLog: true}, nil); err != nil {
		log.Fatal(err)
	}

	cfg := membership.Config{
		Store:          store,
		Group:          "crawl",
		Subscription:   membership.Subscription{Topics: map[string]int32{"shards": 1}},
		SessionTimeout: time.Minute,
	}
	err := membership.Run(ctx, cfg, func(ctx context.Context, o *membership.Ownership) error {
		fmt.Println("crawling shard", o.Partition.Number)
		stop() // as a signal would
		<-ctx.Done()
		if o.Alive() {
			fmt.Println("saving shard", o.Partition.Number)
		}
		return nil
	})
	fmt.Println(err)
	// Output:
	// crawling shard 0
	// saving shard 0
	// <nil>
}
