package doctor

import (
	"fmt"
	"testing"

	"github.com/muster-io/muster/registry"
)

func TestWhyShareGroupsAreRefused(t *testing.T) {
	const root = registry.Root("")
	for _, c := range []struct {
		formats       []int
		topicID, want string
	}{
		{[]int{4, 4}, registry.ShareStateTopicID, ""},
		{[]int{3, 3}, "", ""},
		{[]int{4, 3}, "", "notice: daemon 1 has format 3, and share groups need format 4"},
		{[]int{3}, registry.ShareStateTopicID, "error: daemon 0 has format 3, and share groups need format 4"},
		{[]int{4}, "11111111-1111-4111-8111-111111111111", "notice: an ordinary topic has the name __share_group_state"},
	} {
		var tree Tree
		for id, format := range c.formats {
			tree.Keys = append(tree.Keys, registry.KV{Key: root.Broker(int32(id)), Lease: 1,
				Value: fmt.Appendf(nil, `{"version":1,"host":"127.0.0.1","port":1,"format":%d}`, format)})
		}
		if c.topicID != "" {
			tree.Keys = append(tree.Keys, registry.KV{Key: root.Topic("__share_group_state"),
				Value: fmt.Appendf(nil, `{"version":1,"topic_id":%q,"partitions":{"0":[0]}}`, c.topicID)})
		}
		got := ""
		for _, f := range Check(tree, Probes{}) {
			if f.Code == CodeShareGroupsRefused {
				got += fmt.Sprint(f.Severity, ": ", f.What)
			}
		}
		if got != c.want {
			t.Errorf("formats %v, topic %q: %q, want %q", c.formats, c.topicID, got, c.want)
		}
	}
}
