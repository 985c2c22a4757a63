package offsetroute

import (
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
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
			r.topic.offsets[offsets.TopicPartition{Topic: "t"}] = 90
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
