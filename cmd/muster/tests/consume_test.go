package tests

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// muster consume with expressions reads what they choose, under Kafka's settings; with
// auto-commit off nothing of it is committed.
func TestConsumeIncludeExclude(t *testing.T) {
	st := takeLive(t)
	var root registry.Root
	for _, topic := range []string{"inc.a", "inc.b", "inc.skip"} {
		if _, err := registry.CreateTopic(t.Context(), st, root, registry.TopicSpec{Name: topic, Partitions: 1, ReplicationFactor: 1}, []int32{1}); err != nil {
			t.Fatal(err)
		}
		awaitTopic(t, st, root, topic, 1)
		if status, _, stderr := ask(t, topic+"\n", "produce", "--topic", topic); status != 0 {
			t.Fatal(stderr)
		}
	}
	ctx, stop := context.WithTimeout(t.Context(), 2*time.Minute)
	defer stop()
	out, log := &locked.Buffer{}, &locked.Buffer{}
	done := make(chan int, 1)
	args := strings.Fields("muster consume --group inc --include inc\\..* --exclude .*skip --from-beginning --strategy sticky,range --streams 2" +
		" --set auto.commit.enable=false --set fetch.message.max.bytes=65536 --set queued.max.message.chunks=2 --set rebalance.max.retries=3 --etcd-endpoints " +
		live.daemon.EtcdEndpoints()[0])
	go func() { done <- app.Run(ctx, args, strings.NewReader(""), out, log) }()
	wait.Until(t, "two records", func() bool {
		if len(done) > 0 {
			t.Fatalf("it has ended: %s", log)
		}
		return strings.Count(out.String(), "\n") >= 2
	})
	kvs, _, err := registry.List(t.Context(), st, root.Group("inc").IDs(), 0)
	if err != nil || len(kvs) != 1 {
		t.Fatalf("%d members: %v", len(kvs), err)
	}
	rec, err := registry.ParseConsumer(kvs[0])
	if want := `(?!(?:.*skip)$)(?:inc\..*)`; err != nil || rec.Pattern != registry.PatternWhiteList || rec.Subscription[want] != 2 ||
		strings.Join(rec.Strategy, " ") != "sticky range" {
		t.Errorf("registered as %+v: %v", rec, err)
	}
	stop()
	if status := <-done; status != 0 {
		t.Errorf("status %d: %s", status, log)
	}
	for _, line := range []string{"inc.a\n", "inc.b\n"} {
		if !strings.Contains(out.String(), line) {
			t.Errorf("printed %q", out)
		}
	}
	if strings.Contains(out.String(), "skip") {
		t.Errorf("printed what is excluded: %q", out)
	}
	kvs, _, err = registry.List(t.Context(), st, root.Group("inc").Offsets(), 0)
	if err != nil || len(kvs) != 0 {
		t.Errorf("%d offsets are committed: %v", len(kvs), err)
	}
}
