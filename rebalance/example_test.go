package rebalance_test

import (
	"fmt"
	"log"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// Two members divide a topic of four partitions. Member b has two streams.
func Example() {
	var orders []registry.Partition
	for n := range int32(4) {
		orders = append(orders, registry.Partition{Topic: "orders", Home: 1, Number: n})
	}
	strategies := []string{rebalance.StrategyRange}
	assignment, err := rebalance.Assign(rebalance.Snapshot{
		Topology: rebalance.Topology{"orders": orders},
		Members: []rebalance.MemberInfo{
			{ID: "a", Subscription: map[string]int32{"orders": 1}, Strategies: strategies},
			{ID: "b", Subscription: map[string]int32{"orders": 2}, Strategies: strategies},
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	for p, thread := range assignment.All() {
		fmt.Println(p.Topic, p.Number, thread)
	}
	// Output:
	// orders 0 a-0
	// orders 1 a-0
	// orders 2 b-0
	// orders 3 b-1
}
