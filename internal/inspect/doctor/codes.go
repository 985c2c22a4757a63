package doctor

import "github.com/muster-io/muster/internal/inspect/problem"

// Code names a kind of finding. Codes do not change. Those of findings that only repeat a daemon's
// trouble have no constant.
type Code string

const (
	CodeOwnerWithoutMember     Code = "owner-without-member"
	CodeOwnerWithoutLease      Code = "owner-without-lease"
	CodeOwnerOtherLease        Code = "owner-under-other-lease"
	CodeOwnerOfDeletedTopic    Code = "owner-of-deleted-topic"
	CodeOwnerUnknownPartition  Code = "owner-of-unknown-partition"
	CodeMemberWithoutLease     Code = "member-without-lease"
	CodePartitionUnowned       Code = "partition-unowned"
	CodePlacementFaulty        Code = "placement-faulty"
	CodePlacementInForce       Code = "placement-in-force"
	CodeOffsetBelowZero        Code = "offset-below-zero"
	CodeOffsetPastEnd          Code = "offset-past-log-end"
	CodeLogLost                Code = "log-lost"
	CodeOffsetBeforeStart      Code = "offset-before-log-start"
	CodeOffsetOfDeletedTopic   Code = "offset-of-deleted-topic"
	CodeOffsetUnknownPartition Code = "offset-of-unknown-partition"
	CodeMemberInOtherStore     Code = "member-in-other-store"
	CodeStoresDiffer           Code = "stores-differ"
	CodeResetNotObeyed         Code = "reset-not-obeyed"
	CodeGroupInBothStores      Code = "group-in-both-stores"
	CodeBrokerWithoutLease     Code = "broker-without-lease"
	CodeBrokerSilent           Code = "broker-silent"
	CodeCheckTimedOut          Code = "check-timed-out"
	CodeAdvertisedUnreachable  Code = "advertised-unreachable"
	CodeStateMissing           Code = "partition-state-missing"
	CodeStateSurplus           Code = "partition-state-surplus"
	CodeStateUnknownLeader     Code = "state-unknown-leader"
	CodeStateUnknownISR        Code = "state-unknown-isr"
	CodeNoLeader               Code = "partition-without-leader"
	CodeLeaderNotAlive         Code = "leader-not-alive"
	CodeCountMismatch          Code = "partition-count-mismatch"
	CodeCountMissing           Code = "partition-count-missing"
	CodeCountWithoutLease      Code = "partition-count-without-lease"
	CodeRestOfDeletedTopic     Code = "rest-of-deleted-topic"
	CodeDeletionUnfinished     Code = "deletion-unfinished"
	CodeRecordUnderLease       Code = "record-under-lease"
	CodeUnreadableRecord       Code = "unreadable-record"
	CodeUnreadableName         Code = "unreadable-name"
	CodeUnknownKey             Code = "unknown-key"
	CodeForeignKeys            Code = "foreign-keys"
	CodeRootMisspelled         Code = "root-misspelled"
	CodeMemberWithoutTopic     Code = "member-without-topic"
	CodeTopicAwaited           Code = "topic-awaited"
	CodeEtcdCorrupt            Code = "etcd-corrupt"
	CodeEtcdFull               Code = "etcd-full"
	CodeEtcdFilling            Code = "etcd-filling-up"
	CodeEtcdLimited            Code = "etcd-limits-too-low"
	CodeEtcdOutdated           Code = "etcd-outdated"
	CodeDiskFull               Code = "disk-full"
	CodeCoordinatorOffline     Code = "coordinator-offline"
	CodeLogOffline             Code = "log-offline"
	CodeMemberInClassicGroup   Code = "member-in-classic-group"
	CodeMembersUnknown         Code = "members-unknown"
	CodeProtocolKeyStale       Code = "protocol-key-stale"
	CodeProtocolKeyMissing     Code = "protocol-key-missing"
	CodeRebalanceStuck         Code = "rebalance-stuck"
	CodeAssignmentFaulty       Code = "assignment-faulty"
	CodeTargetNotStored        Code = "target-not-stored"
	CodeClientsIncompatible    Code = "clients-incompatible"
	CodeZooKeeperMemberStuck   Code = "zookeeper-member-stuck"
	CodeZooKeeperTreeFull      Code = "zookeeper-tree-full"
	CodeZooKeeperSASL          Code = "zookeeper-sasl"
	CodeCoordinatorVacant      Code = "coordinator-vacant"
	CodeMoveUnfinished         Code = "coordinator-move-unfinished"
	CodeCoordinatorsOnDisk     Code = "coordinators-on-disk"
	CodeEtcdLarge              Code = "etcd-large"
	CodePartitionStalled       Code = "partition-stalled"
	CodeGroupTooCostly         Code = "group-too-costly"
	CodeKafkaUnreachable       Code = "kafka-unreachable"
	CodeKafkaRefuses           Code = "kafka-refuses"
	CodeKafkaFailing           Code = "kafka-failing"
	CodeKafkaNoLeader          Code = "kafka-partition-without-leader"
	CodeKafkaTopicGone         Code = "kafka-topic-gone"
	CodeKafkaGroupShared       Code = "kafka-group-shared"
	CodeKafkaGroupTaken        Code = "kafka-group-taken"
	CodeKafkaGroupKept         Code = "kafka-group-kept"
	CodeKafkaGroupUnknown      Code = "kafka-group-unknown"
	CodeKafkaOffsetsAhead      Code = "kafka-offsets-ahead"
	CodeKafkaOffsetsMissing    Code = "kafka-offsets-missing"
	CodeOffsetsSetAside        Code = "offsets-set-aside"
	CodeTopicNotInKafka        Code = "topic-not-in-kafka"
	CodeStandInWithoutMember   Code = "stand-in-without-member"
	CodeStandInsUnattended     Code = "stand-ins-without-coordinator"
	CodeMixedOutsideDual       Code = "mixed-group-outside-dual"
	CodeACLsDiffer             Code = "acls-differ"
	CodeAccessUnconfirmed      Code = "access-unconfirmed"
	CodeKeyExposed             Code = "cluster-key-exposed"
	CodeUnreadableAccess       Code = "unreadable-access-record"
	CodeListenerMissing        Code = "listener-missing"
	CodeCertificateExpiring    Code = "certificate-expiring"
	CodeTLSFileUnused          Code = "tls-file-unused"
	CodeCAsDiffer              Code = "cas-differ"
	CodeOldCATrusted           Code = "old-ca-trusted"
	CodeRotationUnfinished     Code = "rotation-unfinished"
	CodeSettingsConflict       Code = "settings-conflict"
	CodeBackupFailing          Code = "backup-failing"
	CodeProfileExpiring        Code = "profile-expiring"
	CodeCertificateUnfit       Code = "certificate-unfit"
	CodeRegistryOpen           Code = "registry-open"
	CodeTransactionAwaited     Code = "transaction-awaited"
	CodeTransactionUnfinished  Code = "transaction-unfinished"
	CodeTransactionHanging     Code = "transaction-hanging"
	CodeShareGroupsRefused     Code = "share-groups-refused"
	CodeDeadLettersStuck       Code = "dead-letters-stuck"
	CodeWindowFull             Code = "window-full"
	CodeRecordFailing          Code = "record-failing"
	CodeDeadLetters            Code = "dead-letters"
)

// The codes of a cut-over from ZooKeeper.
const (
	CodeCutoverSplit            Code = "cutover-split"
	CodeCutoverStray            Code = "cutover-stray"
	CodeCutoverBlocked          Code = "cutover-blocked"
	CodeOldZooKeeperUnreachable Code = "old-zookeeper-unreachable"
)

// Codes are all codes, in the order in which findings of one severity are shown.
func Codes() (codes []Code) {
	for _, row := range problem.All() {
		codes = append(codes, Code(row.Code))
	}
	return codes
}

// Explanation is what there is to know of a Code.
type Explanation struct {
	Severity Severity
	Means    string
	Do       string
}

// Explain returns what a code means and what to do about it.
func (c Code) Explain() Explanation {
	row := c.row()
	return Explanation{Severity(row.Severity), row.Means, row.Do}
}

// row returns the row of c, or that of CodeUnknownKey if there is none.
func (c Code) row() problem.Row {
	if row, known := problem.OfCode(c); known {
		return row
	}
	return CodeUnknownKey.row()
}
