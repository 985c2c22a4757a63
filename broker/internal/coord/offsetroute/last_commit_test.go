package offsetroute

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// The old key would count in place of the acknowledged commit.
func TestCommitFailsIfItsKeyCannotBeReplaced(t *testing.T) {
	r := route(t)
	r.put(registry.Root("").Group("g").Offset(registry.Partition{Topic: "t", Home: 9}), "9")
	r.topic.unread = kerr.TopicAuthorizationFailed
	if err := r.commits("", 5, offsets.Fence{}); !errors.Is(err, kerr.CoordinatorNotAvailable) {
		t.Errorf("got %v, want an error that the client retries", err)
	}
}

func TestUnreadableTopicIsNotTakenForAnEmptyOne(t *testing.T) {
	for name, fail := range map[string]func(*fakeTopic){
		"group":     func(f *fakeTopic) { f.err = kerr.RequestTimedOut },
		"partition": func(f *fakeTopic) { f.unread = kerr.TopicAuthorizationFailed },
	} {
		t.Run(name, func(t *testing.T) {
			r, paths := route(t), registry.Root("").Group("g")
			r.opts.InKafka = true
			r.run()
			r.topic.offsets[registry.TopicPartition{Topic: "t"}] = 90
			commit := func() error {
				list := []api.OffsetCommit{{Topic: "t", Home: 9, Offset: 10}}
				r.CommitToRegistry("g", list)(t.Context())
				return list[0].Err
			}
			exists := func(key string) bool { kv, _, _ := registry.GetKey(t.Context(), r.st, key); return kv != nil }
			fail(r.topic)
			for range 2 { // the second time, the writer remembers a key that was deleted
				if r.InheritOffsets(t.Context(), "g", []registry.Partition{first}) == nil {
					t.Error("a member would start without an offset")
				}
				attempt, retry := commit(), commit()
				if attempt == nil || retry == nil || exists(paths.Offset(first)) {
					t.Error("a commit is stored, although the topic's offset would count instead")
				}
				r.topic.err, r.topic.unread = nil, nil
				if err := commit(); err != nil || !exists(paths.SupersededOf(first)) {
					t.Errorf("the retry does not supersede the topic's offset: %v", err)
				}
				fail(r.topic)
				if err := commit(); err != nil {
					t.Errorf("a later commit depends on the coordinator: %v", err)
				}
				if _, err := r.st.Txn(t.Context(), registry.Txn{Then: []registry.Op{{Kind: registry.OpDelete, Key: paths.Prefix(), Prefix: true}}}); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

// lateWatches delivers the responses of watches late.
type lateWatches struct{ registry.Store }

func (s lateWatches) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	in, out := s.Store.Watch(ctx, prefix, from, hints...), make(chan registry.WatchResponse)
	go func() {
		defer close(out)
		for res := range in {
			pause.Sleep(ctx, 50*time.Millisecond)
			select {
			case out <- res:
			case <-ctx.Done():
			}
		}
	}()
	return out
}

func TestResetRightAfterTheLastMemberReplacesTheKey(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r, paths := route(t), registry.Root("").Group("g")
		r.opts.Roster = follower.NewRoster(lateWatches{r.st}, "", registry.ViewOptions{}, func(follower.Update) {})
		r.work.Go(func() { r.opts.Roster.Run(t.Context()) })
		commit := func(sender *api.Sender, offset int64, wantKey string) {
			t.Helper()
			commits := []api.OffsetCommit{{Topic: "t", Home: 9, Offset: offset, Sender: sender}}
			err := r.Commit(&api.OffsetCommitRequest{Group: "g", Version: 2, Commits: commits})(t.Context())
			key, _, _ := registry.GetKey(t.Context(), r.st, paths.Offset(first))
			if err != nil || string(key.Value) != wantKey {
				t.Errorf("after the commit of %d: key %s, error %v; want key %s", offset, key.Value, err, wantKey)
			}
		}
		r.put(paths.Offset(first), "85")
		r.put(paths.ID("a"), `{"version":1,"subscription":{"t":1},"pattern":"static"}`)
		member := &api.Sender{Connected: time.Now()}
		time.Sleep(time.Second)
		commit(member, 86, "85")
		r.st.SetHooks(memory.Hooks{Before: func(_ context.Context, op string) error {
			if op == "txn" {
				t.Error("a member's second commit reads the registry")
			}
			return nil
		}})
		commit(member, 87, "85")
		r.st.SetHooks(memory.Hooks{})

		time.Sleep(time.Second)
		if _, err := r.st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(paths.ID("a"))}}); err != nil {
			t.Fatal(err)
		}
		tool := &api.Sender{Connected: time.Now()}
		time.Sleep(time.Millisecond)
		r.st.SetHooks(memory.Hooks{Before: func(context.Context, string) error { return errors.New("etcd is away") }})
		reset := []api.OffsetCommit{{Topic: "t", Home: 9, Offset: 10, Sender: tool}}
		if err := r.Commit(&api.OffsetCommitRequest{Group: "g", Version: 2, Commits: reset})(t.Context()); !errors.Is(err, kerr.CoordinatorNotAvailable) {
			t.Errorf("a reset without the registry: got %v, want an error that the client retries", err)
		}
		r.st.SetHooks(memory.Hooks{})
		commit(tool, 10, "10")
		commit(&api.Sender{Connected: member.Connected.Add(-time.Minute)}, 20, "20") // a tool with an old connection
		commit(member, 30, "30")
	})
}
