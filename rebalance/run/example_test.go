package run_test

import (
	"context"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/rebalance/run"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// This main function runs ./crawl for each owned partition of the topic shards. With the
// argument "watchdog", the same program is the watchdog.
func Example() {
	etcd := etcdclient.Options{Endpoints: []string{"http://127.0.0.1:2379"}}
	if len(os.Args) == 2 && os.Args[1] == "watchdog" {
		err := run.Watchdog(func(lease registry.LeaseID) error {
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			defer cancel()
			store, err := etcdclient.Open(ctx, etcd)
			if err != nil {
				return err
			}
			defer store.Close()
			return store.Revoke(ctx, lease)
		})
		if err != nil {
			log.Fatal(err)
		}
		return
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	store, err := etcdclient.Open(ctx, etcd)
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()
	self, err := os.Executable()
	if err != nil {
		log.Fatal(err)
	}
	runner, err := run.New(run.Config{
		Membership: membership.Config{
			Store:        store,
			Group:        "crawl",
			Subscription: membership.Subscription{Topics: map[string]int32{"shards": 1}},
		},
		Command:  []string{"./crawl", "--shard", "{partition}", "--fence", "{fence}"},
		Grace:    10 * time.Second,
		Watchdog: []string{self, "watchdog"},
		Stdout:   os.Stdout,
		Stderr:   os.Stderr,
	})
	if err != nil {
		log.Fatal(err)
	}
	if err := runner.Run(ctx); err != nil {
		log.Fatal(err)
	}
}
