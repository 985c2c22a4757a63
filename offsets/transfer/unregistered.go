package transfer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/registry"
)

// This file has the rules for readers that commit through the ZooKeeper port and never register.

// ErrUnregistered means that such a reader is at work. Its next commit would undo a reset.
var ErrUnregistered = errors.New("the group has a reader without a registration")

func (g *groupOffsets) readUnregistered(ctx context.Context, s Stores) (err error) {
	g.unregistered, err = keys.ReadUnregistered(ctx, s.Registry, s.Root, g.group, time.Now())
	return err
}

// ownPosition returns what ZooKeeper clients get for a partition, if that is not the group's offset.
// Registered members always get the group's.
func (g *groupOffsets) ownPosition(p registry.Partition) *int64 {
	own := g.unregistered.Position(p)
	if own == nil || len(g.members) > 0 && !g.classic || *own == position.Value(g.position(p)) {
		return nil
	}
	return own
}

// positionsText describes the positions that differ from the group's offsets, or returns "".
func (g *groupOffsets) positionsText() string {
	list := slices.DeleteFunc(slices.SortedFunc(maps.Keys(g.unregistered.Nodes), registry.ComparePartitions),
		func(p registry.Partition) bool { return g.ownPosition(p) == nil })
	if len(list) == 0 {
		return ""
	}
	return keys.PositionsText(g.group, list)
}

func (g *groupOffsets) unregisteredNotes() (notes []string) {
	if g.side.OffsetsThere() && len(g.registry) > 0 {
		notes = append(notes, outdatedText(g.group))
	}
	if g.unregistered.AtWork() {
		notes = append(notes, g.unregistered.Text())
	}
	if text := g.positionsText(); text != "" && g.topicErr == nil {
		notes = append(notes, text)
	}
	return notes
}

// planPosition lets a row replace its node's position, which would hide the new offset from the reader.
// after is nil unless an undo gives a position back.
func (g *groupOffsets) planPosition(r *PlanRow, after *int64) {
	node, exists := g.unregistered.Nodes[r.place]
	if !exists || node.Position == nil && after == nil || r.How == HowRefused || r.How == HowLeft {
		return
	}
	r.node, r.Position = &node, &Change{Before: node.Position, After: after, Write: true}
	switch uses := g.uses(); {
	case after != nil:
		r.note("the position of a ZooKeeper client is restored")
	case uses.Registry && !r.Registry.Write || uses.Topic && !r.InTopic.Write:
		r.Position.Write = false
		r.note("a ZooKeeper client keeps its own position, because not all stores of the group are reset")
	default:
		r.note("the position of a ZooKeeper client is dropped, so that it resumes at the group's offset")
	}
}

func (r *PlanRow) writesPosition() bool { return r.Position != nil && r.Position.Write }

// IgnoreReaders lets the plan be done although it has ErrUnregistered.
func (p *Plan) IgnoreReaders() { p.facts.Reader = "" }

// checkPositions refuses to choose between the offsets of a stopped group and its positions.
func (e *export) checkPositions(g *groupOffsets) error {
	text := g.positionsText()
	if text == "" || g.classic {
		return nil
	}
	if e.all { // the other groups are exported
		g.bad = append(g.bad, fmt.Errorf("the positions of group %s are not exported: %s", g.group, text))
		return nil
	}
	return fmt.Errorf("export group %s: %w: %s, or export the group's offsets with --store", g.group, ErrRefused, text)
}

// importNotes warns that an import will not reach a reader that never registers.
func (g *groupOffsets) importNotes() (notes []string) {
	if g.unregistered.AtWork() {
		notes = append(notes, fmt.Sprintf("group %s: %s; its next commit replaces the imported offsets", g.group, g.unregistered.Text()))
	}
	if g.unregistered.HasPositions() {
		notes = append(notes, fmt.Sprintf("group %s: a ZooKeeper client has its own positions, which an import does not change; muster offsets reset --from-file does", g.group))
	}
	return notes
}
