package keys

import (
	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/registry"
)

// EpochOf returns the leader epoch that the registry has for an offset in the topic with that id, or -1.
func (g *Group) EpochOf(p registry.Partition, offset int64, topicID uuid.UUID) int32 {
	kv, ok := g.Epochs[p]
	if !ok {
		return -1
	}
	return position.EpochInKey([]registry.KV{kv}, offset, topicID)
}
