// Package layout has one row for each kind of key below /consumers/<group>. The row says what the key's path
// looks like, who writes it, and what a restore or the deletion of a topic does with it.
//
// A new kind of key needs a row here, a registry.Kind, and a method of registry.GroupPaths. A key without a
// row is unknown: no profile may write it, and the doctor reports it.
package layout

import (
	"slices"
	"strings"
)

// A Shape says what follows a row's Name in a key.
type Shape int

// The shapes.
const (
	Single       Shape = iota // nothing
	PerMember                 // /<member>
	PerPartition              // /<topic>/<partition>; the deletion of a topic deletes these keys
	PerEntry                  // /<any name>
)

// A Lifetime says what ends a key.
type Lifetime int

// The lifetimes.
const (
	Lasting       Lifetime = iota + 1 // only its deletion, so it has no lease
	OfMember                          // the session of the member that has written it
	OfCoordinator                     // the session of the group's coordinator
)

// SmallValue is the limit for a value that has no reason to be large.
const SmallValue = 4 << 10

// A Row describes one kind of key. The zero value is that of an unknown key.
type Row struct {
	Name     string
	Kind     int // the number of its registry.Kind, which is released
	Shape    Shape
	Lifetime Lifetime
	// ProfileLimit is the largest value that the holder of a profile may write. It leaves room for the
	// largest record of Muster's own members and tools. Zero means that only a super user writes the key.
	ProfileLimit int
	// InUse means that the key shows a group that is in use, so that the group's other keys stay.
	InUse bool
	// Early means that members write this lasting key as soon as etcd answers, so that it does not keep a
	// restore from starting. No key of a member's session blocks a restore either.
	Early bool
}

// Rows returns all rows. The deletion of a topic follows their order, in which the offsets come last.
func Rows() []Row { return slices.Clone(rows[:]) }

var rows = [...]Row{
	{Name: "ids", Kind: 11, Shape: PerMember, Lifetime: OfMember, ProfileLimit: 512 << 10, InUse: true},
	{Name: "owners", Kind: 12, Shape: PerPartition, Lifetime: OfMember, ProfileLimit: 8 << 10, InUse: true},
	{Name: "resets", Kind: 18, Shape: PerPartition, Lifetime: Lasting, ProfileLimit: SmallValue, InUse: true},
	{Name: "superseded", Kind: 22, Shape: PerPartition, Lifetime: Lasting, ProfileLimit: SmallValue},
	// Whoever may reset an offset may clear its mark, and bring the mark back by an undo.
	{Name: "lost_logs", Kind: 27, Shape: PerPartition, Lifetime: Lasting, ProfileLimit: SmallValue},
	{Name: "epochs", Kind: 28, Shape: PerPartition, Lifetime: Lasting, ProfileLimit: 128},
	{Name: "offsets", Kind: 13, Shape: PerPartition, Lifetime: Lasting, ProfileLimit: 32, InUse: true},

	{Name: "history", Kind: 15, Shape: PerEntry, Lifetime: Lasting, ProfileLimit: 128 << 10, Early: true},
	{Name: "storage", Kind: 17, Shape: PerMember, Lifetime: OfMember, ProfileLimit: SmallValue, InUse: true},
	{Name: "joining", Kind: 24, Shape: PerMember, Lifetime: OfMember, ProfileLimit: SmallValue},
	{Name: "failing", Kind: 25, Shape: PerMember, Lifetime: OfMember, ProfileLimit: 16 << 10},

	{Name: "target", Kind: 14, Lifetime: Lasting, ProfileLimit: 1 << 20, Early: true},
	{Name: "target/paused", Kind: 26, Lifetime: Lasting},
	{Name: "migration", Kind: 16, Lifetime: Lasting},
	// A group has one record of its last reset, with all its offsets. So the limit is that of a transaction.
	{Name: "last_reset", Kind: 19, Lifetime: Lasting, ProfileLimit: 3 << 19},
	{Name: "since", Kind: 20, Lifetime: Lasting, ProfileLimit: SmallValue, Early: true},
	{Name: "protocol", Kind: 21, Lifetime: Lasting},
	{Name: "mixed", Kind: 23, Lifetime: OfCoordinator},
}

// OfKind returns the row of a registry.Kind, or a zero Row for a key that belongs to no group.
func OfKind[K ~int](kind K) Row { return first(func(r *Row) bool { return r.Kind == int(kind) }) }

// OfName returns the row of that name, or a zero Row.
func OfName(name string) Row { return first(func(r *Row) bool { return r.Name == name }) }

// OfPath returns the row of a key, given the elements of its path below the group, or a zero Row.
func OfPath(elements []string) Row { return first(func(r *Row) bool { return r.matches(elements) }) }

func first(match func(*Row) bool) Row {
	for i := range rows {
		if match(&rows[i]) {
			return rows[i]
		}
	}
	return Row{}
}

func (r *Row) matches(elements []string) bool {
	switch r.Shape {
	case PerMember, PerEntry:
		return len(elements) == 2 && elements[0] == r.Name
	case PerPartition:
		return len(elements) == 3 && elements[0] == r.Name
	}
	return strings.HasPrefix(r.Name, elements[0]) && strings.Join(elements, "/") == r.Name
}
