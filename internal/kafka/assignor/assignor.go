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

	owners, sizes := make([][]rebalance.Thread, len(topics)), make([]int32, len(members))
	moved := 0
	for t, topic := range topics {
		now, was := next.Topics[topic.Name].Owners, previous[t]
		for n := range now {
			to := &now[n].Member
			if *to != Nobody {
				if order != nil {
					*to = order[*to]
				}
				sizes[*to]++
			}
			if *to != was[n].Member {
				moved++
			}
		}
		owners[t] = now
	}
	moves := listMoves(topics, previous, owners, moved, changed)
	return Result{collect(members, topics, owners, sizes, changed), moves}
}

// listMoves returns the differences between two targets, of which there are count. It marks
// their members as changed.
func listMoves(topics []Topic, previous, next [][]rebalance.Thread, count int, changed []bool) []Move {
	if count == 0 {
		return nil
	}
	moves := make([]Move, count)
	rest := moves
	for t := range topics {
		was := previous[t]
		for n, owner := range next[t] {
			from, to := was[n].Member, owner.Member
			if from == to {
				continue
			}
			m := &rest[0] // in place: copying a literal is slower
			m.Topic, m.Number, m.From, m.To, rest = topics[t].ID, int32(n), from, to, rest[1:]
			if from != Nobody {
				changed[from] = true
			}
			if to != Nobody {
				changed[to] = true
			}
		}
	}
	return moves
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
	byID := make(map[uuid.UUID]int32, len(topics))
	for t, topic := range topics {
		owners[t] = slices.Repeat([]rebalance.Thread{rebalance.Nobody}, int(topic.Partitions))
		byID[topic.ID] = int32(t)
	}
	// Asking byID for every partition would be the slowest step of Assign. Topic ids are
	// random, so their last bits usually tell them apart.
	var recent [1 << 12]int32
	for i := range members {
		for j := range members[i].Target {
			p := &members[i].Target[j]
			t := &recent[int(binary.LittleEndian.Uint16(p.Topic[14:]))%len(recent)]
			found := len(topics) > 0 && topics[*t].ID == p.Topic
			if !found {
				*t, found = byID[p.Topic]
			}
			if found && uint(p.Number) < uint(len(owners[*t])) && owners[*t][p.Number].Member == Nobody {
				owners[*t][p.Number].Member = int32(i)
			} else {
				changed[i] = true
			}
		}
	}
	return owners, changed
}

func assignUniform(s rebalance.Snapshot, members []Member, topics []Topic, previous [][]rebalance.Thread) *rebalance.Assignment {
	was := &rebalance.Assignment{Members: make([]string, len(members)), Topics: make(map[string]rebalance.TopicShare, len(topics))}
	sticky := []string{rebalance.StrategySticky}
	for i := range members {
		m := &members[i]
		was.Members[i], s.Members[i] = m.ID, rebalance.MemberInfo{ID: m.ID, Subscription: m.Topics, Strategies: sticky}
	}
	for t, topic := range topics {
		was.Topics[topic.Name] = rebalance.TopicShare{Partitions: s.Topology[topic.Name], Owners: previous[t]}
	}
	s.Target = &rebalance.Target{Assignment: was}
	a, _ := rebalance.Assign(s) // sticky cannot fail
	return a
}

// assignRange names the members by their rank, because the strategy sorts by name.
func assignRange(s rebalance.Snapshot, members []Member) (_ *rebalance.Assignment, order []int32) {
	order = make([]int32, 0, len(members))
	for i := range members {
		if members[i].Instance != nil {
			order = append(order, int32(i))
		}
	}
	slices.SortFunc(order, func(a, b int32) int { return strings.Compare(*members[a].Instance, *members[b].Instance) })
	for i := range members {
		if members[i].Instance == nil {
			order = append(order, int32(i))
		}
	}

	const width = 8 // hexadecimal digits of a rank
	ranks := make([]byte, 0, len(order)*width/2)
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

// collect returns the targets that differ from the previous ones. Only changed members can have one.
func collect(members []Member, topics []Topic, owners [][]rebalance.Thread, sizes []int32, changed []bool) map[int32][]Partition {
	lists, count := make([][]Partition, len(changed)), 0
	for i, is := range changed {
		if is && sizes[i] > 0 {
			lists[i] = make([]Partition, sizes[i])
			count++
		}
	}
	filled := make([]int32, len(changed))
	for t := range topics {
		for n, owner := range owners[t] {
			if i := owner.Member; i != Nobody && changed[i] {
				p := &lists[i][filled[i]]
				p.Topic, p.Number = topics[t].ID, int32(n)
				filled[i]++
			}
		}
	}
	targets := make(map[int32][]Partition, count)
	for i, is := range changed {
		// A member may keep a partition that another had too.
		if is && !slices.Equal(lists[i], members[i].Target) {
			targets[int32(i)] = lists[i]
		}
	}
	return targets
}
