package group

import (
	"iter"

	"github.com/twmb/franz-go/pkg/kerr"
)

// commitEpoch is the first version of OffsetCommit with a member epoch.
const commitEpoch = 9

// CheckConsumerCommit is CheckCommit for a consumer group. A member may commit with an older
// epoch, but only for partitions that it has had since then.
func (m *Machine) CheckConsumerCommit(name string, version int16, epoch int32, id string, partitions iter.Seq[partition]) (isMember bool, err error) {
	c := m.groups[name].consumer
	mb := c.member(id)
	switch {
	case epoch < 0 && len(c.members) == 0:
		return false, nil
	case mb == nil:
		return false, kerr.UnknownMemberID
	case mb.classic == nil && version < commitEpoch:
		return false, kerr.UnsupportedVersion
	case epoch == mb.epoch:
		return true, nil
	case epoch > mb.epoch:
		return false, mb.staleEpoch()
	}
	for p := range partitions {
		has, found := findGrant(mb.assigned, p)
		if !found {
			has, found = findGrant(mb.revoking, p)
		}
		if !found || has.epoch > epoch {
			return false, mb.staleEpoch()
		}
	}
	return true, nil
}

// CheckFetch decides whether a group accepts an OffsetFetch that names a member.
func (m *Machine) CheckFetch(name string, epoch int32, id string) error {
	g := m.groups[name]
	if g == nil || g.consumer == nil {
		return nil
	}
	switch mb := g.consumer.member(id); {
	case mb == nil:
		return kerr.UnknownMemberID
	case mb.epoch != epoch:
		return mb.staleEpoch()
	}
	return nil
}

func (mb *consumer) staleEpoch() error {
	if mb.classic != nil {
		return kerr.IllegalGeneration
	}
	return kerr.StaleMemberEpoch
}

// HasConsumer reports whether an existing group is a consumer group with that member.
func (m *Machine) HasConsumer(name, id string) bool {
	c := m.groups[name].consumer
	return c != nil && c.member(id) != nil
}
