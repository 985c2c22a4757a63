package tests

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"

	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// asWorker is the environment variable that makes this program a Go worker. It holds a goWorker as JSON.
const asWorker = "MUSTER_TEST_AS_WORKER"

// A goWorker works on the topic "shards" until it is killed. Its session would outlast a test's patience.
type goWorker struct {
	Endpoint, Group, ID string
	Watched             bool
	Parent              bool // its work starts a child, which does not end with it
}

// runGoWorker prints "working" for each partition on which the work has begun.
func runGoWorker(config string) error {
	var w goWorker
	if err := json.Unmarshal([]byte(config), &w); err != nil {
		return err
	}
	ctx := context.Background()
	store, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{w.Endpoint}})
	if err != nil {
		return err
	}
	defer store.Close()
	return membership.Run(ctx, membership.Config{
		Store:          store,
		Group:          w.Group,
		ID:             w.ID,
		Subscription:   membership.Subscription{Topics: map[string]int32{"shards": 1}},
		SessionTimeout: registry.MaxTTL,
		Watched:        w.Watched,
	}, func(ctx context.Context, _ *membership.Ownership) error {
		if w.Parent {
			if err := exec.Command("setsid", "sleep", "1000").Start(); err != nil {
				return err
			}
		}
		fmt.Fprintln(os.Stderr, "working")
		<-ctx.Done()
		return nil
	})
}
