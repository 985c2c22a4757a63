package holds

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// stranger is the protocol of the client that uses the group at Kafka itself.
type stranger int

const (
	noStranger      stranger = iota
	classicStranger          // or the holder of another cluster
	newerStranger
	foreignStranger // a classic client that shares no assignor with the holder
)

// modelGroup is a group as Kafka 4.4 keeps it, with the daemons' instance and at most one other client.
type modelGroup struct {
	sizes   topicSizes // of the topics
	offsets map[registry.TopicPartition]int64

	member      string // of the instance
	generation  int32
	subscribed  []string
	owned       topicSizes
	rebalancing bool
	expires     time.Time
	session     time.Duration // the only one that it allows
	joins       int

	awaiting      bool // the instance has joined the classic rebalance
	syncing       bool // all have, and Kafka waits for the leader's assignment
	offered       []string
	strangerLeads bool
	downgraded    bool      // from the newer protocol, and no rebalance has ended since
	silentUntil   time.Time // the classic stranger joins no rebalance before

	hidesView bool // the stranger has a topic that the daemons may not describe; the members here read t

	stranger stranger
	reads    map[string]int32 // the stranger's first partition of each topic; it has all later ones
}

// advance ends a session that is over, and gives the stranger the partitions that are free.
func (k *modelGroup) advance(now time.Time) {
	if k.awaiting {
		k.expires = now.Add(k.session)
	}
	if k.member != "" && !now.Before(k.expires) {
		k.remove()
	}
	if k.awaiting && !now.Before(k.silentUntil) {
		k.generation++
		k.downgraded = false
		k.rebalancing, k.awaiting, k.syncing = false, false, true
	}
	for topic, n := range k.sizes {
		first, has := k.reads[topic]
		switch {
		case k.strangerLeads && !k.downgraded:
			k.reads[topic] = 0
		case k.stranger == newerStranger && k.owned[topic] < n && (!has || k.owned[topic] < first):
			k.reads[topic] = k.owned[topic]
		}
	}
}

func (k *modelGroup) remove() {
	k.member, k.owned, k.subscribed = "", nil, nil
	k.rebalancing, k.awaiting, k.syncing = false, false, false
	k.strangerLeads = k.stranger == classicStranger
}

// beginRebalance is what any change among the classic members does.
func (k *modelGroup) beginRebalance() { k.rebalancing, k.syncing = k.member != "", false }

// exclusive reports whether only the instance can read a partition.
func (k *modelGroup) exclusive(p registry.TopicPartition) bool {
	first, has := k.reads[p.Topic]
	return p.Number < k.owned[p.Topic] && (!has || p.Number < first)
}

func (k *modelGroup) strangerJoins(s stranger) {
	if k.stranger != noStranger || s == foreignStranger && k.member != "" || s == newerStranger && (k.awaiting || k.syncing) {
		return
	}
	k.stranger, k.reads = s, map[string]int32{}
	k.strangerLeads = s != newerStranger && k.member == ""
	k.beginRebalance()
}

// strangerLeaves makes the group classic again. The instance keeps only its share of the last target.
func (k *modelGroup) strangerLeaves() {
	if k.stranger == newerStranger && k.member != "" {
		k.generation++
		for topic, n := range k.owned {
			k.owned[topic] = (n + 1) / 2
		}
	}
	if k.stranger == classicStranger {
		k.beginRebalance()
	}
	k.stranger, k.reads = noStranger, nil
	k.strangerLeads, k.silentUntil = false, time.Time{}
}

