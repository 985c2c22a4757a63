package rebalance

import (
	"slices"
	"strings"
)

// Strategies that a group can agree on.
const (
	// StrategyRange is the algorithm of Kafka's documentation. It sorts each topic's partitions
	// by home broker, their first replica at creation, and gives each consumer thread, in order
	// of id, one contiguous range.
	StrategyRange = "range"
	// StrategyRangeNumeric is like range, but sorts the partitions only by number, as Kafka
	// 0.8's consumers do.
	StrategyRangeNumeric = "range-numeric"
	// StrategyRoundRobin is the round robin of Kafka 0.8.2. It sorts the partitions of all
	// topics by their hashes, and deals them to the threads in turn.
	StrategyRoundRobin = "roundrobin"
	// StrategySticky balances all topics together, and moves as few partitions as possible. One
	// member stores the assignment in etcd, and all members follow it.
	StrategySticky = "sticky"
)

// Known reports whether name is one of the Strategy constants.
func Known(name string) bool { return strategyOf(name) != strategyRow{} }

// followsTarget reports whether the members agree on a strategy whose assignment is stored.
func followsTarget(members []MemberInfo) bool {
	return strategyOf(Agree(members)).Rule == ruleTarget
}

// Agree returns the group's assignment strategy. It goes through the preferences of the member
// with the lowest id, and picks the first strategy that every member lists. If there is none,
// it returns range-numeric, which all members support. Members that see the same registrations
// therefore always agree.
func Agree(members []MemberInfo) string {
	if len(members) == 0 {
		return StrategyRangeNumeric
	}
	lowest := slices.MinFunc(members, func(a, b MemberInfo) int { return strings.Compare(a.ID, b.ID) })
	var tried []string // a list may repeat a strategy any number of times
	for _, s := range lowest.Strategies {
		if !Known(s) || slices.Contains(tried, s) {
			continue
		}
		if !slices.ContainsFunc(members, func(m MemberInfo) bool { return !slices.Contains(m.Strategies, s) }) {
			return s
		}
		tried = append(tried, s)
	}
	return StrategyRangeNumeric
}
