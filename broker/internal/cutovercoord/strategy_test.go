package cutovercoord

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

func TestOnlyOwnersThatExcludeRoundRobinShrinkTheBlocker(t *testing.T) {
	// Each word has the owners of one topic, and the words repeat.
	for text, want := range map[string]strategy{
		"aabb": byRange, "aab": byRange, "a": byRange,
		"abab": anyStrategy, "ab": anyStrategy, "a b": anyStrategy, "aabb baab": anyStrategy,
	} {
		var owners []keys.Key[string]
		for topic, word := range slices.Repeat(strings.Fields(text), 50) {
			for number, owner := range word {
				owners = append(owners, keys.Key[string]{Partition: registry.Partition{Topic: fmt.Sprint(topic), Number: int32(number)}, Record: string(owner)})
			}
		}
		if got := strategyOf(owners, 2); got != want {
			t.Errorf("%s: strategy %d, want %d", text, got, want)
		}
	}
}

// Otherwise consumers in the old ZooKeeper would get the partitions of that topic.
func TestBlockerKeepsTheTopicsOfADrainedMember(t *testing.T) {
	const drained = `{"version":1,"subscription":{},"pattern":"static","timestamp":"1","obeys":true,` +
		`"drained":{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1"}}`
	if s := subscriptionOf([]registry.KV{{Value: []byte(drained)}}, &keys.Topics{}); !s.includes("t") {
		t.Errorf("topics %v", s.topics)
	}
}
