package assignor_test

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/internal/testkit/soak"
)

var (
	tiny  = limits{members: 4, topics: 3, partitions: 3} // small enough for brute force
	large = limits{members: 20, topics: 5, partitions: 30}
)

// step is one call of Assign.
type step struct {
	name          string
	before, after *group
	assignor.Result
}

// walk changes seeded random groups and checks each assignment that follows. The other
// assignor makes some of the previous targets, as when the members' preference changes.
func walk(t *testing.T, name string, l limits, check func(step) error) {
	t.Helper()
	for seed := range soak.Size[uint64](1, 15, 60) {
		g := &group{rand: rand.New(rand.NewPCG(seed, 0))}
		l.alike = seed%3 == 0
		for n := range 30 {
			for range 1 + g.rand.IntN(4) {
				g.change(l)
			}
			s := step{name: name, before: g.clone()}
			s.Result = assignor.Assign(name, g.members, g.topics)
			if !reflect.DeepEqual(g.clone(), s.before) {
				t.Fatalf("%s, seed %d, step %d: Assign changed its input\n%v", name, seed, n, s.before)
			}
			s.after = g.clone()
			s.after.adopt(s.Result)
			if err := check(s); err != nil {
				t.Fatalf("%s, seed %d, step %d: %v\nbefore:\n%vafter:\n%v", name, seed, n, err, s.before, s.after)
			}
			if g.rand.IntN(5) == 0 {
				g.adopt(assignor.Assign(other[name], g.members, g.topics))
			} else {
				g.adopt(s.Result)
			}
		}
	}
}

var other = map[string]string{assignor.Uniform: assignor.Range, assignor.Range: assignor.Uniform}

func walkBoth(t *testing.T, check func(step) error) {
	t.Helper()
	for name := range other {
		walk(t, name, tiny, check)
		walk(t, name, large, check)
	}
}

func TestEachSubscribedPartitionGoesToOneSubscriber(t *testing.T) {
	walkBoth(t, func(s step) error {
		extra := 0
		for i, m := range s.after.members {
			if !slices.IsSortedFunc(m.Target, assignor.Compare) {
				return fmt.Errorf("the target of member %d is not sorted", i)
			}
			extra += len(m.Target)
		}
		for _, p := range s.after.partitions() {
			if len(p.subscribers) == 0 {
				continue
			}
			if owner := s.after.owner(p.Partition); !slices.Contains(p.subscribers, owner) {
				return fmt.Errorf("%v went to %d", p, owner)
			}
			extra--
		}
		if extra != 0 {
			return fmt.Errorf("%d assigned partitions are duplicates, absent or not subscribed", extra)
		}
		return nil
	})
}

func TestResultIsExactlyTheDifference(t *testing.T) {
	walkBoth(t, func(s step) error {
		for i, target := range s.Targets {
			if slices.Equal(target, s.before.members[i].Target) {
				return fmt.Errorf("the target of member %d is listed but unchanged", i)
			}
		}
		var want []assignor.Move
		for _, p := range s.after.partitions() {
			if from, to := s.before.owner(p.Partition), s.after.owner(p.Partition); from != to {
				want = append(want, assignor.Move{Partition: p.Partition, From: from, To: to})
			}
		}
		if !slices.Equal(s.Moves, want) {
			return fmt.Errorf("moves = %v, want %v", s.Moves, want)
		}
		return nil
	})
}

func TestSecondAssignmentChangesNothing(t *testing.T) {
	walkBoth(t, func(s step) error {
		if r := assignor.Assign(s.name, s.after.members, s.after.topics); len(r.Targets)+len(r.Moves) > 0 {
			return fmt.Errorf("the second result is %v", r)
		}
		return nil
	})
}

func TestSharingSubscriptionsDoesNotChangeTheResult(t *testing.T) {
	walkBoth(t, func(s step) error {
		g := s.before.clone()
		for i := range g.members {
			g.members[i].Topics = maps.Clone(g.members[i].Topics)
		}
		if r := assignor.Assign(s.name, g.members, g.topics); !reflect.DeepEqual(r, s.Result) {
			return fmt.Errorf("with a map for each member the result is %v", r)
		}
		return nil
	})
}

