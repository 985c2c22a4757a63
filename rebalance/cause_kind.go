package rebalance

import "github.com/muster-io/muster/internal/group/history"

// CauseKind classifies the most important change between two snapshots. The kinds are a
// small set, so they can serve as labels of metrics.
type CauseKind string

// The kinds of change that cause a rebalance, the most important first.
const (
	CauseStrategy     CauseKind = "strategy_changed"
	CauseLeft         CauseKind = "member_left"
	CauseJoined       CauseKind = "member_joined"
	CauseSubscription CauseKind = "subscription_changed"
	CauseTopics       CauseKind = "topics_changed"
	CauseTarget       CauseKind = "target_changed"
)

// CauseKinds returns every CauseKind, the most important first.
func CauseKinds() []CauseKind {
	return []CauseKind{CauseStrategy, CauseLeft, CauseJoined, CauseSubscription, CauseTopics, CauseTarget}
}

// KindOfCause classifies the most important change between two snapshots, which is the first
// that [Changes] lists. It returns "" if there are no changes.
func KindOfCause(before, after Snapshot) CauseKind { return kindOf(Changes(before, after)) }

func kindOf(changes []history.Cause) CauseKind {
	if len(changes) == 0 {
		return ""
	}
	switch changes[0].Event {
	case history.StrategyChanged:
		return CauseStrategy
	case history.Gone:
		return CauseLeft
	case history.Joined:
		return CauseJoined
	case history.SubscriptionChanged, history.Drained, history.Undrained:
		return CauseSubscription
	case history.TargetChanged:
		return CauseTarget
	}
	return CauseTopics
}
