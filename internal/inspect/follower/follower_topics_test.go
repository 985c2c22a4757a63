package follower

import (
	"context"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const (
	byName   = `{"version":1,"subscription":{"%s":1},"pattern":"static"}`
	byFilter = `{"version":1,"subscription":{"%s":1},"pattern":"white_list"}`
)

func write(t *testing.T, st registry.Store, op registry.Op) {
	t.Helper()
	if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{op}}); err != nil {
		t.Fatal(err)
	}
}

func createTopic(t *testing.T, st registry.Store, name string) {
	t.Helper()
	write(t, st, registry.Put(registry.Root("").Topic(name), []byte(`{"version":1,"partitions":{"0":[1]}}`), 0))
}

func register(t *testing.T, st registry.Store, group, form, topic string) {
	t.Helper()
	lease, err := st.Grant(t.Context(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	write(t, st, registry.Put(registry.Root("").Group(group).ID("m"), fmt.Appendf(nil, form, topic), lease.ID))
}

func TestATopicEvaluatesOnlyTheGroupsThatMayReadIt(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := memory.New()
		createTopic(t, st, "a")
		register(t, st, "ofA", byName, "a")
		register(t, st, "ofB", byName, "b1")
		register(t, st, "filter", byFilter, "b.*")
		updates := make(chan Update, 100)
		f, err := Open(t.Context(), st, Options{}, func(Update) {})
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		for _, step := range []struct{ topic, want string }{
			{"b1", "map[filter:[b1] ofB:[b1]]"},
			{"c", "map[filter:[b1]]"},
			{"b2", "map[filter:[b1 b2]]"},
			{"-b1", "map[filter:[b2] ofB:[]]"},
			{"b1", "map[filter:[b1 b2] ofB:[b1]]"},
			{"-a", "map[filter:[b1 b2] ofA:[]]"},
		} {
			if step.topic[0] == '-' {
				write(t, st, registry.Delete(registry.Root("").Topic(step.topic[1:])))
			} else {
				createTopic(t, st, step.topic)
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			f.Run(ctx, func(u Update) { updates <- u })
			cancel()
			got := map[string][]string{}
			for len(updates) > 0 {
				p := (<-updates).Picture
				got[p.Group] = slices.Sorted(maps.Keys(p.Snapshot.Topology))
			}
			if fmt.Sprint(got) != step.want {
				t.Errorf("after %s: evaluated %v, want %s", step.topic, got, step.want)
			}
		}
	})
}

func TestAGroupKeepsNothingOfOtherTopics(t *testing.T) {
	const groups = 50
	held := func(form string, topics, groups int) (bytes int64) {
		bubble.Test(t, func(t *testing.T) {
			st := memory.New()
			for i := range topics {
				createTopic(t, st, fmt.Sprint("t", i))
			}
			for i := range groups {
				register(t, st, fmt.Sprint("g", i), form, "t0")
			}
			before := liveHeap()
			f, err := Open(t.Context(), st, Options{}, func(Update) {})
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			bytes = liveHeap() - before
		})
		return bytes
	}
	for _, form := range []string{byName, byFilter} {
		// Remembering 1,000 topics would take 240 kB.
		if each := (held(form, 1000, groups) - held(form, 1000, 0)) / groups; each > 20_000 {
			t.Errorf("%s: a group holds %d bytes", form, each)
		}
	}
}

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // pools last for one cycle
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}
