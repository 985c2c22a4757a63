package groups_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

func TestReadFindsTheFaultsOfEachKind(t *testing.T) {
	paths := root.Group("g")
	key := func(key, value string) registry.KV {
		return registry.KV{Key: key, Value: []byte(value), CreateRevision: 1, ModRevision: 1, Lease: 1}
	}
	topics := groups.IndexTopics(root, []registry.KV{key(root.Topic("t"), `{"version":1,"partitions":{"0":[1],"1":[1]}}`)})
	registered := func(owner string) []registry.KV {
		return []registry.KV{key(paths.ID("r"), `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1"}`),
			key(paths.Owner(registry.Partition{Topic: "t", Home: 1}), owner)}
	}
	// Each member owns the first of the two partitions.
	kafka := func(kind, state string, ids ...string) groupapi.Classic {
		c := groupapi.Classic{Consumer: kind == groups.KindConsumer, State: state}
		for _, id := range ids {
			first := []registry.TopicPartition{{Topic: "t"}}
			c.Members = append(c.Members, groupapi.ClassicMember{ID: id, Topics: []string{"t"}, Assigned: first, Target: first})
		}
		return c
	}
	for _, c := range []struct {
		keys   []registry.KV
		answer groupapi.Classic
		want   string
	}{
		{nil, groupapi.Classic{}, "registry empty"},
		{registered("r-0"), groupapi.Classic{}, "registry ownerless 1[]"},
		{registered("x-0"), groupapi.Classic{}, "registry ownerless 0[x-0] 1[]"},
		{nil, kafka(groups.KindClassic, groupapi.StateStable, "a"), "classic ownerless 1[]"},
		{nil, kafka(groups.KindClassic, groupapi.StateStable, "a", "b"), "classic shared 0[a b] 1[]"},
		{registered("r-0"), kafka(groups.KindClassic, groupapi.StateStable, "a"), "classic shared 0[a r-0] 1[]"},
		{nil, kafka(groups.KindClassic, groupapi.StatePreparing, "a", "b"), "classic moving"},
		{nil, kafka(groups.KindConsumer, groupapi.StateStable, "a"), "consumer ownerless 1[]"},
		{nil, kafka(groups.KindConsumer, groupapi.StateReconciling, "a"), "consumer moving"},
		{nil, kafka(groups.KindConsumer, groupapi.StateReconciling, "a", "b"), "consumer shared 0[a b]"},
	} {
		l, bad := groups.Read(root, "g", 1, c.keys, topics, c.answer)
		words := []string{l.Kind, string(l.State)}
		for _, r := range l.Faults() {
			words = append(words, fmt.Sprint(r.Partition, "[", strings.Join(l.Owners(r), " "), "]"))
		}
		if got := strings.Join(words, " "); got != c.want || len(bad) > 0 {
			t.Errorf("got %q and the errors %v, want %q", got, bad, c.want)
		}
	}
}
