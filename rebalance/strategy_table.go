package rebalance

import "slices"

// This file has one row for each assignment strategy, which a test checks against the assignments.
//
// A new strategy needs a row here, and a constant. A new rule also needs its case in Assign, which
// refuses a rule that it does not know.

// A strategyRule is an algorithm that divides partitions. The zero value is none.
type strategyRule int

// The rules.
const (
	// ruleSlices sorts each topic's partitions, and gives each thread the slice at its position.
	ruleSlices strategyRule = iota + 1
	// ruleTurns deals the partitions of all topics to the threads in turn.
	ruleTurns
	// ruleTarget follows an assignment that one member has stored, and that depends on the one before it.
	ruleTarget
)

// A strategyRow describes one strategy.
type strategyRow struct {
	Name string
	Rule strategyRule
	// ByHome means that ruleSlices sorts the partitions by their home broker first, and not only by number.
	ByHome bool
	// SpansTopics means that a topic's owners depend on the other topics of the group. Each member must
	// then watch the topics of all members.
	SpansTopics bool
	// MayRefuse means that some groups cannot be divided. A member checks that before it registers.
	MayRefuse bool
}

// strategyRows has the default of Muster's members first.
var strategyRows = [...]strategyRow{
	{Name: StrategyRange, Rule: ruleSlices, ByHome: true},
	{Name: StrategyRangeNumeric, Rule: ruleSlices},
	{Name: StrategyRoundRobin, Rule: ruleTurns, SpansTopics: true, MayRefuse: true},
	{Name: StrategySticky, Rule: ruleTarget, SpansTopics: true},
}

// strategyOf returns the row of a strategy, or a zero row if there is none of that name.
func strategyOf(name string) strategyRow {
	if i := slices.IndexFunc(strategyRows[:], func(r strategyRow) bool { return r.Name == name }); i >= 0 {
		return strategyRows[i]
	}
	return strategyRow{}
}

// Strategies returns the names of all strategies, beginning with the default.
func Strategies() (names []string) {
	for _, r := range strategyRows {
		names = append(names, r.Name)
	}
	return names
}

// AnySpansTopics reports whether a group may agree on a strategy by which a topic's owners depend on
// the other topics, given one member's list.
func AnySpansTopics(names []string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return strategyOf(name).SpansTopics })
}

// AnyMayRefuse is like [AnySpansTopics], for a strategy that cannot divide some groups.
func AnyMayRefuse(names []string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return strategyOf(name).MayRefuse })
}
