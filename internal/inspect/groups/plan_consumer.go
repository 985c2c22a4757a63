package groups

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// readTopicRecords returns the topics that a coordinator assigns.
func readTopicRecords(root registry.Root, kvs []registry.KV) map[string]registry.TopicRecord {
	topics := map[string]registry.TopicRecord{}
	for _, kv := range kvs {
		if name, rec, ok, err := root.ParseTopic(kv); ok && err == nil && !rec.NoLog && rec.Gone == "" && rec.ID() != uuid.Nil {
			topics[name] = rec
		}
	}
	return topics
}

// retarget fills in the difference between a consumer-protocol group's target and the one that its
// coordinator would compute after the change.
func (plan *Plan) retarget(g groupapi.Classic, topics map[string]registry.TopicRecord, c Change) error {
	name := cmp.Or(c.Strategy, g.Assignor)
	switch {
	case g.Err != nil:
		return fmt.Errorf("its %w: %w", ErrUnknownMembers, g.Err)
	case len(g.Members) == 0:
		return ErrNoMembers
	case !assignor.Known(name):
		return fmt.Errorf("%w: a consumer-protocol group has the assignor %s or %s, not %s", ErrStrategy, assignor.Uniform, assignor.Range, name)
	}
	members, gone, err := supposedMembers(g, topics, c)
	if err != nil {
		return err
	}
	subscribed := subscribedTopics(members, topics)
	var next assignor.Result
	if len(members) > 0 {
		plan.Strategy, next = &name, assignor.Assign(name, members, subscribed)
	}
	names := map[uuid.UUID]string{}
	for _, t := range subscribed {
		names[t.ID] = t.Name
		plan.Total += int(t.Partitions)
	}
	before, after := kafkagroup.Assigned(g, nil).Targets, map[registry.TopicPartition]string{}
	plan.Members = gone
	for i, m := range members {
		target, changed := next.Targets[int32(i)]
		if !changed {
			target = m.Target
		}
		for _, p := range target {
			after[registry.TopicPartition{Topic: names[p.Topic], Number: p.Number}] = m.ID
		}
		pm := PlanMember{ID: m.ID, After: new(len(target))}
		if hasMember(g, m.ID) {
			pm.Before = new(len(m.Target))
		}
		plan.Members = append(plan.Members, pm)
	}
	slices.SortFunc(plan.Members, func(a, b PlanMember) int { return strings.Compare(a.ID, b.ID) })
	plan.compare(before, after, topics)
	return nil
}

// compare lists the partitions whose members differ.
func (plan *Plan) compare(before, after map[registry.TopicPartition]string, topics map[string]registry.TopicRecord) {
	add := func(p registry.TopicPartition) {
		if rec, exists := topics[p.Topic]; exists && before[p] != after[p] {
			plan.Moves = append(plan.Moves, Move{p.Topic, p.Number, rec.Partition(p.Topic, p.Number).Home, unlessZero(before[p]), unlessZero(after[p])})
		}
	}
	for p := range before {
		add(p)
	}
	for p := range after {
		if before[p] == "" {
			add(p)
		}
	}
	slices.SortFunc(plan.Moves, func(a, b Move) int {
		return cmp.Or(strings.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
}

func hasMember(g groupapi.Classic, id string) bool {
	_, ok := slices.BinarySearchFunc(g.Members, id, func(m groupapi.ClassicMember, id string) int { return strings.Compare(m.ID, id) })
	return ok
}

// supposedMembers returns the members after the change, sorted by id, and those that have left.
func supposedMembers(g groupapi.Classic, topics map[string]registry.TopicRecord, c Change) (members []assignor.Member, gone []PlanMember, err error) {
	var ids []rebalance.MemberInfo
	for _, m := range g.Members {
		members, ids = append(members, assignorMember(m, topics)), append(ids, rebalance.MemberInfo{ID: m.ID})
	}
	lowest := members[0]
	for _, name := range c.Without {
		i, err := find(ids, name)
		if err != nil {
			return nil, nil, err
		}
		gone = append(gone, PlanMember{ID: members[i].ID, Before: new(len(members[i].Target))})
		members, ids = slices.Delete(members, i, i+1), slices.Delete(ids, i, i+1)
	}
	for n, added := 1, 0; added < c.Add; n++ {
		if id := fmt.Sprintf("new-%d", n); !hasMember(g, id) {
			members = append(members, assignor.Member{ID: id, Topics: lowest.Topics})
			added++
		}
	}
	slices.SortFunc(members, func(a, b assignor.Member) int { return strings.Compare(a.ID, b.ID) })
	return members, gone, nil
}

func assignorMember(m groupapi.ClassicMember, topics map[string]registry.TopicRecord) assignor.Member {
	out := assignor.Member{ID: m.ID, Instance: m.InstanceID, Topics: map[string]int32{}}
	for _, topic := range m.Topics {
		out.Topics[topic] = 1
	}
	for _, p := range m.Target {
		if rec, exists := topics[p.Topic]; exists {
			out.Target = append(out.Target, assignor.Partition{Topic: rec.ID(), Number: p.Number})
		}
	}
	slices.SortFunc(out.Target, assignor.Compare)
	return out
}

// subscribedTopics returns the members' topics that exist, sorted by id.
func subscribedTopics(members []assignor.Member, topics map[string]registry.TopicRecord) (list []assignor.Topic) {
	seen := map[string]bool{}
	for _, m := range members {
		for name := range m.Topics {
			if rec, exists := topics[name]; exists && !seen[name] {
				seen[name] = true
				list = append(list, assignor.Topic{Name: name, ID: rec.ID(), Partitions: int32(len(rec.Partitions))})
			}
		}
	}
	slices.SortFunc(list, func(a, b assignor.Topic) int { return bytes.Compare(a.ID[:], b.ID[:]) })
	return list
}
