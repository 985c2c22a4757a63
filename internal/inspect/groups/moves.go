package groups

import (
	"slices"
	"time"
)

// GroupMove is one change of a group, such as a member's death, and all that followed from it.
type GroupMove struct {
	Revision  int64      `json:"revision"`      // of its first entry in the history
	Time      time.Time  `json:"time,omitzero"` // zero for a death that no entry records or follows
	Cause     string     `json:"cause"`         // such as "node-b died (seen by the daemon on its host)"
	Handovers []Handover `json:"handovers,omitempty"`
	Partial   bool       `json:"partial,omitempty"` // the history lacks some of its handovers, or their times

	member  string // whose event began it, if any
	death   bool   // of a member in the registry began it
	planned bool   // a drain or a restart within the window began it
	size    int    // the number of members after it; 0 unless a coordinator has recorded it
}

// Handover is partitions of one topic that a GroupMove took from one member and gave to another.
// From and To are equal for partitions that only paused.
type Handover struct {
	Topic      string  `json:"topic"`
	Partitions []int32 `json:"partitions"` // sorted
	From       string  `json:"from"`       // empty for nobody
	To         string  `json:"to"`         // empty for nobody, or nobody yet
	// Stopped is when From ceased to own them, and Resumed when To began. They paused in
	// between. Nil stands for unknown.
	Stopped *time.Time `json:"stopped"`
	Resumed *time.Time `json:"resumed"`
}

// MovesOf condenses a group's whole History into moves, oldest first.
func MovesOf(history []Entry) []GroupMove {
	moves := []GroupMove{}
	if isOrder := func(e Entry) bool { return e.Order != nil || e.Action == ActionMoved }; slices.ContainsFunc(history, isOrder) {
		history = slices.DeleteFunc(slices.Clone(history), isOrder) // the entries of the members have their effects
	}
	for len(history) > 0 {
		n, byCoordinator := 1, history[0].Action == ActionRebalanced
		for n < len(history) && (history[n].Action == ActionRebalanced) == byCoordinator {
			n++
		}
		if byCoordinator {
			moves = append(moves, coordinatorMoves(history[:n])...)
		} else {
			moves = append(moves, registryMoves(history[:n])...)
		}
		history = history[n:]
	}
	return moves
}
