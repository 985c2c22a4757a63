package transfer

import (
	"fmt"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// The offsets of a topic without a log are the checkpoints of workers. They are in the registry,
// wherever the group keeps its other offsets. An owner reads its checkpoint once, and obeys no reset request.

func (g *groupOffsets) hasCheckpoints(topic string) bool { return g.topics[topic].NoLog }

func (g *groupOffsets) onlyCheckpoints(list []registry.Partition) bool {
	return !slices.ContainsFunc(list, func(p registry.Partition) bool { return !g.hasCheckpoints(p.Topic) })
}

// resetCheckpoint plans the row of a topic without a log.
func (g *groupOffsets) resetCheckpoint(row *PlanRow, r Reset) {
	to := int64(-1)
	if !r.ToPosition {
		r.Aim(Place{Partition: row.place, Timed: -1, into: Which{Registry: true}, named: &to})
	}
	switch {
	case to < 0:
		row.How = HowLeft
		row.note("its topic has no log; --to-offset sets its checkpoint")
	case !r.Store.orEither().Registry:
		row.refuse("its topic has no log, and checkpoints are only in the registry")
	default:
		g.planCheckpoint(row, &to)
	}
}

// planCheckpoint sets a checkpoint, or deletes it if to is nil.
func (g *groupOffsets) planCheckpoint(row *PlanRow, to *int64) {
	if row.Owner != nil {
		row.refuse(fmt.Sprintf("its owner would overwrite the checkpoint; first run: muster groups pause %s --topic %s",
			safetext.ShellWord(g.group), safetext.Partition(row.Topic, row.Partition)))
		return
	}
	row.checkpoint = true
	row.Registry.After = to
	row.Registry.Write = true
}
