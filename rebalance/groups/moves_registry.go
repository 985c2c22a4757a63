package groups

// registryMoves is MovesOf for the entries of members in the registry.
func registryMoves(entries []Entry) (moves []GroupMove) {
	for _, e := range entries {
		if e.Time != nil && e.Reason != nil {
			moves = append(moves, GroupMove{Revision: e.Revision, Time: *e.Time, Cause: *e.Reason})
		}
	}
	return moves
}
