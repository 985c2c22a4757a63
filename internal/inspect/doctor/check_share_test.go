package doctor

import (
	"fmt"
	"testing"

	"github.com/muster-io/muster/registry"
)

func TestWhyShareGroupsAreRefused(t *testing.T) {
	const root = registry.Root("")
	for _, c := range []struct {
		topicID, want string
	}{
		{registry.ShareStateTopicID, ""},
		{"", ""},
		{"11111111-1111-4111-8111-111111111111", "notice: an ordinary topic has the name __share_group_state"},
	} {
		var tree Tree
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
			t.Errorf("topic %q: %q, want %q", c.topicID, got, c.want)
		}
	}
}
