package group

import (
	"iter"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/group/groupkind"
)

// Summary is a group without its members.
type Summary struct {
	Name         string
	State        State
	ProtocolType string
	Protocol     string // of a classic group; empty until its members have chosen one
	Generation   int32
	Members      int
	Joining      bool           // a client waits for the claim, or has a pending id
	Kind         groupkind.Kind // unless it is classic, Generation is the epoch
	Since        time.Time      // when it entered its state; zero if unknown
	Mixed        bool           // it shares its partitions with members in the registry

	ConsumerMembers int // those of Members that use the consumer protocol
}

func (g *group) summary() Summary {
	s := Summary{Name: g.name, State: g.state, ProtocolType: g.protocolType, Generation: g.generation, Members: len(g.members), Joining: len(g.pending) > 0 || g.hasQueuedJoins()}
	if g.consumer != nil {
		s.Members = len(g.consumer.members)
		s.ConsumerMembers = s.Members - g.consumer.classic
	}
	if g.share != nil {
		s.Members = len(g.share.members)
	}
	s.Kind, s.Since, s.Mixed = g.kind(), fromMillis(g.since), g.mixed != nil
	s.Protocol = g.protocol
	return s
}

// fromMillis returns the zero time unless ms is positive.
func fromMillis(ms int64) time.Time {
	if ms <= 0 {
		return time.Time{}
	}
	return time.UnixMilli(ms)
}

// Summary returns the summary of a group and whether it exists. Joining and Kind are valid either way.
func (m *Machine) Summary(name string) (Summary, bool) {
	if g := m.groups[name]; g != nil {
		return g.summary(), g.exists
	}
	return Summary{Name: name}, false
}

// Len returns the number of groups, including those that are about to exist.
func (m *Machine) Len() int { return len(m.groups) }

// All iterates over the groups in no particular order.
func (m *Machine) All() iter.Seq[Summary] {
	return func(yield func(Summary) bool) {
		for _, g := range m.groups {
			if g.exists && !yield(g.summary()) {
				return
			}
		}
	}
}

// Description is a group's entry in DescribeGroups, and what that has no fields for. Its byte
// slices must not be changed.
type Description struct {
	kmsg.DescribeGroupsResponseGroup
	Generation int32
	Leader     string
	Since      time.Time // when it entered its state; zero if unknown
	Reason     string    // of the rebalance, in PreparingRebalance
	Joining    int       // pending ids, and joins that wait for the claim
	Awaited    []string  // the first members that a rebalance waits for
	Deadline   time.Time // of that wait

	MemberDetails []MemberDetails // for each of Members

	Kind  groupkind.Kind
	Mixed bool // it has further members in the registry

	// These describe a consumer group or share group.
	AssignmentEpoch int32
	Problem         string // why it cannot take its next target
}

// maxAwaited limits Description.Awaited.
const maxAwaited = 10

// Describe describes a group and reports whether it exists. Joining is valid either way.
func (m *Machine) Describe(name string) (Description, bool) {
	g := m.groups[name]
	if g == nil {
		return Description{}, false
	}
	d := Description{DescribeGroupsResponseGroup: kmsg.NewDescribeGroupsResponseGroup(), Generation: g.generation, Joining: len(g.pending), Mixed: g.mixed != nil}
	if g.waiting != nil {
		d.Joining += len(g.waiting.joins)
	}
	if g.state != Stable && g.deadline != never {
		d.Deadline = m.timeOf(g.deadline)
	}
	d.Group, d.State, d.ProtocolType = name, g.state.String(), g.protocolType
	if g.leader != nil {
		d.Leader = g.leader.id
	}
	if g.since >= 0 {
		d.Since = time.UnixMilli(g.since)
	}
	if g.phase != nil {
		d.Reason = g.phase.reason()
	}
	if g.consumer != nil {
		m.describeConsumers(g.consumer, &d)
		return d, true
	}
	if g.share != nil {
		m.describeSharers(g.share, &d)
		return d, g.exists
	}
	d.Members = make([]kmsg.DescribeGroupsResponseGroupMember, len(g.members))
	d.MemberDetails = make([]MemberDetails, len(g.members))
	for i, mb := range g.members {
		d.MemberDetails[i].Joined = fromMillis(mb.since)
		d.Members[i] = kmsg.DescribeGroupsResponseGroupMember{MemberID: mb.id, InstanceID: mb.instance, ClientID: mb.clientID, ClientHost: mb.host, MemberAssignment: mb.assignment}
		if g.state == Stable {
			d.Protocol, d.Members[i].ProtocolMetadata = g.protocol, mb.metadata(g.protocol)
		}
		awaited := g.state == PreparingRebalance && mb.join == nil || g.state == CompletingRebalance && mb == g.leader
		if awaited && len(d.Awaited) < maxAwaited {
			d.Awaited = append(d.Awaited, mb.id)
		}
	}
	return d, g.exists
}
