package assignor_test

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/kafka/assignor"
)

// group is the input of Assign, in the order that Assign asks for.
type group struct {
	rand    *rand.Rand
	members []assignor.Member
	topics  []assignor.Topic
}

func (g *group) uuid() (id uuid.UUID) {
	binary.BigEndian.PutUint64(id[:], g.rand.Uint64())
	binary.BigEndian.PutUint64(id[8:], g.rand.Uint64())
	return id
}

// create adds a topic with a new id.
func (g *group) create(name string, partitions int) {
	g.topics = append(g.topics, assignor.Topic{Name: name, ID: g.uuid(), Partitions: int32(partitions)})
	slices.SortFunc(g.topics, func(a, b assignor.Topic) int { return bytes.Compare(a.ID[:], b.ID[:]) })
}

// join adds a member with an id like those of the Java client.
func (g *group) join(topics map[string]int32, instance *string) {
	id := g.uuid()
	g.insert(assignor.Member{ID: base64.RawURLEncoding.EncodeToString(id[:]), Instance: instance, Topics: topics})
}

func (g *group) insert(m assignor.Member) {
	at, found := slices.BinarySearchFunc(g.members, m.ID, func(m assignor.Member, id string) int { return strings.Compare(m.ID, id) })
	if !found {
		g.members = slices.Insert(g.members, at, m)
	}
}

// adopt makes the new targets the previous ones.
func (g *group) adopt(r assignor.Result) {
	for i, target := range r.Targets {
		g.members[i].Target = target
	}
}

// scatter deals all partitions out evenly and at random, like a long history of changes.
func (g *group) scatter() {
	all, order := g.partitions(), g.rand.Perm(len(g.members))
	for i := range g.members {
		g.members[i].Target = nil
	}
	for n, p := range g.rand.Perm(len(all)) {
		m := &g.members[order[n%len(order)]]
		m.Target = append(m.Target, all[p].Partition)
	}
	for _, m := range g.members {
		slices.SortFunc(m.Target, assignor.Compare)
	}
}

func (g *group) clone() *group {
	c := &group{rand: g.rand, members: slices.Clone(g.members), topics: slices.Clone(g.topics)}
	for i := range c.members {
		c.members[i].Target = slices.Clone(c.members[i].Target)
	}
	return c
}

// limits bound a random group.
type limits struct {
	members, topics, partitions int  // partitions of one topic
	alike                       bool // all members subscribe to all topics
}

// change makes one random change to the members, the topics or the previous targets.
func (g *group) change(l limits) {
	name := fmt.Sprint("topic-", g.rand.IntN(l.topics))
	t := slices.IndexFunc(g.topics, func(t assignor.Topic) bool { return t.Name == name })
	m := g.rand.IntN(max(1, len(g.members)))
	switch kind := g.rand.IntN(12); {
	case t < 0:
		g.create(name, 1+g.rand.IntN(l.partitions))
	case len(g.members) == 0 || kind < 4 && len(g.members) < l.members:
		g.joinRandom(l)
	case kind < 6:
		g.members = slices.Delete(g.members, m, m+1)
	case kind == 6:
		g.members[m].Topics = g.subscription(l)
	case kind == 7:
		g.topics[t].Partitions = min(g.topics[t].Partitions+1+g.rand.Int32N(3), int32(l.partitions))
	case kind == 8:
		g.topics = slices.Delete(g.topics, t, t+1)
	case kind == 9:
		g.topics = slices.Delete(g.topics, t, t+1)
		g.create(name, 1+g.rand.IntN(l.partitions))
	default:
		// After a compacted log is loaded, a target may overlap others. This one may also
		// name partitions that the topic lacks.
		target := slices.Clone(g.members[m].Target)
		for range 1 + g.rand.IntN(l.partitions) {
			target = append(target, assignor.Partition{Topic: g.topics[t].ID, Number: g.rand.Int32N(g.topics[t].Partitions+2) - 1})
		}
		slices.SortFunc(target, assignor.Compare)
		g.members[m].Target = slices.Compact(target)
	}
}

// awkward are ids that are prefixes of each other, or whose order differs between UTF-8 and UTF-16.
var awkward = []string{"m", "m-", "m-0", "m-1", "m-10", "m+", "\uffff", "\U00010000"}

func (g *group) joinRandom(l limits) {
	var instance *string
	if g.rand.IntN(3) == 0 {
		instance = new(g.uuid().String())
	}
	if g.rand.IntN(3) == 0 {
		g.insert(assignor.Member{ID: awkward[g.rand.IntN(len(awkward))], Instance: instance, Topics: g.subscription(l)})
	} else {
		g.join(g.subscription(l), instance)
	}
}

// subscription returns the map of another member, or a new one. It may name absent topics.
func (g *group) subscription(l limits) map[string]int32 {
	if len(g.members) > 0 && g.rand.IntN(3) == 0 {
		return g.members[g.rand.IntN(len(g.members))].Topics
	}
	topics := map[string]int32{}
	for t := range l.topics {
		if l.alike || g.rand.IntN(3) > 0 {
			topics[fmt.Sprint("topic-", t)] = 1
		}
	}
	return topics
}

// partition is an existing partition with the indexes of its topic's subscribers.
type partition struct {
	assignor.Partition
	subscribers []int32
}

func (g *group) subscribers(topic string) (list []int32) {
	for i, m := range g.members {
		if m.Topics[topic] > 0 {
			list = append(list, int32(i))
		}
	}
	return list
}

// partitions lists all partitions in order.
func (g *group) partitions() (all []partition) {
	for _, t := range g.topics {
		subscribers := g.subscribers(t.Name)
		for n := range t.Partitions {
			all = append(all, partition{assignor.Partition{Topic: t.ID, Number: n}, subscribers})
		}
	}
	return all
}

// owner returns the first member that has p in its target, or Nobody.
func (g *group) owner(p assignor.Partition) int32 {
	return int32(slices.IndexFunc(g.members, func(m assignor.Member) bool { return slices.Contains(m.Target, p) }))
}

func (g *group) String() string {
	var b strings.Builder
	for _, t := range g.topics {
		fmt.Fprintf(&b, "%s (%.4s): %d partitions\n", t.Name, t.ID, t.Partitions)
	}
	for i, m := range g.members {
		fmt.Fprintf(&b, "%d %q static=%t %v:", i, m.ID, m.Instance != nil, m.Topics)
		for _, p := range m.Target {
			fmt.Fprintf(&b, " %.4s/%d", p.Topic, p.Number)
		}
		b.WriteByte('\n')
	}
	return b.String()
}
