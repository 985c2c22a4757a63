package rebalance_test

import (
	"fmt"
	"testing"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

func TestFiltersSkipOnlyTheInternalShareStateTopic(t *testing.T) {
	const root, name, ordinary = registry.Root(""), "__share_group_state", "11111111-1111-4111-8111-111111111111"
	for _, exclude := range []bool{true, false} {
		r := rebalance.NewReader(root, root.Group("g"), "")
		ids := []registry.KV{{Key: root.Group("g").ID("a"), Lease: 1, CreateRevision: 1, ModRevision: 1,
			Value: fmt.Appendf(nil, `{"version":1,"subscription":{".*":1},"pattern":"white_list","exclude_internal_topics":%v}`, exclude)}}
		// The topic is replaced between two reads.
		for i, id := range []string{ordinary, registry.ShareStateTopicID, ordinary} {
			at := int64(i + 2)
			s, bad := r.Read(at, ids, []registry.KV{{Key: root.Topic(name), CreateRevision: at, ModRevision: at,
				Value: fmt.Appendf(nil, `{"version":1,"topic_id":%q,"partitions":{"0":[1]}}`, id)}}, nil)
			if want := !exclude || id == ordinary; len(bad) > 0 || (len(s.Topology[name]) > 0) != want || (s.Members[0].Subscription[name] > 0) != want {
				t.Errorf("exclude %v, id %s: %+v, %v", exclude, id, s, bad)
			}
		}
	}
}
