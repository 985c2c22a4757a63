package api

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/offsets"
)

// hideUnstable removes the last committed offsets from the partitions that have a pending one. As in
// Kafka, a list of all offsets omits those without a committed one. Muster's tools must wait for
// them too.
func (g *fetchGroup) hideUnstable(r *wire.Request) {
	if !g.RequireStable {
		return
	}
	if g.All && g.Fallback {
		g.List = slices.DeleteFunc(g.List, func(f OffsetFetch) bool { return f.Err == kerr.UnstableOffsetCommit && f.Offset == offsets.None })
	}
	for i := range g.List {
		if f := &g.List[i]; f.Err == kerr.UnstableOffsetCommit {
			f.Offset, f.Epoch, f.Metadata = offsets.None, -1, ""
			if group.IsLibrdkafka(r.Software) {
				f.Offset = offsetStored
			}
		}
	}
}
