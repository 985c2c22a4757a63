// Reader prints the records of the topic orders, as a member of a group.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry/etcdclient"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	store, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{"http://127.0.0.1:2379"}})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()

	c, err := consumer.New(consumer.Config{
		Store:  store,
		Group:  "printer",
		Topics: map[string]int32{"orders": 1}, // one stream
	}, func(ctx context.Context, r *consumer.Record) error {
		// Each stream delivers one record at a time. Its offset is committed only
		// after the handler returns nil. ctx ends if the partition is lost.
		_, err := fmt.Println(r.Partition, r.Offset, string(r.Value))
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	// When ctx ends, Run finishes its records, commits, releases and leaves.
	if err := c.Run(ctx); err != nil {
		log.Fatal(err)
	}
}
