package rebalance

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/rebalance/internal/javaregexp"
	"github.com/muster-io/muster/registry"
)

func TestFirstThreadsAgainstASortOfAll(t *testing.T) {
	for _, seed := range soak.Seeds(t, soak.Rounds(200, 20_000)) {
		r, s := rand.New(rand.NewPCG(seed, 0)), Snapshot{Topology: Topology{"t": nil}}
		var want, got []string
		for _, id := range []string{"a", "a-", "a-!", "a-1", "a-1-1", "a-10", "a-2", "a1", "b", "\xfe", "\xff", "\uE000", "\U00010000"} {
			if m := (MemberInfo{ID: id, Subscription: map[string]int32{"t": 1 + r.Int32N([]int32{2, 25, 130}[r.IntN(3)])}}); r.IntN(2) == 0 {
				s.Members = append(s.Members, m)
				for n := range m.Subscription["t"] {
					want = append(want, m.Thread(n))
				}
			}
		}
		slices.SortFunc(want, compareUTF16)
		l, n := newLineup(s), r.IntN(2*len(want)+1)
		for _, thread := range l.firstThreads(l.classes[0], n) {
			got = append(got, ThreadID(l.ids[thread.Member], thread.Stream))
		}
		if want = want[:min(n, len(want))]; !slices.Equal(got, want) {
			t.Fatalf("seed %d:\n got %q\nwant %q", seed, got, want)
		}
	}
}

// crowd has members that subscribe to all topics. With apart, one more gives each topic another number of streams.
func crowd(strategy string, members, topics int, streams int32, apart bool) Snapshot {
	s, alike, other := Snapshot{Topology: Topology{}}, map[string]int32{}, map[string]int32{}
	for i := range topics {
		name := fmt.Sprint("t", i)
		s.Topology[name], alike[name], other[name] = []registry.Partition{{Topic: name}}, streams, int32(i+1)
	}
	for i := range members {
		s.Members = append(s.Members, MemberInfo{ID: fmt.Sprint("m", i), Subscription: alike, Strategies: []string{strategy}})
	}
	if apart {
		s.Members[0].Subscription = other
	}
	return s
}

func TestIdleStreamsCostNothing(t *testing.T) {
	for _, strategy := range []string{StrategyRange, StrategyRoundRobin} {
		s := crowd(strategy, 20, 100, registry.MaxStreams, false)
		if n := testing.AllocsPerRun(1, func() { _, _ = Assign(s) }); n > 2000 {
			t.Errorf("%s: %.0f allocations for 100 partitions", strategy, n)
		}
	}
}

func TestLimitsOfAnAssignment(t *testing.T) {
	settled := crowd(StrategySticky, 11, 2, registry.MaxStreams, false)
	settled.Target = NextTarget(settled)
	for name, c := range map[string]struct {
		s    Snapshot
		want error
	}{
		"many members alike":     {crowd(StrategyRange, 2000, 1000, registry.MaxStreams, false), nil},
		"many members and sets":  {crowd(StrategyRange, 2000, 1000, 1, true), ErrTooCostly},
		"sticky at the limit":    {crowd(StrategySticky, 10, 2, registry.MaxStreams, false), nil},
		"sticky beyond it":       {crowd(StrategySticky, 11, 2, registry.MaxStreams, false), ErrTooCostly},
		"sticky with its target": {settled, nil},
	} {
		if _, err := AssignWithinLimits(c.s); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

func TestFilterSize(t *testing.T) {
	for text, want := range map[string]int{
		`orders\..*`: 10, `[a-z]{100}`: 100, `(ab{10}){10}`: 110, `\(\{9\}[)]{20}`: 24, `(?=a){0}`: 8, `(`: 1,
		`((a{2000000000}){2000000000}){2000000000}`: maxFilterSize + 1, strings.Repeat("a", 2*javaregexp.MaxLength): javaregexp.MaxLength,
	} {
		if got := filterSize(text); got != want {
			t.Errorf("%.50s: %d, want %d", text, got, want)
		}
	}
}

func FuzzFilterSize(f *testing.F) {
	f.Add(`(?<n>a|\x29)++(?<![(]{2})\1\Q)\E`)
	f.Fuzz(func(_ *testing.T, text string) { filterSize(text) })
}
