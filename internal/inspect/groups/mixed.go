package groups

import (
	"errors"
	"fmt"
	"slices"

	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance"
)

// The registry decides in a mixed group, so it is judged as a registry group in which each
// stand-in is its Kafka client. This file adds what only the coordinator knows of those clients.

// Kinds of members.
const (
	MemberZooKeeper = "zookeeper" // it registers through the ZooKeeper port, like a consumer of Kafka 0.8
	MemberMuster    = "muster"    // it registers in the registry itself
	MemberClassic   = "classic"   // a Kafka client of the classic protocol
	MemberConsumer  = "consumer"  // a Kafka client of the consumer protocol (KIP-848)
)

// MemberKinds returns all kinds of members, those in the registry first.
func MemberKinds() []string {
	return []string{MemberZooKeeper, MemberMuster, MemberClassic, MemberConsumer}
}

// MemberKind returns the kind of one of p.Members.
func (p *Picture) MemberKind(id string) string {
	switch standIn := p.Members[id].StandIn; {
	case p.clients[id] != "":
		return MemberZooKeeper
	case standIn == nil:
		return MemberMuster
	case standIn.Protocol == MemberConsumer:
		return MemberConsumer
	}
	return MemberClassic
}

// completeMixed adds the kind of each member, and what is known of the Kafka clients.
func (l *Layout) completeMixed(c groupapi.Classic) {
	if c.Err != nil && !errors.Is(c.Err, errNotAsked) {
		l.Warnings = append(l.Warnings, "The coordinator is unavailable, so the Kafka clients are shown as it last knew them: "+c.Err.Error())
	}
	for i := range l.Members {
		m := &l.Members[i]
		m.Kind = l.picture.MemberKind(m.ID)
		standIn := l.picture.Members[m.ID].StandIn
		if standIn == nil {
			continue
		}
		m.ClientID, m.InstanceID = &standIn.ClientID, unlessZero(standIn.Instance)
		client := kafkagroup.MemberFor(standIn, c)
		if client == nil || !c.Consumer {
			continue
		}
		m.addConsumerState(*client)
		if !client.Joined.IsZero() { // it may be older than its stand-in
			m.Since = &client.Joined
		}
		if client.Epoch == groupapi.EpochAway {
			l.Warnings = append(l.Warnings, "Member "+m.ID+" is offline; its partitions are kept until its session ends")
		}
	}
}

// mixedUnfit returns the ways in which the Kafka clients of a mixed group lag behind their stand-ins.
func (l *Layout) mixedUnfit(c groupapi.Classic) (reasons []string) {
	represented := map[string]bool{}
	for _, m := range l.Members {
		standIn := l.picture.Members[m.ID].StandIn
		if client := kafkagroup.MemberFor(standIn, c); client != nil {
			represented[client.ID] = true
			if n := l.untaken(m.ID, client); n > 0 {
				reasons = append(reasons, fmt.Sprintf("Member %s has not taken %d of its partitions yet", m.ID, n))
			}
		} else if standIn != nil {
			reasons = append(reasons, "Proxy member "+m.ID+" has no member at the coordinator")
		}
	}
	for _, client := range c.Members {
		if !represented[client.ID] {
			reasons = append(reasons, "Member "+client.ID+" has no proxy member yet")
		}
	}
	return reasons
}

// untaken counts the partitions that a stand-in owns and its client does not have.
func (l *Layout) untaken(id string, client *groupapi.ClassicMember) (n int) {
	for p, o := range l.picture.Owners {
		if o.Member == id && !kafkagroup.Has(client.Assigned, onBroker(p)) {
			n++
		}
	}
	return n
}

var errUnmixedPlan = errors.New("only Kafka clients would be left, and their assignor would take over: Muster cannot predict what would move")

// checkMixedPlan refuses a plan whose members would not divide the partitions by that strategy.
func (p *Picture) checkMixedPlan(members []rebalance.MemberInfo, strategy string) error {
	registered := slices.DeleteFunc(slices.Clone(members), func(m rebalance.MemberInfo) bool { return p.Members[m.ID].StandIn != nil })
	switch {
	case len(registered) == len(members):
	case len(registered) == 0:
		return errUnmixedPlan
	case strategy != "" && strategy != rebalance.StrategyRangeNumeric:
		return fmt.Errorf("%w: a mixed group has only %s", ErrStrategy, rebalance.StrategyRangeNumeric)
	}
	return nil
}
