package groupregistry

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// sortedKeys serves ranges, and adds up what they would cost etcd.
type sortedKeys struct {
	registry.Store
	keys                 []string
	calls, read, counted int
}

func (s *sortedKeys) Range(_ context.Context, r registry.RangeRequest) (res registry.RangeResult, _ error) {
	from, _ := slices.BinarySearch(s.keys, max(r.Key, r.After+"\x00"))
	to, _ := slices.BinarySearch(s.keys, registry.PrefixEnd(r.Key))
	rest := s.keys[from:max(from, to)]
	for _, key := range rest[:min(len(rest), int(r.Limit))] {
		res.KVs = append(res.KVs, registry.KV{Key: key})
	}
	res.More = len(res.KVs) < len(rest)
	s.calls, s.read, s.counted = s.calls+1, s.read+len(res.KVs), s.counted+len(rest)
	return res, nil
}

func surveyOf(t *testing.T, keys []string) (*sortedKeys, []Traces) {
	slices.Sort(keys)
	st := &sortedKeys{Store: memory.New(), keys: slices.Compact(keys)}
	w, _ := start(t, st, nil)
	found, err := w.Survey(t.Context())
	must(t, err)
	return st, found
}

func TestSurveyCosts(t *testing.T) {
	for _, c := range []struct{ groups, entries, maxCalls, maxRead int }{
		{200, 1000, 500, 25_000},
		{50_000, 2, 400, 150_000},
	} {
		var keys []string
		for g := range c.groups {
			paths := root.Group(fmt.Sprint("job-", g))
			keys = append(keys, paths.Protocol())
			for n := range c.entries {
				keys = append(keys, fmt.Sprint(paths.History(), entryMark, n))
			}
		}
		st, found := surveyOf(t, keys)
		t.Logf("%+v: %d calls read %d keys and count %d", c, st.calls, st.read, st.counted)
		if len(found) != c.groups || st.calls > c.maxCalls || st.read > c.maxRead || st.counted > 30*len(keys) {
			t.Errorf("%+v: found %d groups", c, len(found))
		}
	}
}

func TestSurveyOfRandomKeys(t *testing.T) {
	for _, seed := range soak.Seeds(t, soak.Rounds(30, 1000)) {
		r := rand.New(rand.NewPCG(seed, 0))
		keys, want := []string{root.Groups(), root.Groups() + "a", root.Groups() + "%zz/protocol", root.Groups() + "\xff\xff"}, map[string]Traces{}
		for range r.IntN(200) {
			name := strings.Repeat("a", 1+r.IntN(3)) + []string{"", "-", "/", "0", "ü"}[r.IntN(5)] + strings.Repeat("b", r.IntN(3))
			if _, taken := want[name]; taken {
				continue
			}
			paths := root.Group(name)
			some := func(prefix string, most int) bool {
				n := r.IntN(3) / 2 * (1 + r.IntN(most))
				for i := range n {
					keys = append(keys, prefix+strings.Repeat(fmt.Sprint(i), min(most-1, 1)))
				}
				return n > 0
			}
			some(paths.History(), 300)
			some(paths.History()+"x", 300)
			some(paths.Since(), 1)
			history, record := some(paths.History()+entryMark, 300), some(paths.Migration(), 1)
			members, offsets := some(paths.IDs(), 3), some(paths.TopicOffsets("t")+"1-", 300)
			marks := some(paths.LostLogs()+"t/1-", 300)
			want[name] = Traces{Group: name, Migrated: record, Claimed: some(paths.Protocol(), 1), Tidy: (history || record || marks) && !members && !offsets}
		}
		maps.DeleteFunc(want, func(_ string, g Traces) bool { return !g.Claimed && !g.Tidy })
		_, found := surveyOf(t, keys)
		if len(found) != len(want) || slices.ContainsFunc(found, func(g Traces) bool { return want[g.Group] != g }) {
			t.Fatalf("SEED=%d: found %v, want %v", seed, found, want)
		}
	}
}
