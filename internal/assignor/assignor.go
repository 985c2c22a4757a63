// Package assignor computes the target assignment of a consumer group (KIP-848) with the
// strategies of package rebalance. The coordinator and muster groups plan both use it.
package assignor

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// The assignors.
const (
	// Uniform is the strategy sticky: balanced over all topics, with the fewest moves.
	Uniform = "uniform"
	// Range is the strategy range-numeric, with static members first, by instance id.
	Range = "range"
)

// Known reports whether name is an assignor.
func Known(name string) bool { return name == Uniform || name == Range }

// Partition is a partition of the topic with an id.
type Partition struct {
	Topic  uuid.UUID
	Number int32
}

// Compare orders partitions by topic id and number.
func Compare(a, b Partition) int {
	if a.Topic != b.Topic {
		return bytes.Compare(a.Topic[:], b.Topic[:])
	}
	return cmp.Compare(a.Number, b.Number)
}

// Topic is a topic that a member subscribes to. Its partitions are numbered from 0.
type Topic struct {
	Name       string
	ID         uuid.UUID
	Partitions int32
}

// Member is a member of the group.
type Member struct {
	ID       string
	Instance *string // of a static member
	// Topics has the value 1 for each subscribed topic. Members with the same subscription
	// should share one map, which saves comparing them.
	Topics map[string]int32
	Target []Partition // the previous one, sorted
}

// Nobody stands for no member in a Move.
const Nobody = -1

// Move is a partition that changes its member. From and To are indexes of members, or Nobody.
type Move struct {
	Partition
	From, To int32
}

// Result is the difference between the previous target and the new one.
type Result struct {
	Targets map[int32][]Partition // the sorted targets that differ, by index of the member
	Moves   []Move                // sorted by partition
}

// Assign computes the next target. members must be sorted by id, and topics by their ids.
func Assign(name string, members []Member, topics []Topic) Result {
	s := rebalance.Snapshot{Topology: topology(topics), Members: make([]rebalance.MemberInfo, len(members))}
	previous, changed := previousOwners(members, topics)
	var next *rebalance.Assignment
	var order []int32 // from next.Members to members; nil if they agree
	if name == Range {
		next, order = assignRange(s, members)
	} else {
		next = assignUniform(s, members, topics, previous)
	}

	var r Result
	owners, sizes := make([][]rebalance.Thread, len(topics)), make([]int32, len(members))
	for t, topic := range topics {
		owners[t] = next.Topics[topic.Name].Owners
		for n := range owners[t] {
			to := &owners[t][n].Member
			if *to != Nobody && order != nil {
				*to = order[*to]
			}
			if *to != Nobody {
				sizes[*to]++
			}
			if from := previous[t][n].Member; from != *to {
				r.Moves = append(r.Moves, Move{Partition{topic.ID, int32(n)}, from, *to})
			}
		}
	}
	for _, m := range r.Moves {
		for _, i := range [...]int32{m.From, m.To} {
			if i != Nobody {
				changed[i] = true
			}
		}
	}
	r.Targets = collect(topics, owners, sizes, changed)
	return r
}

// topology lists the partitions of topics. The strategies need only their numbers, so all
// topics share one list.
func topology(topics []Topic) rebalance.Topology {
	var most int32
	for _, t := range topics {
		most = max(most, t.Partitions)
	}
	list := make([]registry.Partition, most)
	for n := range list {
		list[n].Number = int32(n)
	}
	all := make(rebalance.Topology, len(topics))
	for _, t := range topics {
		all[t.Name] = list[:t.Partitions]
	}
	return all
}

// previousOwners returns the previous target by topic and number. changed marks the members
// whose target has a partition that no longer exists, or that another member has too.
func previousOwners(members []Member, topics []Topic) (owners [][]rebalance.Thread, changed []bool) {
	owners, changed = make([][]rebalance.Thread, len(topics)), make([]bool, len(members))
	byID := make(map[uuid.UUID][]rebalance.Thread, len(topics))
	for t, topic := range topics {
		owners[t] = slices.Repeat([]rebalance.Thread{rebalance.Nobody}, int(topic.Partitions))
		byID[topic.ID] = owners[t]
	}
	var id uuid.UUID
	list := byID[id]
	for i := range members {
		for _, p := range members[i].Target {
			if p.Topic != id {
				id, list = p.Topic, byID[p.Topic]
			}
			if uint(p.Number) < uint(len(list)) && list[p.Number] == rebalance.Nobody {
				list[p.Number].Member = int32(i)
			} else {
				changed[i] = true
			}
		}
	}
	return owners, changed
}

func assignUniform(s rebalance.Snapshot, members []Member, topics []Topic, previous [][]rebalance.Thread) *rebalance.Assignment {
	was := &rebalance.Assignment{Members: make([]string, len(members)), Topics: make(map[string]rebalance.TopicShare, len(topics))}
	for i := range members {
		was.Members[i], s.Members[i] = members[i].ID, rebalance.MemberInfo{ID: members[i].ID, Subscription: members[i].Topics}
	}
	for t, topic := range topics {
		was.Topics[topic.Name] = rebalance.TopicShare{Partitions: s.Topology[topic.Name], Owners: previous[t]}
	}
	s.Target = &rebalance.Target{Assignment: was}
	return rebalance.NextTarget(s).Assignment
}

// assignRange names the members by their rank, because the strategy sorts by name.
func assignRange(s rebalance.Snapshot, members []Member) (_ *rebalance.Assignment, order []int32) {
	var dynamic []int32
	for i := range members {
		if members[i].Instance != nil {
			order = append(order, int32(i))
		} else {
			dynamic = append(dynamic, int32(i))
		}
	}
	slices.SortFunc(order, func(a, b int32) int { return strings.Compare(*members[a].Instance, *members[b].Instance) })
	order = append(order, dynamic...)

	const width = 8 // hexadecimal digits of a rank
	var ranks []byte
	for rank := range order {
		ranks = binary.BigEndian.AppendUint32(ranks, uint32(rank))
	}
	names := hex.EncodeToString(ranks)
	for rank, i := range order {
		s.Members[rank] = rebalance.MemberInfo{ID: names[rank*width:][:width], Subscription: members[i].Topics}
	}
	a, _ := rebalance.Assign(s) // members without strategies agree on range-numeric, which cannot fail
	return a, order
}

// collect returns the targets of the changed members.
func collect(topics []Topic, owners [][]rebalance.Thread, sizes []int32, changed []bool) map[int32][]Partition {
	lists := make([][]Partition, len(changed))
	for t, topic := range topics {
		for n, owner := range owners[t] {
			if i := owner.Member; i != Nobody && changed[i] {
				if lists[i] == nil {
					lists[i] = make([]Partition, 0, sizes[i])
				}
				lists[i] = append(lists[i], Partition{topic.ID, int32(n)})
			}
		}
	}
	targets := map[int32][]Partition{}
	for i, is := range changed {
		if is {
			targets[int32(i)] = lists[i]
		}
	}
	return targets
}
