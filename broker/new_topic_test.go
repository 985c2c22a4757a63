package broker

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/scenario"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// A tool writes a topic to the registry, and a producer may ask for it before the daemon has heard of it.
func TestNewTopicNeedsNoRightToCreateIt(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store, ln := memory.New(), newPipeListener()
		editor := access.Editor{Store: store, Table: access.NewTable("")}
		write := access.ACL{Principal: access.Everybody, Host: access.Wildcard, Operation: access.Write, Resource: access.Topic(access.Wildcard)}
		if err := editor.CreateACLs(t.Context(), []access.ACL{write}); err != nil {
			t.Fatal(err)
		}
		d, err := startVirtual(configWith(func(c *Config) {
			c.DataDir = t.TempDir()
			c.FS = storage.NewMemFS()
			c.ACLs = access.ModeEnforce
			c.AutoCreateTopics = true
		}), store, ln)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { d.Close() })
		producer := newGroupClient(t, scenario.Broker{Dial: ln.Dial}, "producer", "test")
		want := func(code error, names ...string) {
			t.Helper()
			req := &kmsg.MetadataRequest{Version: 9, AllowAutoTopicCreation: true}
			for _, name := range names {
				req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &name})
			}
			topics := producer.ask(req).(*kmsg.MetadataResponse).Topics
			for i, name := range names {
				if got := kerr.ErrorForCode(topics[i].ErrorCode); got != code {
					t.Fatalf("topic %s: %v, want %v", name, got, code)
				}
			}
		}
		create := func(name string, noLog bool) {
			spec := registry.TopicSpec{Name: name, Partitions: 1, ReplicationFactor: 1, NoLog: noLog}
			if _, err := registry.CreateTopic(t.Context(), store, "", spec, []int32{1}); err != nil {
				t.Fatal(err)
			}
		}

		store.HoldWatches(true)
		var names []string
		for i := range 60 { // a request looks up only the first 50
			names = append(names, fmt.Sprint("new", i))
			create(names[i], false)
		}
		create("hidden", true)
		want(kerr.LeaderNotAvailable, names...)
		want(kerr.TopicAuthorizationFailed, "missing", "hidden")
		store.HoldWatches(false)
		synctest.Wait()
		want(nil, names...)

		back := make(chan struct{})
		defer close(back)
		store.SetHooks(memory.Hooks{Before: func(ctx context.Context, _ string) error {
			select {
			case <-back:
			case <-ctx.Done():
			}
			return ctx.Err()
		}})
		began := time.Now()
		want(kerr.LeaderNotAvailable, "missing", "hidden")
		if took := time.Since(began); took > time.Second {
			t.Errorf("without the registry the request held up its connection for %v", took)
		}
	})
}
