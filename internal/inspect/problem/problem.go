// Package problem is the table of all that can be wrong with a cluster or a group. The daemons'
// observer, the doctor, the command line and docs/problems.md read their lists from it.
//
// To add a problem of groups:
//
//  1. Give it a row in groups.go, and a constant of groups.TroubleKind.
//  2. Write the function that finds it in a group's facts, and name it in detectors, in
//     internal/inspect/groups/troubles.go.
//  3. Run make docs.
//
// Status, describe, the doctor, the page, the metrics and the shipped alert then report it.
package problem

import (
	"slices"
	"time"
)

// The values of Row.Severity.
const (
	Error   = "error"
	Warning = "warning"
	Notice  = "notice"
)

// The words in Row.See that stand for the subject of a problem.
const (
	GroupArgument  = "GROUP"
	BrokerArgument = "BROKER"
)

// A Row describes one problem. People read its Name. Kind and Code are released in JSON and metrics.
type Row struct {
	// Kind is its groups.TroubleKind. It is empty if only the doctor looks for the problem.
	Kind string
	// Code is its doctor.Code.
	Code string
	// Severity is that of the doctor's finding. It is not Notice if the row has a Kind.
	Severity string
	// Delay is how long the observer must see the condition before it is a problem. Every rebalance
	// and every restart of a daemon shows some conditions for a moment.
	Delay time.Duration
	// Means says what the problem means, and Do what to do about it.
	Means, Do string
	// See is the command that tells most, without "muster". It is empty if no command would work.
	See string
	// Explains has the kinds that the problem causes. A group does not report them beside it.
	Explains []string
	// ToldBy has the kinds beside Kind that say what the doctor's finding says, or name its cause.
	ToldBy []string

	// OfProgress marks a problem that presumes that the group is read at Muster, and not in the old ZooKeeper.
	OfProgress bool
	// OfLag marks a problem that is over as soon as a look finds no lag.
	OfLag bool
	// WhileActive marks a problem that ends when the group has been abandoned for a day.
	WhileActive bool
	// Described marks a problem that other lines of muster groups describe already tell.
	Described bool
	// Examined marks a problem for which the doctor has a check of its own, whose verdict is fresher
	// than a daemon's. The doctor repeats the other problems as a daemon tells them.
	Examined bool
	// Routine marks a notice that asks for nothing. Only the doctor lists it, and not the status.
	Routine bool
	// Mild marks a notice that is one case of the problem in ToldBy. Any other notice only has that problem as a possible cause.
	Mild bool
	// OnlyTools marks a problem that no daemon can have, and that therefore has no metric.
	OnlyTools bool
}

// Name returns the name that the status, the doctor and the page print, and under which the manual lists the problem. A
// finding that is one case of a problem which daemons observe has that problem's name.
func (r Row) Name() string {
	isCase := r.Severity != Notice || r.Mild
	if r.Kind == "" && len(r.ToldBy) == 1 && isCase {
		return NameOf(r.ToldBy[0])
	}
	return r.Code
}

// NameOf returns the Name for a kind of trouble, or the kind itself if only a newer daemon knows it.
func NameOf[K ~string](kind K) string {
	if row, known := OfKind(kind); known {
		return row.Code
	}
	return string(kind)
}

// IsToldBy reports whether a trouble of that kind says what the row's finding says, or names its cause.
func (r Row) IsToldBy(kind string) bool {
	isOwn := kind != "" && kind == r.Kind
	return isOwn || slices.Contains(r.ToldBy, kind)
}

var all = slices.Concat(ofCluster, ofGroups, ofDoctor)

// All returns all rows.
func All() []Row { return slices.Clone(all) }

// OfCluster returns the rows of the problems that daemons observe in the cluster, the gravest first.
func OfCluster() []Row {
	return slices.DeleteFunc(slices.Clone(ofCluster), func(r Row) bool { return r.Kind == "" || r.OnlyTools })
}

// OfGroups returns the rows of the problems that daemons observe in groups, the gravest first.
func OfGroups() []Row { return slices.Clone(ofGroups) }

// OfKind returns the row of a kind of trouble. A newer daemon may report kinds that are not known.
func OfKind[K ~string](kind K) (_ Row, known bool) {
	return first(func(r *Row) bool { return kind != "" && r.Kind == string(kind) })
}

// OfCode returns the row of a finding's code.
func OfCode[C ~string](code C) (_ Row, known bool) {
	return first(func(r *Row) bool { return r.Code == string(code) })
}

func first(match func(*Row) bool) (Row, bool) {
	for i := range all {
		if match(&all[i]) {
			return all[i], true
		}
	}
	return Row{}, false
}
