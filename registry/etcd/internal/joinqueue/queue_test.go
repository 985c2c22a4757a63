package joinqueue

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/soak"
)

func own(member int) string { return fmt.Sprint("g", member) }

// crowd adds members that are alone in their groups, and returns those whose turn begins.
func crowd(q *Queue[int], n int) (inTurn []int) {
	for member := range n {
		inTurn = append(inTurn, q.Add(0, own(member), member)...)
	}
	return inTurn
}

func TestTurnsFollowHowLongTheyTake(t *testing.T) {
	q, now := New[int](), time.Duration(0)
	inTurn := crowd(q, 5000)
	waves := func(n int, took time.Duration) int {
		for range n {
			now += took
			var next []int
			for _, member := range inTurn {
				next = append(next, q.Remove(now, own(member), member)...)
			}
			inTurn = next
		}
		return len(inTurn)
	}
	if n := waves(0, 0); n != firstTurns {
		t.Errorf("a crowd begins with %d turns", n)
	}
	if n := waves(20, aimedTurn/4); n != mostTurns {
		t.Errorf("%d turns while they are quick", n)
	}
	if n := waves(5, aimedTurn); n != mostTurns {
		t.Errorf("%d turns while they take as long as they should", n)
	}
	if n := waves(10, 2*aimedTurn); n != 1 {
		t.Errorf("%d turns while they are slow", n)
	}
}

func TestMembersOfAGroupEnterTogether(t *testing.T) {
	q := New[int]()
	inTurn := crowd(q, firstTurns)
	for member, name := range []string{"a", "b", "a", "c", "a"} {
		q.Add(0, name, 100+member)
	}
	var waves [][]int
	for _, member := range inTurn {
		if wave := q.Remove(aimedTurn, own(member), member); wave != nil {
			waves = append(waves, wave)
		}
	}
	if want := [][]int{{100, 102, 104}, {101}, {103}}; !slices.EqualFunc(waves, want, slices.Equal) {
		t.Errorf("the waves are %v, want %v", waves, want)
	}
}

func TestQueueHasALimit(t *testing.T) {
	q := New[int]()
	crowd(q, firstTurns+MaxWaiting)
	full := q.Full()
	q.Remove(0, own(MaxWaiting), MaxWaiting)
	if !full || q.Full() {
		t.Errorf("full at the limit: %t, and after a member has left: %t", full, q.Full())
	}
}

// Members come and go at any time, in groups of any size.
func TestNobodyWaitsBesideAnIdleDaemonAndNothingIsLeftBehind(t *testing.T) {
	first := soak.Seed(t)
	for run := range uint64(200) {
		seed := first + run
		r, q, now := rand.New(rand.NewPCG(seed, 1)), New[int](), time.Duration(0)
		groups, names, hadTurn := 1+r.IntN(50), map[int]string{}, map[int]bool{}
		var present []int
		for next := 0; next < 500 || len(present) > 0; now += time.Duration(r.Int64N(int64(100 * time.Millisecond))) {
			var admitted []int
			if adds := next < 500 && r.IntN(3) > 0; adds || len(present) == 0 {
				names[next], present = own(r.IntN(groups)), append(present, next)
				admitted = q.Add(now, names[next], next)
				next++
			} else {
				i := r.IntN(len(present))
				admitted = q.Remove(now, names[present[i]], present[i])
				present = slices.Delete(present, i, i+1)
			}
			for _, member := range admitted {
				if hadTurn[member] || !slices.Contains(present, member) {
					t.Fatalf("seed %d: member %d is admitted twice, or after it has left", seed, member)
				}
				hadTurn[member] = true
			}
			overfull, stuck := len(admitted) > 0 && len(q.inTurn) > int(q.limit), q.waiting > 0 && len(q.inTurn) == 0
			if overfull || stuck || q.waiting+len(q.inTurn) != len(present) {
				t.Fatalf("seed %d: of %d members, %d wait and %d have their turn, with a limit of %v", seed, len(present), q.waiting, len(q.inTurn), q.limit)
			}
		}
		if len(q.groups)+q.order.Len() > 0 || q.limit != firstTurns {
			t.Fatalf("seed %d: %d groups are left, and the limit is %v", seed, len(q.groups), q.limit)
		}
	}
}
