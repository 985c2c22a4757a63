package rebalance_test

import (
	"testing"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

func TestTopicThatIsGoneFromKafkaIsMissing(t *testing.T) {
	var root registry.Root
	group := root.Group("shop")
	ids := []registry.KV{{Key: group.ID("a"), Value: []byte(`{"subscription":{"orders":1},"pattern":"static"}`), Lease: 1, ModRevision: 1}}
	r := rebalance.NewReader(root, group, "a")
	for i, gone := range []string{"", "1796009568591", ""} {
		revision := int64(i + 2)
		record := `{"version":1,"partitions":{"0":[]},"kafka":true,"gone":"` + gone + `"}`
		s, errs := r.Read(revision, ids, []registry.KV{{Key: root.Topic("orders"), Value: []byte(record), CreateRevision: 2, ModRevision: revision}}, nil)
		if _, has := s.Topology["orders"]; has != (gone == "") || len(errs) > 0 {
			t.Errorf("step %d: topology %v, errors %v", i, s.Topology, errs)
		}
	}
}
