package groups

import (
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// This file judges the partitions of every kind of group. The tools, the doctor, the page and
// the Tracker take their verdicts from here.

// State is the condition of a group as a whole.
type State string

// States of a group. If several apply, the group has the first.
const (
	StateEmpty     State = "empty"     // nobody is registered
	StateRefused   State = "refused"   // the strategy cannot divide it: its members keep what they hold
	StateOwnerless State = "ownerless" // a partition that a member is due has no owner key
	StateMoving    State = "moving"    // a partition is owned by another than the strategy says
	StateReserved  State = "reserved"  // a member has stopped, and its place waits for a successor
	StateStable    State = "stable"    // every partition has the owner that the strategy says, or is paused
)

// Further states of a Kafka group, which is moving while it rebalances.
const (
	StateShared  State = "shared"  // a partition has several owners
	StateUnknown State = "unknown" // the coordinator did not answer
)

// Standing is the condition of one partition.
type Standing string

// Standings of a partition.
const (
	StandingRight     Standing = "right"     // owned by the thread that the strategy says, or by nobody as it says
	StandingMoving    Standing = "moving"    // owned by another
	StandingOwnerless Standing = "ownerless" // owned by nobody, though the group subscribes to it
	StandingPaused    Standing = "paused"    // owned by nobody, as an operator has ordered
	StandingReserved  Standing = "reserved"  // owned by nobody, until the successor of a stopped member claims it
	StandingKept      Standing = "kept"      // owned, in a group that cannot be divided
	StandingShared    Standing = "shared"    // owned by several members of a Kafka group
	StandingUnknown   Standing = "unknown"   // the coordinator did not answer, or an assignment cannot be read
)

// Place is a partition that the group subscribes to or owns.
type Place struct {
	registry.Partition
	Due      string // the thread that is to own it; empty for nobody
	Owner    *Owner // nil for none
	Standing Standing
	Why      string // of a standing that is not right
}

// undivided is the reason for each standing while the group's Refusal is set.
const undivided = "the group cannot be assigned"

const whyPaused = "paused by an operator"

// Places judges all partitions that the group subscribes to or owns, sorted by topic and number.
func (p *Picture) Places() []Place {
	all := maps.Clone(p.Owners)
	for _, topology := range []rebalance.Topology{p.Snapshot.Topology, p.drained.Topology} {
		for _, partitions := range topology {
			for _, partition := range partitions {
				if _, owned := all[partition]; !owned {
					all[partition] = Owner{}
				}
			}
		}
	}
	list := make([]Place, 0, len(all))
	for _, partition := range slices.SortedFunc(maps.Keys(all), registry.ComparePartitions) {
		list = append(list, p.Place(partition))
	}
	return list
}

// Place judges one partition of a registry group.
func (p *Picture) Place(partition registry.Partition) Place {
	pl := Place{Partition: partition, Standing: StandingRight}
	if p.Due != nil {
		pl.Due, _ = p.Due.Owner(partition)
	}
	if o, owned := p.Owners[partition]; owned {
		pl.Owner = &o
	}
	switch keptFor := p.keptFor(pl); {
	case pl.Owner == nil && p.paused(partition):
		pl.Standing, pl.Why = StandingPaused, whyPaused
	case p.paused(partition):
		pl.Standing, pl.Why = StandingMoving, "paused, but owned by "+pl.Owner.Value
	case pl.Owner == nil && p.onlyStopping(partition.Topic):
		pl.Standing, pl.Why = StandingOwnerless, "its only subscribers are stopping"
	case pl.Owner == nil && p.onlyDrained(partition.Topic):
		pl.Standing, pl.Why = StandingOwnerless, "its only subscribers are drained"
	case pl.Owner == nil && p.Refusal != nil && p.subscribed(partition):
		pl.Standing, pl.Why = StandingOwnerless, undivided
	case pl.Owner == nil && keptFor != "":
		pl.Standing, pl.Why = StandingReserved, "kept for "+keptFor+", which has stopped and reserved its place"
	case pl.Owner == nil && pl.Due != "":
		pl.Standing, pl.Why = StandingOwnerless, pl.Due+" is assigned but has not claimed it"
	case pl.Owner == nil && p.anyOwner() && p.subscribed(partition):
		pl.Standing, pl.Why = StandingOwnerless, "no member has claimed it"
	case pl.Owner == nil:
	case p.Refusal != nil && pl.Owner.Member != "":
		pl.Standing, pl.Why = StandingKept, undivided
	default:
		if why := p.wrong(pl); why != "" {
			pl.Standing, pl.Why = StandingMoving, why
		}
	}
	return pl
}

func (p *Picture) subscribed(partition registry.Partition) bool {
	list, n := p.Snapshot.Topology[partition.Topic], int(partition.Number)
	return n >= 0 && n < len(list) && list[n] == partition || slices.Contains(list, partition) // numbers are nearly always dense
}

// wrong says what is wrong with the owner of a partition, or returns "".
func (p *Picture) wrong(pl Place) string {
	o := pl.Owner
	waits := "not assigned to any member; "
	if pl.Due != "" {
		waits = pl.Due + " waits for it; "
	} else if p.anyOwner() {
		waits = ""
	}
	switch {
	case o.Member == "":
		return waits + "its owner " + o.Value + " is not registered"
	case o.Lease != p.Members[o.Member].Lease:
		return waits + "its owner key has a different lease from the registration of " + o.Member
	case o.Token < p.Snapshot.Incarnations[pl.Topic]:
		return waits + "its owner key is older than the topic, and therefore invalid"
	case p.anyOwner():
	// The JVM consumer does not register whether its filter includes internal topics.
	case pl.Due == "" && p.clients[o.Member] != "" && (registry.InternalTopic(pl.Topic) || pl.Topic == registry.ShareStateTopic):
	case pl.Due == "":
		return waits + o.Value + " has not released it"
	// A client without streams writes its id alone.
	case o.Value != pl.Due && !(o.Stream < 0 && pl.Due == rebalance.ThreadID(o.Member, 0)):
		return pl.Due + " waits for " + o.Value
	}
	return ""
}

// State returns the state of the group, given its Places.
func (p *Picture) State(places []Place) State {
	has := func(s Standing) bool {
		return slices.ContainsFunc(places, func(pl Place) bool { return pl.Standing == s })
	}
	switch {
	case len(p.Snapshot.Members) == 0:
		return StateEmpty
	case p.Refusal != nil:
		return StateRefused
	case has(StandingOwnerless):
		return StateOwnerless
	case has(StandingMoving):
		return StateMoving
	case len(p.reserved) > 0:
		return StateReserved
	}
	return StateStable
}

// kafkaJudge judges the partitions of a Kafka group.
type kafkaJudge struct {
	kafkagroup.Assignment
	kind        groupkind.Kind
	rebalancing bool
	members     map[string]*groupapi.ClassicMember
}

// judge returns the standing of a partition that has those owners, the reason for a standing
// that is not right, and the member that is due the partition.
func (j kafkaJudge) judge(p registry.TopicPartition, owners []string) (s Standing, why, due string) {
	due = j.Targets[p]
	switch {
	case j.kind == groupkind.Share && len(owners) == 0:
		return StandingOwnerless, "not assigned to a member yet", ""
	case j.kind == groupkind.Share:
		return StandingRight, "", ""
	case j.kind == groupkind.Classic && j.rebalancing:
		return StandingMoving, "the owners are those of the last assignment", ""
	case len(owners) > 1:
		return StandingShared, "owned by " + kafkagroup.Names(owners), due
	case j.kind == groupkind.Consumer:
		s, why = j.judgeByTarget(p, owners, due)
		return s, why, due
	case len(owners) == 1:
		return StandingRight, "", owners[0]
	case len(j.Unreadable) > 0:
		return StandingUnknown, "an assignment cannot be read", ""
	}
	return StandingOwnerless, "not in the leader's assignment", ""
}

// judgeByTarget judges a partition of a consumer-protocol group that has at most one owner.
func (j kafkaJudge) judgeByTarget(p registry.TopicPartition, owners []string, due string) (Standing, string) {
	switch {
	case len(owners) == 0 && due == "":
		return StandingOwnerless, "not in the target yet"
	case len(owners) == 0:
		return StandingOwnerless, due + " is assigned but has not acknowledged it yet"
	}
	if why := whyMoving(p, j.members[owners[0]], due); why != "" {
		return StandingMoving, why
	}
	return StandingRight, ""
}

// whyMoving returns an empty text if the partition is at rest with its owner.
func whyMoving(p registry.TopicPartition, owner *groupapi.ClassicMember, due string) string {
	told, away := kafkagroup.Has(owner.Revoking, p), owner.Epoch == groupapi.EpochAway
	text := due + " waits for " + owner.ID
	switch {
	case due == owner.ID && away:
		return "kept for " + owner.ID + ", which is offline"
	case due == owner.ID && told:
		return owner.ID + " gets it again after revoking it"
	case due == owner.ID:
		return ""
	case due == "":
		text = "not assigned to any member; held by " + owner.ID
	}
	switch {
	case away:
		text += ", which is offline"
	case !told:
		text += ", which has not been notified yet"
	}
	return text
}

// state returns the state of the group, given the standings that its partitions have.
func (j kafkaJudge) state(seen map[Standing]bool) State {
	switch {
	case len(j.members) == 0:
		return StateEmpty
	case seen[StandingShared]:
		return StateShared
	case j.rebalancing:
		return StateMoving
	case seen[StandingOwnerless]:
		return StateOwnerless
	}
	return StateStable
}

// Faults returns the partitions that keep the group from being in order. A Kafka group
// reports a rebalance as a whole, so the partitions that the rebalance moves are no faults.
func (l *Layout) Faults() (list []Row) {
	for _, r := range l.Partitions {
		switch {
		case r.Standing == StandingShared,
			r.Standing == StandingOwnerless && l.rebalance() == nil,
			r.Standing == StandingMoving && !l.kind.IsKafka():
			list = append(list, r)
		}
	}
	return list
}
