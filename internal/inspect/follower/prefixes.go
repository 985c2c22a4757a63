package follower

// The indexes of the prefixes in the snapshot that Roster.Keys returns.
const (
	RosterTopics = iota
	RosterGroups
)