// perform answers an action.
func (k *modelGroup) perform(a action, now time.Time) (res result) {
	switch a.step {
	case look:
		res.view = view{own: k.member, topics: k.subscribed}
		if k.stranger == newerStranger {
			res.view.lowest = maps.Clone(k.reads)
		} else if k.rebalancing || k.syncing {
			res.view.topics = nil
		}
		if k.stranger != noStranger {
			res.view.others = []client.KafkaMember{{ID: "stranger"}}
		}
		if k.hidesView {
			res.view.hidden, res.view.lowest, res.view.topics = true, map[string]int32{}, []string{"t"}
			if k.member != "" && a.member != k.member {
				res.view.own = unknownMember
			}
		}
	case join, rejoin:
		return k.join(a, now)
	case read:
		for p, offset := range k.offsets {
			res.offsets = append(res.offsets, Offset{TopicPartition: p, Offset: offset})
		}
	case heartbeat:
		if res.err = k.identify(a, now); res.err == nil && k.rebalancing {
			res.err = kerr.RebalanceInProgress
		}
	case commit:
		if a.member != "" || k.member != "" || k.stranger != noStranger {
			res.err = k.identify(a, now)
		}
		if res.err == nil && k.syncing {
			res.err = kerr.RebalanceInProgress
		}
		for _, o := range a.offsets {
			if res.err == nil {
				k.offsets[o.TopicPartition] = o.Offset
			}
		}
	case leave:
		a.generation = k.generation
		if res.err = k.identify(a, now); res.err == nil {
			k.remove()
		}
	case evict:
		if k.stranger == classicStranger {
			k.strangerLeaves()
			k.strangerJoins(classicStranger)
		}
	case deleteOffsets:
		res.errs = map[registry.TopicPartition]error{}
		for _, o := range a.offsets {
			if k.stranger != noStranger || slices.Contains(k.subscribed, o.Topic) {
				res.errs[o.TopicPartition] = kerr.GroupSubscribedToTopic
			} else {
				delete(k.offsets, o.TopicPartition)
			}
		}
	case deleteGroup:
		if k.member != "" || k.stranger != noStranger {
			return result{err: kerr.NonEmptyGroup}
		}
		clear(k.offsets)
	}
	return res
}

func (k *modelGroup) identify(a action, now time.Time) error {
	switch {
	case k.member == "" || a.member == "":
		return kerr.UnknownMemberID
	case a.member != k.member:
		return kerr.FencedInstanceID
	case a.generation != k.generation:
		return kerr.IllegalGeneration
	}
	k.expires = now.Add(k.session)
	return nil
}

func (k *modelGroup) join(a action, now time.Time) result {
	a.generation = k.generation
	if k.stranger == foreignStranger {
		return result{err: kerr.InconsistentGroupProtocol}
	}
	if err := k.identify(a, now); a.member != "" && err != nil {
		return result{err: err}
	}
	replaces := a.member == "" && k.member != "" && !k.rebalancing && !k.syncing
	k.offered = a.assignors
	if a.member == "" {
		k.joins++
		k.member = fmt.Sprint("member-", k.joins)
	}
	k.expires = now.Add(k.session)
	res := result{member: k.member, generation: k.generation, session: k.session, assignment: topicSizes{}}
	switch {
	case k.stranger == newerStranger: // the instance keeps only what it claims
		k.subscribed, k.rebalancing = slices.Sorted(maps.Keys(a.topics)), true
		for topic, n := range k.owned {
			k.owned[topic] = min(n, a.topics[topic])
		}
	case replaces:
		res.leader, res.outvoted = !k.strangerLeads, k.strangerLeads
		maps.Copy(res.assignment, k.owned)
	case k.syncing && a.member != "": // it has missed the response
		return k.sync(a, res)
	default:
		k.beginRebalance()
		k.awaiting = true
		k.advance(now)
		return k.resume(a, res)
	}
	return res
}

// errBlocked means that Kafka does not answer a join yet. Call resume with the result.
var errBlocked = errors.New("the join waits for the other members")

func (k *modelGroup) resume(a action, res result) result {
	res.err = nil
	switch {
	case k.member != res.member:
		return result{err: kerr.FencedInstanceID}
	case k.generation == res.generation:
		res.err = errBlocked
		return res
	}
	res.generation++
	switch {
	case k.generation != res.generation || k.stranger == newerStranger:
		res.err = kerr.IllegalGeneration
	case k.rebalancing:
		res.err = kerr.RebalanceInProgress
	default:
		return k.sync(a, res)
	}
	return res
}

func (k *modelGroup) sync(a action, res result) result {
	res.leader = !k.strangerLeads
	res.outvoted = k.strangerLeads || a.step == join && len(k.reads) > 0
	if k.strangerLeads {
		k.syncing = false
	} else if !res.outvoted && k.syncing {
		k.subscribed, k.owned, k.syncing = slices.Sorted(maps.Keys(a.topics)), maps.Clone(a.topics), false
	}
	res.assignment = maps.Clone(k.owned)
	return res
}
