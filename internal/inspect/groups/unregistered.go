package groups

import (
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// Unregistered describes the readers that commit through the ZooKeeper port and never register,
// such as Flink's and Spark's.
type Unregistered struct {
	Hosts      []string  `json:"hosts"` // of those that keep a session open
	LastCommit time.Time `json:"last_commit"`
}

// setUnregistered adds such readers, and the positions that ZooKeeper clients get in place of the offsets.
func (d *Description) setUnregistered(u keys.Unregistered) {
	if len(d.Members) > 0 && (d.Kind == KindRegistry || d.Kind == KindMixed) { // the port shows the group's offsets
		return
	}
	d.Warnings = slices.Clip(d.Warnings)
	if u.AtWork() {
		d.Unregistered = &Unregistered{Hosts: append([]string{}, u.Hosts...), LastCommit: u.LastCommit.UTC()}
		text := u.Text()
		if len(d.Members) > 0 {
			text = u.TextBesideMembers()
		}
		d.Warnings = append(d.Warnings, text)
	}
	var differ []registry.Partition
	for i := range d.Partitions {
		r := &d.Partitions[i]
		if position := u.Position(r.partition()); position != nil && !r.OffsetUnknown && !equal(position, r.Offset) {
			r.Position, differ = position, append(differ, r.partition())
		}
	}
	if len(differ) > 0 && len(d.Members) == 0 {
		d.Warnings = append(d.Warnings, keys.PositionsText(d.Group, differ))
	}
}
