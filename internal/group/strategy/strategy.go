// Package strategy has one row for each assignment strategy of a registry group. Package rebalance
// computes the assignments, and its test checks each row against them.
//
// A new strategy needs a row here, and a constant in package rebalance. A new [Rule] also needs its case in
// rebalance.Assign, which refuses a rule that it does not know.
package strategy

import (
	"slices"
	"strings"
)

// A Rule is an algorithm that divides partitions. The zero value is none.
type Rule int

// The rules.
const (
	// Slices sorts each topic's partitions, and gives each thread the slice at its position.
	Slices Rule = iota + 1
	// Turns deals the partitions of all topics to the threads in turn.
	Turns
	// Target follows an assignment that one member has stored, and that depends on the one before it.
	Target
)

// A Row describes one strategy.
type Row struct {
	Name string
	Rule Rule
	// ByHome means that Slices sorts the partitions by their home broker first, and not only by number.
	ByHome bool
	// SpansTopics means that a topic's owners depend on the other topics of the group. Each member must
	// then watch the topics of all members.
	SpansTopics bool
	// MayRefuse means that some groups cannot be divided. A member checks that before it registers.
	MayRefuse bool
}

// rows has the default of Muster's members first.
var rows = [...]Row{
	{Name: "range", Rule: Slices, ByHome: true},
	{Name: "range-numeric", Rule: Slices},
	{Name: "roundrobin", Rule: Turns, SpansTopics: true, MayRefuse: true},
	{Name: "sticky", Rule: Target, SpansTopics: true},
}

// Of returns the row of a strategy, or a zero Row if there is none of that name.
func Of(name string) Row {
	if i := slices.IndexFunc(rows[:], func(r Row) bool { return r.Name == name }); i >= 0 {
		return rows[i]
	}
	return Row{}
}

// Names returns the names of all strategies.
func Names() (names []string) {
	for _, r := range rows {
		names = append(names, r.Name)
	}
	return names
}

// AnySpansTopics reports whether a group may agree on a strategy with SpansTopics, given one member's list.
func AnySpansTopics(names []string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return Of(name).SpansTopics })
}

// AnyMayRefuse is like AnySpansTopics, for MayRefuse.
func AnyMayRefuse(names []string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return Of(name).MayRefuse })
}

// Choice names all strategies in a sentence.
func Choice() string {
	names := Names()
	last := len(names) - 1
	return strings.Join(names[:last], ", ") + " or " + names[last]
}
