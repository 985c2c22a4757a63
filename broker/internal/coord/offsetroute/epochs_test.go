package offsetroute

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

var (
	groupKeys    = registry.Root("").Group("g")
	firstKeyed   = registry.Partition{Topic: "t", Home: 9}
	firstInTopic = registry.TopicPartition{Topic: "t"}
)

// withEpoch returns a running router whose group is in a phase, and has offset 10 of epoch 3 in the registry.
func withEpoch(t *testing.T, phase string) *routed {
	r := route(t)
	if phase != "" {
		r.put(groupKeys.Migration(), `{"version":1,"phase":"`+phase+`","timestamp":"1"}`)
	}
	r.put(groupKeys.Offset(firstKeyed), "10")
	r.put(groupKeys.Epoch(firstKeyed), "10 3 "+topicID.String())
	r.run()
	return r
}

// wantEpoch checks the offset and the epoch in a partition's epoch key; "" stands for no key.
func (r *routed) wantEpoch(p registry.Partition, want string) {
	r.Helper()
	kv, _, err := registry.GetKey(r.Context(), r.st, groupKeys.Epoch(p))
	got := ""
	if kv != nil {
		got = strings.TrimSuffix(string(kv.Value), " "+topicID.String())
	}
	if err != nil || got != want {
		r.Errorf("the epoch key of %s has %q, %v; want %q", p, got, err, want)
	}
}

func (r *routed) commitsAll(inspects bool, commits ...api.OffsetCommit) {
	r.Helper()
	for i := range commits {
		commits[i].Topic, commits[i].TopicID, commits[i].Home = "t", topicID, 9
	}
	err := r.Commit(&api.OffsetCommitRequest{Group: "g", Version: 8, Inspects: inspects, Commits: commits})(r.Context())
	for _, c := range commits {
		err = errors.Join(err, c.Err)
	}
	if err != nil {
		r.Fatal(err)
	}
}

func TestCommitTakesItsEpochToTheRegistry(t *testing.T) {
	t.Parallel()
	for _, phase := range []string{"", registry.StorageDual} {
		for name, c := range map[string]struct {
			commit api.OffsetCommit
			admin  bool
			want   string
		}{
			"a new offset":                     {api.OffsetCommit{Offset: 20, Epoch: 4}, false, "20 4"},
			"a new epoch":                      {api.OffsetCommit{Offset: 10, Epoch: 4}, false, "10 4"},
			"the same offset without an epoch": {api.OffsetCommit{Offset: 10, Epoch: -1}, false, "10 3"},
			"a reset":                          {api.OffsetCommit{Offset: 5, Epoch: -1}, true, ""},
			"a reset to the same offset":       {api.OffsetCommit{Offset: 10, Epoch: -1}, true, ""},
		} {
			t.Run(phase+" "+name, func(t *testing.T) {
				r := withEpoch(t, phase)
				r.commitsAll(c.admin, c.commit)
				r.wantEpoch(firstKeyed, c.want)
			})
		}
	}
}

func TestLargeDualCommitStoresAllEpochs(t *testing.T) {
	t.Parallel()
	r := withEpoch(t, registry.StorageDual)
	commits := []api.OffsetCommit{{Offset: 19, Epoch: 2}} // partition 0 comes twice
	for n := range int32(3 * registry.MaxTxnOps) {
		commits = append(commits, api.OffsetCommit{Partition: n, Offset: 20, Epoch: 4})
	}
	r.commitsAll(false, commits...)
	for _, c := range commits {
		r.wantEpoch(partitionOf(c), "20 4")
	}
}

func TestFetchFromTheRegistryHasTheEpoch(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ all, oldConsumer, inTopic bool }{
		"an old consumer":           {oldConsumer: true},
		"an observer":               {},
		"all offsets":               {all: true},
		"instead of an older one":   {inTopic: true},
		"all instead of older ones": {all: true, inTopic: true},
	} {
		t.Run(name, func(t *testing.T) {
			r := withEpoch(t, "")
			if c.inTopic {
				r.topic.offsets[firstInTopic], r.topic.epochs[firstInTopic] = 5, 1
			}
			req := &api.OffsetFetchRequest{Group: "g", Fallback: true, All: c.all, OldConsumer: c.oldConsumer}
			if !c.all {
				req.List = []api.OffsetFetch{{Topic: "t", TopicID: topicID, Home: 9, Offset: offsets.None, Epoch: -1}}
			}
			if err := r.Fetch(req)(t.Context()); err != nil || len(req.List) != 1 || req.List[0].Offset != 10 || req.List[0].Epoch != 3 {
				t.Errorf("got %+v, %v", req.List, err)
			}
		})
	}
}

func TestHandoverTakesTheEpochAlong(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		offset int64
		epoch  int32
		want   string
	}{
		"the key is ahead":          {5, 1, "10 3"},
		"the topic is ahead":        {20, 4, "20 4"},
		"the topic lacks the epoch": {10, -1, "10 3"},
	} {
		t.Run(name, func(t *testing.T) {
			r := withEpoch(t, registry.StorageDual)
			r.topic.offsets[firstInTopic], r.topic.epochs[firstInTopic] = c.offset, c.epoch
			token := r.put(groupKeys.Owner(firstKeyed), "m-0")
			if err := r.Align(t.Context(), "g", []offsetstore.Handover{{Partition: firstKeyed, TopicID: topicID, Token: token}})[0]; err != nil {
				t.Fatal(err)
			}
			r.wantEpoch(firstKeyed, c.want)
			if got := fmt.Sprint(r.topic.offsets[firstInTopic], r.topic.epochs[firstInTopic]); got != c.want {
				t.Errorf("the topic has %s, want %s", got, c.want)
			}
		})
	}
}

func TestCopiesToTheKeysHaveTheEpoch(t *testing.T) {
	t.Parallel()
	for name, copyOffset := range map[string]func(*routed) error{
		"a transaction": func(r *routed) error {
			return r.CopyCommitted(r.Context(), "g", []api.OffsetCommit{{Topic: "t", Home: 9}}, true)
		},
		"an old consumer's claim": func(r *routed) error {
			return r.ClaimOffset(r.Context(), "g", firstKeyed, r.put(groupKeys.Owner(firstKeyed), "m-0"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := route(t)
			r.put(groupKeys.Migration(), `{"version":1,"phase":"dual","timestamp":"1"}`)
			r.topic.offsets[firstInTopic], r.topic.epochs[firstInTopic] = 20, 4
			if err := copyOffset(r); err != nil {
				t.Fatal(err)
			}
			r.wantEpoch(firstKeyed, "20 4")
		})
	}
}

func TestDeletionDropsTheEpoch(t *testing.T) {
	t.Parallel()
	r := withEpoch(t, "")
	if err := r.Delete(t.Context(), api.CallerKafkaClient, "g", []api.OffsetFetch{{Topic: "t", Home: 9}}); err != nil {
		t.Fatal(err)
	}
	r.wantEpoch(firstKeyed, "")
	r = withEpoch(t, "")
	if err := r.DeleteGroup(t.Context(), api.CallerKafkaClient, "g"); err != nil {
		t.Fatal(err)
	}
	r.wantEpoch(firstKeyed, "")
}
