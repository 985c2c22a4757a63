package group

import (
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/group/history"
)

// Cause classifies the event that starts a rebalance.
type Cause string

// The causes of a rebalance.
const (
	CauseJoined       Cause = "joined"       // a new member joined
	CauseLeft         Cause = "left"         // a member sent LeaveGroup
	CauseExpired      Cause = "expired"      // a member missed a deadline
	CauseDisconnected Cause = "disconnected" // a member closed its connection and stayed away
	CauseRejoined     Cause = "rejoined"     // a member joined again, usually with another subscription
	CauseCoordinator  Cause = "coordinator"  // the coordinator could not keep the generation
	CauseTopics       Cause = "topics"       // a consumer group's topic was created, grown or deleted
)

// Events that groups of both types have. They follow the member's id.
const (
	eventDied         = history.DiedExpired
	eventHungUp       = history.DiedDisconnected
	eventRestarted    = "restarted"
	eventResubscribed = "changed its subscription"
)

// removed returns the event of a member that the coordinator removes.
func removed(why string) string { return "was removed (" + why + ")" }

// onHost adds a member's host to its event, because the id of a Kafka client tells nothing, and
// changes with each process. host may be empty.
func onHost(event, host string) string {
	if host == "" {
		return event
	}
	return event + ", on host " + safetext.Clip(strings.TrimPrefix(host, "/"), maxClientText)
}

// Rebalance reports a join phase that has ended. For a consumer group it reports a new target
// in Output.Targets, and that all members have reached their target in Output.Rebalances.
type Rebalance struct {
	Group      string
	Kind       groupkind.Kind
	Generation int32  // the new one, or the target's epoch
	Members    int    // in the new generation
	Protocol   string // or assignor; empty without members

	Cause  Cause
	Member string // whose event started it; may be empty for CauseCoordinator
	// Reason describes that event and the next few, such as "x died (its session
	// expired), on host 10.0.0.5". It contains text from clients.
	Reason string

	Started, Ended time.Time

	// These are set for a target only.
	Previous int32  // the epoch of the target before
	Moved    int    // partitions that have another member in the new target
	Moves    []Move // the first maxMoves of those

	// These matter in Output.History only.
	Continues bool       // it is a later round of a cooperative rebalance
	Restart   bool       // it is no rebalance: a static member has a new process
	Again     bool       // it has been reported before, without Transfers
	Transfers []Transfer // nil while unknown
	Partial   bool       // Transfers omits partitions
}

// maxMoves limits Rebalance.Moves and Rebalance.Transfers.
const maxMoves = 1000

// Move is a partition that goes to another member. From or To is empty for nobody.
type Move struct {
	Topic     string
	Partition int32
	From, To  string
}

// Transfer is a Move that has taken place. From and To are equal if the partition only paused.
type Transfer struct {
	Move
	Stopped, Resumed time.Time // zero if unknown
}