// A group is balanced if no chain of moves leads from a member to one with two partitions less.
func TestUniformIsBalanced(t *testing.T) {
	walk(t, assignor.Uniform, large, func(s step) error {
		members := s.after.members
		takers := make([][]int32, len(members)) // who could take a partition from each member
		for _, p := range s.after.partitions() {
			if owner := s.after.owner(p.Partition); owner != assignor.Nobody {
				takers[owner] = append(takers[owner], p.subscribers...)
			}
		}
		for from := range members {
			seen := make([]bool, len(members))
			for queue := []int32{int32(from)}; len(queue) > 0; queue = queue[1:] {
				to := queue[0]
				if len(members[to].Target) <= len(members[from].Target)-2 {
					return fmt.Errorf("member %d could pass a partition on to member %d", from, to)
				}
				if !seen[to] {
					seen[to], queue = true, append(queue, takers[to]...)
				}
			}
		}
		return nil
	})
}

func TestUniformMovesAsFewAsBruteForce(t *testing.T) {
	walk(t, assignor.Uniform, tiny, func(s step) error {
		got := cost{moves: len(s.Moves)}
		for _, m := range s.after.members {
			got.squares += len(m.Target) * len(m.Target)
		}
		if want := cheapest(s.before, s.before.partitions(), make([]int, len(s.before.members))); got != want {
			return fmt.Errorf("cost = %+v, want %+v", got, want)
		}
		return nil
	})
}

// cost ranks assignments: first by balance, as the sum of the squares of the members' sizes,
// then by moves.
type cost struct{ squares, moves int }

// cheapest tries every assignment of rest to members that have sizes partitions already.
func cheapest(g *group, rest []partition, sizes []int) (best cost) {
	if len(rest) == 0 {
		for _, n := range sizes {
			best.squares += n * n
		}
		return best
	}
	from := g.owner(rest[0].Partition)
	if len(rest[0].subscribers) == 0 {
		if best = cheapest(g, rest[1:], sizes); from != assignor.Nobody {
			best.moves++
		}
		return best
	}
	best.squares = math.MaxInt
	for _, to := range rest[0].subscribers {
		sizes[to]++
		c := cheapest(g, rest[1:], sizes)
		sizes[to]--
		if to != from {
			c.moves++
		}
		if c.squares < best.squares || c.squares == best.squares && c.moves < best.moves {
			best = c
		}
	}
	return best
}

func TestUniformMovesNothingInABalancedGroup(t *testing.T) {
	for seed := range uint64(200) {
		g := &group{rand: rand.New(rand.NewPCG(seed, 0))}
		for range 50 {
			g.change(limits{members: 20, topics: 5, partitions: 30, alike: true})
		}
		g.joinRandom(limits{topics: 5, alike: true})
		g.scatter()
		if r := assignor.Assign(assignor.Uniform, g.members, g.topics); len(r.Targets)+len(r.Moves) > 0 {
			t.Fatalf("seed %d: result = %v for\n%v", seed, r, g)
		}
	}
}

// Kafka gives each subscriber of a topic a contiguous range, and the first ones one partition more.
// Static members come first, by instance id, then the others by member id.
func TestRangeIsKafkas(t *testing.T) {
	walk(t, assignor.Range, large, func(s step) error {
		g := s.after
		rank := func(i int32) string {
			if instance := g.members[i].Instance; instance != nil {
				return "0" + *instance
			}
			return "1" + g.members[i].ID
		}
		for _, topic := range g.topics {
			subscribers := g.subscribers(topic.Name)
			slices.SortFunc(subscribers, func(a, b int32) int { return strings.Compare(rank(a), rank(b)) })
			p := assignor.Partition{Topic: topic.ID}
			for place, want := range subscribers {
				size := int(topic.Partitions) / len(subscribers)
				if place < int(topic.Partitions)%len(subscribers) {
					size++
				}
				for range size {
					if got := g.owner(p); got != want {
						return fmt.Errorf("partition %d of %s went to %d, want %d", p.Number, topic.Name, got, want)
					}
					p.Number++
				}
			}
		}
		return nil
	})
}
