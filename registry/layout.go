package registry

import "strings"

// This file has one row for each kind of key below /consumers/<group>. The row says what the key's path
// looks like, who writes it, and what a restore or the deletion of a topic does with it.
//
// A new kind of key needs a row here, a Kind, and a method of GroupPaths. A key without a row is
// unknown: no profile may write it, and the doctor reports it.

// A KeyShape says what follows a row's Name in a key.
type KeyShape int

// The shapes.
const (
	ShapeSingle       KeyShape = iota // nothing
	ShapePerMember                    // /<member>
	ShapePerPartition                 // /<topic>/<partition>; the deletion of a topic deletes these keys
	ShapePerEntry                     // /<any name>
)

// A KeyLifetime says what ends a key.
type KeyLifetime int

// The lifetimes.
const (
	LifetimeLasting       KeyLifetime = iota + 1 // only its deletion, so it has no lease
	LifetimeOfMember                             // the session of the member that has written it
	LifetimeOfCoordinator                        // the session of the group's coordinator
)

// SmallValue is the limit for a value that has no reason to be large.
const SmallValue = 4 << 10

// A KeyLayout describes one kind of key. The zero value is that of an unknown key.
type KeyLayout struct {
	Name     string
	Kind     Kind
	Shape    KeyShape
	Lifetime KeyLifetime
	// ProfileLimit is the largest value that the holder of a profile may write. It leaves room for the
	// largest record of Muster's own members and tools. Zero means that only a super user writes the key.
	ProfileLimit int
	// InUse means that the key shows a group that is in use, so that the group's other keys stay.
	InUse bool
	// Early means that members write this lasting key as soon as etcd answers, so that it does not keep a
	// restore from starting. No key of a member's session blocks a restore either.
	Early bool
}

// The deletion of a topic follows the order of layouts, in which the offsets come last.
var layouts = [...]KeyLayout{
	{Name: "ids", Kind: KindMember, Shape: ShapePerMember, Lifetime: LifetimeOfMember, ProfileLimit: 512 << 10, InUse: true},
	{Name: "owners", Kind: KindOwner, Shape: ShapePerPartition, Lifetime: LifetimeOfMember, ProfileLimit: 8 << 10, InUse: true},
	{Name: "resets", Kind: KindReset, Shape: ShapePerPartition, Lifetime: LifetimeLasting, ProfileLimit: SmallValue, InUse: true},
	{Name: "superseded", Kind: KindSuperseded, Shape: ShapePerPartition, Lifetime: LifetimeLasting, ProfileLimit: SmallValue},
	// Whoever may reset an offset may clear its mark, and bring the mark back by an undo.
	{Name: "lost_logs", Kind: KindLostLog, Shape: ShapePerPartition, Lifetime: LifetimeLasting, ProfileLimit: SmallValue},
	{Name: "epochs", Kind: KindEpoch, Shape: ShapePerPartition, Lifetime: LifetimeLasting, ProfileLimit: 128},
	{Name: "offsets", Kind: KindOffset, Shape: ShapePerPartition, Lifetime: LifetimeLasting, ProfileLimit: 32, InUse: true},

	{Name: "history", Kind: KindHistory, Shape: ShapePerEntry, Lifetime: LifetimeLasting, ProfileLimit: 128 << 10, Early: true},
	{Name: "storage", Kind: KindStorage, Shape: ShapePerMember, Lifetime: LifetimeOfMember, ProfileLimit: SmallValue, InUse: true},
	{Name: "joining", Kind: KindJoining, Shape: ShapePerMember, Lifetime: LifetimeOfMember, ProfileLimit: SmallValue},
	{Name: "failing", Kind: KindFailing, Shape: ShapePerMember, Lifetime: LifetimeOfMember, ProfileLimit: 16 << 10},

	{Name: "target", Kind: KindTarget, Lifetime: LifetimeLasting, ProfileLimit: 1 << 20, Early: true},
	{Name: "target/paused", Kind: KindPaused, Lifetime: LifetimeLasting},
	{Name: "migration", Kind: KindMigration, Lifetime: LifetimeLasting},
	// A group has one record of its last reset, with all its offsets. So the limit is that of a transaction.
	{Name: "last_reset", Kind: KindLastReset, Lifetime: LifetimeLasting, ProfileLimit: 3 << 19},
	{Name: "since", Kind: KindSince, Lifetime: LifetimeLasting, ProfileLimit: SmallValue, Early: true},
	{Name: "protocol", Kind: KindProtocol, Lifetime: LifetimeLasting},
	{Name: "mixed", Kind: KindMixed, Lifetime: LifetimeOfCoordinator},
}

// Layout returns the row of a kind, or a zero KeyLayout for a key that belongs to no group.
func (k Kind) Layout() KeyLayout { return findLayout(func(r *KeyLayout) bool { return r.Kind == k }) }

// LayoutOfName returns the row of that name, or a zero KeyLayout.
func LayoutOfName(name string) KeyLayout {
	return findLayout(func(r *KeyLayout) bool { return r.Name == name })
}

// layoutOfPath returns the row of a key, given the elements of its path below the group, or a zero KeyLayout.
func layoutOfPath(elements []string) KeyLayout {
	return findLayout(func(r *KeyLayout) bool { return r.matches(elements) })
}

func findLayout(match func(*KeyLayout) bool) KeyLayout {
	for i := range layouts {
		if match(&layouts[i]) {
			return layouts[i]
		}
	}
	return KeyLayout{}
}

func (r *KeyLayout) matches(elements []string) bool {
	switch r.Shape {
	case ShapePerMember, ShapePerEntry:
		return len(elements) == 2 && elements[0] == r.Name
	case ShapePerPartition:
		return len(elements) == 3 && elements[0] == r.Name
	}
	return strings.HasPrefix(r.Name, elements[0]) && strings.Join(elements, "/") == r.Name
}
