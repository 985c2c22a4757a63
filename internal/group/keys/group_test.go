package keys

import (
	"fmt"
	"slices"
	"testing"

	"github.com/muster-io/muster/registry"
)

// A key with a bad value is kept beside its error. A key with a bad name is only a Problem.
func TestUnreadableKeys(t *testing.T) {
	var kvs []registry.KV
	for _, kv := range [][2]string{
		{"g/ids/a", "{"}, {"g/ids/a/b", "{}"}, {"g/migration", `{"version":1,"phase":"none"}`},
		{"g/offsets/t/1-0", "7"}, {"g/offsets/t/1-1", "seven"}, {"g/offsets/t/2", "7"}, {"other/offsets/t/1-3", "x"},
	} {
		kvs = append(kvs, registry.KV{Key: "/consumers/" + kv[0], Value: []byte(kv[1])})
	}
	g := Parse("", "g", kvs)
	var got []string
	for _, p := range g.Problems {
		got = append(got, fmt.Sprint(p.Key[len(g.Paths.Prefix()):], " ", p.Misnamed))
	}
	if want := []string{"ids/a false", "ids/a/b true", "migration false", "offsets/t/1-1 false", "offsets/t/2 true"}; !slices.Equal(got, want) {
		t.Errorf("problems %q, want %q", got, want)
	}
	if errs := g.Errors(g.Paths.Offsets()); len(errs) != 2 || len(g.Offsets) != 2 || g.Offsets[0].Record != 7 || g.Offsets[1].Err != errs[0] {
		t.Errorf("offsets %+v, errors %v", g.Offsets, errs)
	}
	if len(g.IDs) != 2 || len(g.Members) != 1 || g.Members["a"].Err == nil {
		t.Errorf("ids %+v, members %+v", g.IDs, g.Members)
	}
	if g.Migration.Valid() != nil || g.LastReset.Valid() != nil {
		t.Error("an unreadable or absent record is valid")
	}
}

func TestSubscriptionHasTheTopicsOfADrainedMember(t *testing.T) {
	const drained = `{"version":1,"subscription":{},"pattern":"static","timestamp":"1","obeys":true,` +
		`"drained":{"version":1,"subscription":{"t.*":1},"pattern":"white_list","timestamp":"1"}}`
	s, known := SubscriptionOf([]registry.KV{{Value: []byte(drained)}})
	if has := s.Matcher(); !known || !has("t1") || has("u") {
		t.Errorf("%+v, known %v", s, known)
	}
}
