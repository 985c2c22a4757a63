package assignor

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/testkit/soak"
)

func sharedTopics(sizes ...int) (partitions map[string][]Partition, all map[string]int32) {
	partitions, all = map[string][]Partition{}, map[string]int32{}
	for i, size := range sizes {
		name := fmt.Sprint(i)
		all[name] = 1
		for n := range size {
			partitions[name] = append(partitions[name], Partition{uuid.UUID{byte(i)}, int32(n)})
		}
	}
	return partitions, all
}

// reshare gives the members their next targets, and checks what holds for any subscriptions. It
// returns the number of members of each partition, and how many partitions were taken from members.
func reshare(t *testing.T, members []Member, partitions map[string][]Partition) (sharers map[Partition]int, taken int) {
	t.Helper()
	sharers, subscribers := map[Partition]int{}, map[string]int{}
	for i, target := range Share(members, partitions) {
		mb, readable := &members[i], 0
		for name := range mb.Topics {
			subscribers[name]++
			readable += len(partitions[name])
		}
		for n, p := range target {
			sharers[p]++
			if name := fmt.Sprint(p.Topic[0]); mb.Topics[name] == 0 || int(p.Number) >= len(partitions[name]) || n > 0 && Compare(target[n-1], p) >= 0 {
				t.Fatalf("a subscriber of %v gets %v", mb.Topics, target)
			}
		}
		if readable > 0 && len(target) == 0 {
			t.Fatalf("member %d of %d gets none of %d partitions", i, len(members), readable)
		}
		for _, p := range mb.Target {
			if _, kept := slices.BinarySearchFunc(target, p, Compare); !kept {
				taken++
			}
		}
		mb.Target = target
	}
	for name, list := range partitions {
		for _, p := range list {
			if sharers[p] < min(subscribers[name], 2) {
				t.Fatalf("%v has %d of %d subscribers", p, sharers[p], subscribers[name])
			}
		}
	}
	for i, again := range Share(members, partitions) {
		if !slices.Equal(again, members[i].Target) {
			t.Fatalf("a second run moves member %d from %v to %v", i, members[i].Target, again)
		}
	}
	return sharers, taken
}

func TestShareIsBalancedAndSticky(t *testing.T) {
	r := rand.New(rand.NewPCG(soak.Seed(t), 0))
	for range soak.Rounds(40, 4000) {
		partitions, all := sharedTopics(1+r.IntN(12), r.IntN(3)*r.IntN(12))
		var members []Member
		for range 60 {
			joins := len(members) < 2 || r.IntN(3) > 0
			if joins {
				members = append(members, Member{ID: fmt.Sprint(r.Int()), Topics: all})
			} else {
				i := r.IntN(len(members))
				members = slices.Delete(members, i, i+1)
			}
			sharers, taken := reshare(t, members, partitions)
			m, p := len(members), len(sharers)
			each := min(m, max(2, (m+p-1)/p))
			for partition, n := range sharers {
				if n != each {
					t.Fatalf("%d members, %d partitions: %v has %d members", m, p, partition, n)
				}
			}
			for _, mb := range members {
				if n := len(mb.Target); n < each*p/m || n > (each*p+m-1)/m {
					t.Fatalf("%d members, %d partitions: a member has %d", m, p, n)
				}
			}
			if got := len(members[m-1].Target); joins && m <= 2*p && taken > got {
				t.Fatalf("%d members, %d partitions: the newcomer gets %d, and the others lose %d", m, p, got, taken)
			}
		}
	}
}

func TestShareWithDifferentSubscriptions(t *testing.T) {
	r := rand.New(rand.NewPCG(soak.Seed(t), 0))
	members := make([]Member, 9)
	for range soak.Rounds(1000, 100_000) {
		partitions, _ := sharedTopics(r.IntN(9), r.IntN(3), r.IntN(3), r.IntN(20))
		members[r.IntN(len(members))].Topics = map[string]int32{fmt.Sprint(r.IntN(5)): 1, fmt.Sprint(r.IntN(5)): 1}
		reshare(t, members[:r.IntN(len(members)+1)], partitions)
	}
}

func TestNewcomersMostlyKeepTheirHashedPartition(t *testing.T) {
	partitions, all := sharedTopics(4)
	members, kept := make([]Member, 400), 0
	for i := range members {
		members[i] = Member{ID: fmt.Sprint("member-", i), Topics: all}
	}
	for i, target := range Share(members, partitions) {
		if slices.Equal(target, Hashed(members[i], func(name string) []Partition { return partitions[name] })) {
			kept++
		}
	}
	if kept < 360 {
		t.Errorf("%d of %d members keep it", kept, len(members))
	}
}

func BenchmarkShareAfterAJoin(b *testing.B) {
	for _, size := range [][2]int{{1000, 16}, {3, 20_000}, {20_000, 1}, {20_000, 20_000}} {
		b.Run(fmt.Sprintf("members=%d/partitions=%d", size[0], size[1]), func(b *testing.B) {
			partitions, all := sharedTopics(size[1])
			members := slices.Repeat([]Member{{Topics: all}}, size[0])
			for i, target := range Share(members[1:], partitions) {
				members[1+i].Target = target
			}
			for b.Loop() {
				Share(members, partitions)
			}
		})
	}
}
