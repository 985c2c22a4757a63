package migrate

import (
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// This file has the rules for readers that commit through the ZooKeeper port and never register.

// hasPosition reports whether ZooKeeper clients get another offset for a row than the group's. Registered
// members never do.
func (f Facts) hasPosition(r Row) bool {
	position := f.unregistered.Position(r.Partition)
	if position == nil || r.Gone || len(f.Members) > 0 || f.mixedAt != 0 {
		return false
	}
	offset, _ := r.in(f.Phase())
	if f.Phase() == registry.StorageDual {
		offset.Offset = max(r.InRegistry.Offset, r.InTopic.Offset)
	}
	return *position != offset.Offset
}

// positionsText describes the positions that differ from the group's offsets, or returns "".
func (f Facts) positionsText() string {
	var list []registry.Partition
	for _, r := range f.Rows {
		if f.hasPosition(r) {
			list = append(list, r.Partition)
		}
	}
	if len(list) == 0 || f.TopicErr != nil {
		return ""
	}
	return keys.PositionsText(f.Group, list)
}

// positionRefusals keeps a command from handing on offsets that a stopped group's reader has not used.
// Kafka members that run go by the group's offsets.
func (f Facts) positionRefusals(force Force) []Refusal {
	text := f.positionsText()
	if text == "" || f.coordinated() || force[ByPositions] {
		return nil
	}
	return []Refusal{{ByPositions, text + ", or add --force positions if the group's offset is right"}}
}

func (f Facts) unregisteredNotes() (notes []string) {
	if f.unregistered.AtWork() {
		notes = append(notes, f.unregistered.Text()+"; it cannot share the group, so stop it before you start another consumer")
	}
	if text := f.positionsText(); text != "" {
		notes = append(notes, text)
	}
	return notes
}
