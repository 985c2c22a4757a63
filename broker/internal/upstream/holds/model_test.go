package holds

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/client"
)

// stranger is the protocol of the client that uses the group at Kafka itself.
type stranger int

const (
	noStranger stranger = iota
	classicStranger
	newerStranger
)

// modelGroup is a group as Kafka 4.4 keeps it, with the daemons' instance and at most one other client.
type modelGroup struct {
	sizes   topicSizes // of the topics
	offsets map[Partition]int64

	member      string // of the instance
	generation  int32
	subscribed  []string
	owned       topicSizes
	rebalancing bool
	expires     time.Time
	session     time.Duration // the only one that it allows
	joins       int

	stranger stranger
	reads    map[string]int32 // the stranger's first partition of each topic; it has all later ones
}

// advance ends a session that is over, and gives the stranger the partitions that are free.
func (k *modelGroup) advance(now time.Time) {
	if k.member != "" && !now.Before(k.expires) {
		k.remove()
	}
	for topic, n := range k.sizes {
		if first, has := k.reads[topic]; k.stranger != noStranger && k.owned[topic] < n && (!has || k.owned[topic] < first) {
			k.reads[topic] = k.owned[topic]
		}
	}
}

func (k *modelGroup) remove() { k.member, k.owned, k.subscribed, k.rebalancing = "", nil, nil, false }

// exclusive reports whether only the instance can read a partition.
func (k *modelGroup) exclusive(p Partition) bool {
	first, has := k.reads[p.Topic]
	return p.Number < k.owned[p.Topic] && (!has || p.Number < first)
}

func (k *modelGroup) strangerJoins(s stranger) {
	if k.stranger == noStranger && (s == newerStranger || k.member == "") {
		k.stranger, k.reads, k.rebalancing = s, map[string]int32{}, k.member != ""
	}
}

// strangerLeaves makes the group classic again. The instance keeps only its share of the last target.
func (k *modelGroup) strangerLeaves() {
	if k.stranger == newerStranger && k.member != "" {
		k.generation++
		for topic, n := range k.owned {
			k.owned[topic] = (n + 1) / 2
		}
	}
	k.stranger, k.reads = noStranger, nil
}

// perform answers an action.
func (k *modelGroup) perform(a action, now time.Time) (res result) {
	switch a.step {
	case look:
		res.view = view{own: k.member, topics: k.subscribed, lowest: maps.Clone(k.reads)}
		if k.stranger != noStranger {
			res.view.others = []client.KafkaMember{{ID: "stranger"}}
		}
	case join:
		return k.join(a, now)
	case read:
		for p, offset := range k.offsets {
			res.offsets = append(res.offsets, Offset{Partition: p, Offset: offset})
		}
	case heartbeat:
		if res.err = k.identify(a, now); res.err == nil && k.rebalancing {
			res.err = kerr.RebalanceInProgress
		}
	case commit:
		if a.member != "" || k.member != "" || k.stranger != noStranger {
			res.err = k.identify(a, now)
		}
		for _, o := range a.offsets {
			if res.err == nil {
				k.offsets[o.Partition] = o.Offset
			}
		}
	case leave:
		a.generation = k.generation
		if res.err = k.identify(a, now); res.err == nil {
			k.remove()
		}
	case deleteOffsets:
		res.errs = map[Partition]error{}
		for _, o := range a.offsets {
			if k.stranger != noStranger || slices.Contains(k.subscribed, o.Topic) {
				res.errs[o.Partition] = kerr.GroupSubscribedToTopic
			} else {
				delete(k.offsets, o.Partition)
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
	if k.stranger == classicStranger {
		return result{err: kerr.InconsistentGroupProtocol}
	}
	if err := k.identify(a, now); a.member != "" && err != nil {
		return result{err: err}
	}
	replaces := a.member == "" && k.member != "" && !k.rebalancing
	if a.member == "" {
		k.joins++
		k.member = fmt.Sprint("member-", k.joins)
	}
	k.expires = now.Add(k.session)
	res := result{member: k.member, generation: k.generation, session: k.session, leader: k.stranger == noStranger, assignment: topicSizes{}}
	switch {
	case !res.leader: // the instance keeps only what it claims
		k.subscribed, k.rebalancing = slices.Sorted(maps.Keys(a.topics)), true
		for topic, n := range k.owned {
			k.owned[topic] = min(n, a.topics[topic])
		}
	case replaces:
		maps.Copy(res.assignment, k.owned)
	default:
		k.generation++
		k.subscribed, k.owned, k.rebalancing = slices.Sorted(maps.Keys(a.topics)), maps.Clone(a.topics), false
		res.generation, res.assignment = k.generation, maps.Clone(a.topics)
	}
	return res
}
