package rebalance_test

import (
	"maps"
	"testing"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// Members act on what a row claims. A wrong claim would let them compute from different topics, or
// join a group that cannot be divided.
func TestRowsOfStrategiesAreTrue(t *testing.T) {
	for _, name := range []string{rebalance.StrategyRange, rebalance.StrategyRangeNumeric, rebalance.StrategyRoundRobin, rebalance.StrategySticky} {
		if !rebalance.Known(name) {
			t.Errorf("strategy %s has no row", name)
		}
	}
	both := map[string]int32{"t": 1, "u": 1}
	for _, name := range rebalance.Strategies() {
		t.Run(name, func(t *testing.T) {
			divide := func(topology rebalance.Topology, subscriptionOfB map[string]int32) (*rebalance.Assignment, error) {
				return rebalance.Assign(rebalance.Snapshot{Topology: topology, Members: []rebalance.MemberInfo{
					{ID: "a", Subscription: both, Strategies: []string{name}},
					{ID: "b", Subscription: subscriptionOfB, Strategies: []string{name}},
				}})
			}
			ownersInU := func(t0, u []registry.Partition) map[int32]string {
				a, err := divide(rebalance.Topology{"t": t0, "u": u}, both)
				if err != nil || a.Strategy != name {
					t.Fatalf("got the assignment %+v and the error %v", a, err)
				}
				owners := map[int32]string{}
				for _, p := range u {
					owners[p.Number], _ = a.Owner(p)
				}
				return owners
			}
			plain := ownersInU(nil, numbers("u", 3))
			otherHomes := numbers("u", 3)
			otherHomes[0].Home = 2

			found := rebalance.StrategyRow{Name: name, Rule: rebalance.StrategyOf(name).Rule}
			for size := range 8 {
				found.SpansTopics = found.SpansTopics || !maps.Equal(plain, ownersInU(numbers("t", size), numbers("u", 3)))
			}
			found.ByHome = found.Rule == rebalance.RuleSlices && !maps.Equal(plain, ownersInU(nil, otherHomes))
			_, err := divide(rebalance.Topology{"t": numbers("t", 3), "u": numbers("u", 3)}, map[string]int32{"t": 2})
			found.MayRefuse = err != nil
			if row := rebalance.StrategyOf(name); row != found {
				t.Errorf("the row is %+v, but the assignments show %+v", row, found)
			}
		})
	}
}
