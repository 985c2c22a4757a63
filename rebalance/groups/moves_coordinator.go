package groups

// coordinatorMoves is MovesOf for the entries of a coordinator.
func coordinatorMoves(entries []Entry) (moves []GroupMove) {
	for _, e := range entries {
		if e.Time != nil && e.Reason != nil {
			moves = append(moves, GroupMove{Revision: e.Revision, Time: *e.Time, Cause: *e.Reason})
		}
	}
	return moves
}
