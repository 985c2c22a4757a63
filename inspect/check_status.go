package inspect

import (
	"slices"

	"github.com/muster-io/muster/rebalance/groups"
)

// IsToldBy reports whether a trouble of the status says what the finding says, or names its cause.
func (f Finding) IsToldBy(t groups.Report) bool {
	is := func(codes ...Code) bool { return slices.Contains(codes, f.Code) }
	if t.Group != nil {
		if f.Group == nil || *f.Group != *t.Group {
			return false
		}
	} else if f.Broker != nil && t.Broker != nil && *f.Broker != *t.Broker {
		return false
	}
	switch t.Kind {
	case groups.TroubleEtcdAlarm:
		return is(CodeEtcdFull, CodeEtcdCorrupt)
	case groups.TroubleDaemonDown, groups.TroubleDaemonSilent:
		return is(CodeLeaderNotAlive, CodeBrokerSilent) ||
			is(CodeMembersUnknown, CodeStandInsUnattended) && f.Group != nil && slices.Contains(t.Affects, *f.Group)
	case groups.TroubleKafkaDown:
		return is(CodeKafkaUnreachable)
	case groups.TroubleDisk:
		return is(CodeDiskFull)
	case groups.TroubleLogsFailed:
		return is(CodeLogOffline, CodeCoordinatorOffline)
	case groups.TroubleKafka:
		return is(CodeKafkaGroupShared, CodeKafkaGroupTaken, CodeKafkaRefuses)
	case groups.TroubleStalled:
		return is(CodePartitionStalled)
	case groups.TroubleTransaction:
		return is(CodeTransactionAwaited)
	case groups.TroubleUnknown:
		return is(CodeMembersUnknown)
	case groups.TroubleShared, groups.TroubleRefused, groups.TroubleOwnerless, groups.TroubleMoving, groups.TroubleRebalancing:
		return is(CodePartitionUnowned, CodeRebalanceStuck, CodeAssignmentFaulty)
	case groups.TroublePastEnd:
		return is(CodeOffsetPastEnd)
	case groups.TroubleMissingTopic:
		return is(CodeMemberWithoutTopic, CodeTopicAwaited)
	case groups.TroubleTooCostly:
		return is(CodeGroupTooCostly)
	}
	code, ok := shareCodes[t.Kind]
	return ok && is(code)
}
