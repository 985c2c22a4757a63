package group

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
	"github.com/muster-io/muster/registry"
)

// A member of a mixed group gets a partition only while its Share is Ready. So the owner key may
// be deleted once a Steer without that has returned a settled Lineup in which nobody holds it.

// Share is what the registry says about a partition.
type Share struct {
	StandIn string // to which it is due; empty for none
	Ready   bool   // that stand-in owns it, and the topic has its offset
	Foreign bool   // a member in the registry owns it
}

// Lineup is a group as its stand-ins need to know it. Members are listed only if it is mixed.
type Lineup struct {
	Mixed    bool
	Occupied bool
	// Settled means that the log has this state. Otherwise the next coordinator could load an
	// earlier one, in which members hold more.
	Settled  bool
	Epoch    int32
	Members  map[string]StandIn // by the stand-in's id
	Departed map[string]string  // history.Left or a death; each is reported once
}

// StandIn is a member of a mixed group.
type StandIn struct {
	Client registry.StandIn
	Host   string
	Topics []string
	Holds  []registry.TopicPartition // it may be reading these
}

// maxStandInID keeps the owner keys of a transaction small.
const maxStandInID = 200

// standIn returns the id under which a member is registered. The consumer of Kafka 0.8 sorts ids
// as ZooKeeper spells them, so they must be valid names there.
func (mb *consumer) standIn() string {
	id := mb.id
	if mb.instance != nil {
		id = "static:" + *mb.instance
	}
	plain := strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune(".-+=", r) || r == ':' && mb.instance != nil {
			return r
		}
		return '_'
	}, safetext.Clip(id, maxStandInID))
	if plain == id && id != "." && id != ".." {
		return id
	}
	return fmt.Sprintf("%s:%.8x", plain, sha256.Sum256([]byte(id)))
}

// Lineup returns a group's Lineup. It has no output, but must not be repeated.
func (m *Machine) Lineup(name string) Lineup {
	g := m.groups[name]
	if g == nil {
		return Lineup{Settled: true}
	}
	l := Lineup{Mixed: g.mixed != nil, Occupied: g.occupied(), Settled: g.dirty == nil, Epoch: g.generation}
	if g.mixed == nil || g.consumer == nil {
		return l
	}
	l.Members, l.Departed, g.mixed.departed = map[string]StandIn{}, g.mixed.departed, nil
	for _, mb := range g.consumer.members {
		kind := groupkind.Consumer
		if mb.classic != nil {
			kind = groupkind.Classic
		}
		l.Members[mb.standIn()] = StandIn{
			Client: registry.StandIn{Protocol: kind.String(), Member: mb.id, Instance: text(mb.instance), ClientID: safetext.Clip(mb.clientID, maxClientText)},
			Host:   strings.TrimPrefix(mb.host, "/"), Topics: slices.Collect(maps.Keys(mb.sub.topics)), Holds: g.consumer.heldBy(mb)}
	}
	return l
}

func (x *mixedGroup) noteDeparture(mb *consumer, cause Cause) {
	if x.departed == nil || len(x.departed) == maxMixedMembers {
		x.departed = map[string]string{}
	}
	x.departed[mb.standIn()] = history.DiedExpired
	if cause == CauseLeft || mb.epoch == epochAway {
		x.departed[mb.standIn()] = history.Left
	} else if cause == CauseDisconnected {
		x.departed[mb.standIn()] = eventHungUp
	}
}

// Steer gives a mixed group the shares that were computed for a Lineup with that epoch. ending means
// that only stand-ins are left in the registry, so that Unmix is to follow.
func (m *Machine) Steer(name string, epoch int32, shares map[assignor.Partition]Share, ending bool, now time.Time) Output {
	s := m.begin(name, now)
	if !s.isMixed() {
		return s.finish()
	}
	s.g.mixed.shares, s.g.mixed.ending = shares, ending
	if c := s.g.consumer; c != nil && len(c.members) > 0 {
		s.refreshTopics()
		if s.g.generation == epoch {
			s.followShares()
		}
		for _, mb := range c.members {
			s.relieveAbsent(mb)
			c.wake(mb)
		}
	}
	return s.finish()
}

// followShares makes the shares the group's target.
func (s *step) followShares() {
	g, c := s.g, s.g.consumer
	due := map[string][]partition{}
	for p, share := range g.mixed.shares {
		// Both kinds can hold a partition if the stand-ins' keys were deleted. The owner key decides.
		if p.Number < c.topics[c.names[p.Topic]].Partitions && !(share.Foreign && c.owners[p] != nil) {
			due[share.StandIn] = append(due[share.StandIn], p)
		}
	}
	a := &Assignment{members: c.assignorMembers(), result: assignor.Result{Targets: map[int32][]partition{}}}
	for i, mb := range c.members {
		target := slices.DeleteFunc(due[mb.standIn()], func(p partition) bool { return !c.subscribes(mb, p) })
		if !slices.Equal(sortedPartitions(target), mb.target) {
			a.result.Targets[int32(i)] = target
		}
	}
	a.epoch = g.generation
	s.takeResult(a)
}

// relieveAbsent takes from a static member that has stopped what is no longer due to it. A consumer
// of Kafka 0.8 that waits for one of those partitions would read none until the session ends.
func (s *step) relieveAbsent(mb *consumer) {
	if mb.epoch != epochAway {
		return
	}
	var keep []grant
	for _, p := range mb.assigned {
		if contains(mb.target, p.partition) {
			keep = append(keep, p)
		} else {
			s.g.consumer.release([]grant{p})
			s.touch(grouprecord.TypeCurrent, mb.id)
		}
	}
	mb.assigned = keep
}

// withholds reports whether a member must wait for its stand-in before it gets p. x may be nil.
func (x *mixedGroup) withholds(mb *consumer, p partition) bool {
	return x != nil && !(x.shares[p].Ready && x.shares[p].StandIn == mb.standIn())
}

// Owns reports whether a member of a mixed group may commit an offset of p.
func (m *Machine) Owns(name, member string, p assignor.Partition) bool {
	g := m.groups[name]
	owner := g.consumer.owners[p]
	return owner != nil && owner.id == member && !g.mixed.shares[p].Foreign
}

// Subscribes reports whether a member of a mixed group subscribes to a topic.
func (m *Machine) Subscribes(name, topic string) bool {
	c := m.groups[name].consumer
	return c != nil && c.subscribed[topic] > 0
}

// available reports whether a member of a mixed group could get p now.
func (g *group) available(mb *consumer, p partition) bool {
	return g.consumer.owners[p] == nil && !g.mixed.withholds(mb, p)
}
