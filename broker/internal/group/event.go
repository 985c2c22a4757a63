package group

import "time"

// Cause classifies the event that starts a rebalance.
type Cause string

// The causes of a rebalance.
const (
	CauseJoined      Cause = "joined"      // a new member joined
	CauseLeft        Cause = "left"        // a member sent LeaveGroup
	CauseExpired     Cause = "expired"     // a member missed a deadline
	CauseRejoined    Cause = "rejoined"    // a member joined again, usually with another subscription
	CauseCoordinator Cause = "coordinator" // the coordinator could not keep the generation
)

// Rebalance reports a join phase that has ended.
type Rebalance struct {
	Group      string
	Generation int32  // the new one
	Members    int    // in the new generation
	Protocol   string // empty without members

	Cause  Cause
	Member string // whose event started it; may be empty for CauseCoordinator
	// Reason describes that event and the next few, such as "member x left: no heartbeat
	// for 10 s". It contains text from clients.
	Reason string

	Started, Ended time.Time
}
