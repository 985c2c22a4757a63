package groups

import (
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/registry"
)

// chooseOffset sets the offset of a row to the one that counts, and names its store.
func chooseOffset(r *Row, positions *keys.Positions, topicUnknown bool) {
	inRegistry, inTopic := position.Value(r.InRegistry), position.Value(r.InTopic)
	rule := positions.Rule(r.partition(), inTopic)
	if topicUnknown && inTopic == position.None {
		inTopic = 0 // the offset is unknown if any offset in the topic would count
	}
	_, store := rule.Apply(inRegistry, inTopic)
	r.Offset, r.Store = r.InRegistry, &store
	if store == registry.StorageTopic {
		r.Offset, r.OffsetUnknown = r.InTopic, topicUnknown && !r.NoLog
	}
	if r.Offset == nil {
		r.Store = nil
	}
}
