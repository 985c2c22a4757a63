package inspect

import (
	"cmp"
	"slices"

	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// Severity says how bad a finding is.
type Severity string

const (
	Error   Severity = "error"   // somebody waits, or data is at stake
	Warning Severity = "warning" // nothing is lost yet
	Notice  Severity = "notice"  // worth knowing; a healthy registry may have it
)

// Code names a kind of finding. Codes do not change.
type Code string

const (
	CodeOwnerWithoutMember     Code = "owner-without-member"
	CodeOwnerWithoutLease      Code = "owner-without-lease"
	CodeOwnerOtherLease        Code = "owner-under-other-lease"
	CodeOwnerOfDeletedTopic    Code = "owner-of-deleted-topic"
	CodeOwnerUnknownPartition  Code = "owner-of-unknown-partition"
	CodeMemberWithoutLease     Code = "member-without-lease"
	CodePartitionUnowned       Code = "partition-unowned"
	CodeOffsetBelowZero        Code = "offset-below-zero"
	CodeOffsetPastEnd          Code = "offset-past-log-end"
	CodeOffsetBeforeStart      Code = "offset-before-log-start"
	CodeOffsetOfDeletedTopic   Code = "offset-of-deleted-topic"
	CodeOffsetUnknownPartition Code = "offset-of-unknown-partition"
	CodeMemberInOtherStore     Code = "member-in-other-store"
	CodeStoresDiffer           Code = "stores-differ"
	CodeResetNotObeyed         Code = "reset-not-obeyed"
	CodeGroupInBothStores      Code = "group-in-both-stores"
	CodeBrokerWithoutLease     Code = "broker-without-lease"
	CodeBrokerSilent           Code = "broker-silent"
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
	CodeCoordinatorVacant      Code = "coordinator-vacant"
	CodeMoveUnfinished         Code = "coordinator-move-unfinished"
	CodeCoordinatorsOnDisk     Code = "coordinators-on-disk"
	CodeEtcdLarge              Code = "etcd-large"
	CodePartitionStalled       Code = "partition-stalled"
	CodeGroupTooCostly         Code = "group-too-costly"
	CodeKafkaUnreachable       Code = "kafka-unreachable"
	CodeKafkaRefuses           Code = "kafka-refuses"
	CodeKafkaNoLeader          Code = "kafka-partition-without-leader"
	CodeKafkaTopicGone         Code = "kafka-topic-gone"
	CodeKafkaGroupShared       Code = "kafka-group-shared"
	CodeKafkaGroupTaken        Code = "kafka-group-taken"
	CodeKafkaGroupUnknown      Code = "kafka-group-unknown"
	CodeKafkaOffsetsAhead      Code = "kafka-offsets-ahead"
	CodeTopicNotInKafka        Code = "topic-not-in-kafka"
	CodeStandInWithoutMember   Code = "stand-in-without-member"
	CodeStandInsUnattended     Code = "stand-ins-without-coordinator"
	CodeMixedOutsideDual       Code = "mixed-group-outside-dual"
	CodeACLsDiffer             Code = "acls-differ"
	CodeUnreadableAccess       Code = "unreadable-access-record"
	CodeListenerMissing        Code = "listener-missing"
	CodeCertificateExpiring    Code = "certificate-expiring"
	CodeRegistryOpen           Code = "registry-open"
	CodeTransactionAwaited     Code = "transaction-awaited"
	CodeTransactionUnfinished  Code = "transaction-unfinished"
	CodeTransactionHanging     Code = "transaction-hanging"
	CodeBrokerTooOld           Code = "broker-too-old"
	CodeShareGroupsRefused     Code = "share-groups-refused"
	CodeDeadLettersStuck       Code = "dead-letters-stuck"
	CodeWindowFull             Code = "window-full"
	CodeRecordFailing          Code = "record-failing"
	CodeDeadLetters            Code = "dead-letters"
)

// Codes are all codes, in the order in which findings are shown.
func Codes() []Code {
	return []Code{
		CodeEtcdCorrupt, CodeEtcdFull, CodeEtcdLimited, CodeDiskFull, CodeCoordinatorOffline, CodeLogOffline, CodeMemberInClassicGroup,
		CodeKafkaUnreachable, CodeKafkaRefuses, CodeKafkaNoLeader, CodeKafkaGroupShared, CodeKafkaGroupTaken, CodeTopicNotInKafka,
		CodeTargetNotStored, CodeClientsIncompatible, CodeZooKeeperMemberStuck, CodeStandInWithoutMember, CodeStandInsUnattended, CodeMixedOutsideDual,
		CodeOwnerWithoutMember, CodeOwnerWithoutLease, CodeOwnerOtherLease, CodeOwnerOfDeletedTopic, CodeOwnerUnknownPartition,
		CodeMemberWithoutLease, CodePartitionUnowned, CodeMemberInOtherStore, CodeOffsetBelowZero, CodeOffsetPastEnd, CodeBrokerWithoutLease,
		CodeBrokerSilent, CodeStateUnknownLeader, CodeStateUnknownISR, CodeUnreadableRecord, CodeUnreadableName,
		CodeTransactionHanging, CodeBrokerTooOld, CodeDeadLettersStuck,
		CodeUnreadableAccess, CodeACLsDiffer, CodeListenerMissing, CodeCertificateExpiring, CodeRegistryOpen,
		CodeTransactionUnfinished, CodeTransactionAwaited, CodeWindowFull, CodeRecordFailing, CodeDeadLetters,
		CodeEtcdFilling, CodeEtcdLarge, CodeCoordinatorVacant, CodeMoveUnfinished, CodePartitionStalled, CodeMemberWithoutTopic, CodeGroupTooCostly,
		CodeAdvertisedUnreachable, CodeKafkaTopicGone, CodeKafkaOffsetsAhead, CodeNoLeader, CodeLeaderNotAlive, CodeStateMissing, CodeStateSurplus, CodeCountMismatch, CodeCountMissing,
		CodeCountWithoutLease, CodeRecordUnderLease, CodeOffsetOfDeletedTopic, CodeOffsetUnknownPartition, CodeRestOfDeletedTopic,
		CodeRebalanceStuck, CodeAssignmentFaulty, CodeMembersUnknown, CodeProtocolKeyStale, CodeProtocolKeyMissing,
		CodeStoresDiffer, CodeResetNotObeyed, CodeDeletionUnfinished, CodeOffsetBeforeStart, CodeGroupInBothStores,
		CodeShareGroupsRefused, CodeKafkaGroupUnknown, CodeTopicAwaited, CodeCoordinatorsOnDisk, CodeEtcdOutdated, CodeUnknownKey,
	}
}

// Explanation is what there is to know of a Code.
type Explanation struct {
	Severity Severity
	Means    string
	Do       string
}

// Explain returns what a code means and what to do about it.
func (c Code) Explain() Explanation {
	switch c {
	case CodeKafkaUnreachable:
		return Explanation{Error, "a daemon gets no answer from the upstream Kafka, so it can neither write nor read records",
			"if all daemons have this finding, check Kafka and the daemons' credentials; otherwise check that daemon's network and its --kafka flags"}
	case CodeKafkaRefuses:
		return Explanation{Error, "Kafka refuses the daemons a topic or a group, usually because their user lacks a permission",
			"grant the user of --kafka-user Describe, DescribeConfigs, Read and Write on the topic, or Describe and Read on the group"}
	case CodeKafkaNoLeader:
		return Explanation{Error, "a partition has no leader in Kafka, so its producers and consumers wait",
			"start the broker of Kafka that has the partition; muster topics describe shows the replicas"}
	case CodeKafkaGroupShared:
		return Explanation{Error, "upstream clients are using the group while consumers at Muster use its offsets in the registry, so both read the same records",
			"stop one side; to hand the group over, first move its offsets to Kafka with muster offsets migrate"}
	case CodeKafkaGroupTaken:
		return Explanation{Error, "upstream clients are using the group, so its consumers at Muster wait and read nothing",
			"stop the side that should not read; the consumers at Muster resume when Kafka's clients have left"}
	case CodeTopicNotInKafka:
		return Explanation{Error, "a topic's record names replicas, but daemons with --kafka keep no records, so nobody serves the topic",
			"delete it with muster topics delete, and create it again with a current muster, which makes it in Kafka"}
	case CodeKafkaTopicGone:
		return Explanation{Warning, "Kafka no longer has a topic, or --kafka-topics excludes it, so nobody sees it; the daemons delete its offsets 24 h after Kafka has lost it",
			"if that is intended, wait, or delete the offsets now with muster topics delete; otherwise check Kafka and --kafka-topics"}
	case CodeKafkaOffsetsAhead:
		return Explanation{Warning, "a group keeps its offsets in the registry, but a client has committed larger ones in Kafka; resuming from those would skip records",
			"if the group must still read those records, stop it and run muster offsets migrate with --force backwards; otherwise use --force ahead"}
	case CodeKafkaGroupUnknown:
		return Explanation{Notice, "a group keeps its offsets in the registry, where Kafka does not see them, so a client that connects to Kafka itself would not resume where the group has stopped",
			"before you start such a client, move the offsets to Kafka with muster offsets migrate"}
	case CodeOwnerWithoutMember:
		return Explanation{Error, "an owner key names a consumer that is not registered, so no member may claim the partition",
			"repair it; the members claim the partition at once"}
	case CodePartitionStalled:
		return Explanation{Warning, "a partition is stalled: it has had an owner, lag and no commit for at least 30 s, and for longer than its owner usually takes",
			"check the named member: its handler may hang, or nobody reads its output; if you stop it, another member takes over"}
	case CodeTransactionAwaited:
		return Explanation{Warning, "a transaction that has been open for at least 30 s blocks a group: readers of committed records stop at its first record, and no member can start at a pending offset",
			"restart the named producer, or wait for its timeout; to abort the transaction now, run kafka-transactions.sh forceTerminateTransaction --transactionalId ID"}
	case CodeTransactionUnfinished:
		return Explanation{Warning, "a transaction is decided, but some of its partitions lack their marker, so its producer can begin no other",
			"start the named daemon, or repair its log; if its disk is lost, delete the topic"}
	case CodeTransactionHanging:
		return Explanation{Error, "a partition has an open transaction that no coordinator knows, as after a restore, so readers of committed records and compaction stop there for ever",
			"run the command in the finding, with --command-config if the listener needs a login; then run the doctor again, which shows only a partition's oldest transaction"}
	case CodeBrokerTooOld:
		return Explanation{Error, "a daemon does not support transactions, although the cluster has used them; as a coordinator it ignores pending offsets, and ends no transaction",
			"upgrade that daemon, or stop it"}
	case CodeShareGroupsRefused:
		return Explanation{Notice, "the daemons refuse share groups while one of them is too old, or an ordinary topic has the name __share_group_state; it is an error if the cluster has had share groups",
			"upgrade or stop that daemon; or copy what you need from that topic, and delete it"}
	case CodeDeadLettersStuck:
		return Explanation{Error, "a share group cannot copy failed records to its dead-letter topic, so they stay unfinished, and delivery stops at the limit of in-flight records",
			"create the topic with errors.deadletterqueue.group.enable=true, or start its daemon, or change the group's errors.deadletterqueue.topic.name"}
	case CodeWindowFull:
		return Explanation{Warning, "an unacknowledged record has kept a share group from taking new records of a partition for a whole lock duration",
			"check the member that holds the record; if you stop it, another member gets the record; if such work is normal, raise share.partition.max.record.locks"}
	case CodeRecordFailing:
		return Explanation{Warning, "a share group has been given a record three times or more without acknowledging it, and dead-letters it at the delivery limit",
			"look at the record and at the members' logs; if the work outlasts the lock, renew the lock or raise share.record.lock.duration.ms"}
	case CodeDeadLetters:
		return Explanation{Warning, "a share group has dead-lettered a record in the last 5 minutes, because a member rejected it or it reached the delivery limit",
			"muster groups describe lists such records; after removing the cause, produce them again"}
	case CodeOwnerWithoutLease:
		return Explanation{Error, "an owner key has no lease, so it would outlive its owner and block a takeover",
			"repair it: the key gets the lease of the member that it names, or is deleted if it names none"}
	case CodeOwnerOtherLease:
		return Explanation{Error, "an owner key names a registered member but has another session's lease: two processes may share one consumer id",
			"find the second process (muster registry get shows the lease) and stop it"}
	case CodeOwnerOfDeletedTopic:
		return Explanation{Error, "an owner key exists for a topic that does not",
			"repair it; if the key returns, restart the consumer that missed the deletion"}
	case CodeOwnerUnknownPartition:
		return Explanation{Error, "an owner key names a home broker and partition number that the topic record does not have",
			"repair it; if it comes back, restart the consumer that the key names"}
	case CodeMemberWithoutLease:
		return Explanation{Error, "a registration has no lease, so it would outlive its process; the members ignore it",
			"repair it; a running process registers again by itself"}
	case CodePartitionUnowned:
		return Explanation{Error, "the member assigned to this partition did not claim it during the check, so nobody reads it",
			"check the named member's log, and restart the member if it hangs"}
	case CodeClientsIncompatible:
		return Explanation{Error, "a group has clients that cannot agree on an assignment, so a rebalance may fail or leave partitions unread",
			"stop one kind, or give it another group; of ZooKeeper's clients, only Kafka's JVM consumer can share one with other kinds"}
	case CodeZooKeeperMemberStuck:
		return Explanation{Error, "a consumer of Kafka 0.8 has not claimed its share; after rebalance.max.retries attempts it gives up and reads nothing",
			"if another owner is named, check that one: its release wakes the consumer; otherwise read the consumer's log and restart it; " +
				"all members need the same partition.assignment.strategy, which must be range beside Muster's members"}
	case CodeMemberWithoutTopic:
		return Explanation{Warning, "no existing topic matches a member's subscription, so it does nothing",
			"compare the subscription with muster topics list; correct it, or create the topic"}
	case CodeGroupTooCostly:
		return Explanation{Warning, "a group's registrations are beyond a limit, so daemons and tools do not check its assignment",
			"simplify its filters, or give its members fewer streams and the same subscription; the members work as before"}
	case CodeTopicAwaited:
		return Explanation{Notice, "one of a member's topics does not exist; the member works on the others and waits for it",
			"nothing if the topic is yet to be created; otherwise correct the subscription"}
	default:
		return c.explainClassic()
	}
}

func (c Code) explainClassic() Explanation {
	switch c {
	case CodeMemberInClassicGroup:
		return Explanation{Error, "a consumer has registered in a group of Kafka clients, so both read the same records; older Muster consumers ignore the protocol key",
			"stop the named consumer, then upgrade it or give it another group"}
	case CodeTargetNotStored:
		return Explanation{Error, "the coordinator cannot store the next target of a consumer-protocol group, so new members get no partitions and those of departed ones stay unread",
			"remove the named cause; if the group is too large for its store, split it or raise max.message.bytes of the offsets topic"}
	case CodeRebalanceStuck:
		return Explanation{Warning, "a group of Kafka clients waited in one rebalance during the whole check, so its partitions may be unread",
			"check the named member, and stop it if it hangs; the coordinator goes on after its session or rebalance timeout"}
	case CodeAssignmentFaulty:
		return Explanation{Warning, "a partition of a Kafka group is assigned to nobody, or to several members",
			"muster groups verify lists the partitions; classic members notice new ones within metadata.max.age.ms; otherwise check their assignor"}
	case CodeMembersUnknown:
		return Explanation{Warning, "the coordinator of a Kafka group does not answer, so its members cannot commit or rebalance, and no consumer may register",
			"start its daemon, or any daemon if the offsets topic is in etcd; if its disk is gone for good, stop the members and delete the key by naming the code with --only"}
	case CodeProtocolKeyStale:
		return Explanation{Warning, "a group has the protocol key but no members of Kafka's group protocol, so consumers are refused for no reason",
			"the coordinator removes the key at its next start or check for expired offsets, and logs why it cannot; or repair it"}
	case CodeProtocolKeyMissing:
		return Explanation{Warning, "a group has members of Kafka's group protocol but no protocol key, so consumers could register beside them",
			"restart the coordinator, or wait for its next check for expired offsets; it then writes the key, unless a consumer is registered"}
	default:
		return c.explainMixed()
	}
}

func (c Code) explainMixed() Explanation {
	switch c {
	case CodeStandInWithoutMember:
		return Explanation{Error, "a mixed group has a proxy member for a Kafka client that is no member, so nobody reads the proxy member's partitions",
			"only the group's coordinator can remove a proxy member's keys safely, and its log says why it has not; restart that daemon"}
	case CodeStandInsUnattended:
		return Explanation{Error, "the coordinator of a mixed group does not answer, so its Kafka clients cannot commit, and their partitions cannot move",
			"start its daemon, or any daemon if the offsets topic is in etcd; if its disk is gone for good, stop the Kafka clients and end the named lease with etcdctl lease revoke"}
	case CodeMixedOutsideDual:
		return Explanation{Error, "a mixed group is not in phase dual, so a partition that moves to another kind of member may start at an old offset",
			"stop one kind of members, or return to phase dual; muster offsets migrate status names the step"}
	default:
		return c.explainCoordinators()
	}
}

func (c Code) explainCoordinators() Explanation {
	switch c {
	case CodeCoordinatorVacant:
		return Explanation{Warning, "partitions of the offsets topic are in etcd, but no daemon took the lead during the check, so their groups cannot commit or rebalance",
			"start a daemon, or upgrade one that is too old; if one runs, its log names the cause"}
	case CodeMoveUnfinished:
		return Explanation{Warning, "partitions of the offsets topic are not yet where muster.store says; those on disk still depend on one daemon",
			"start or upgrade the named daemon; if it runs, its log names the cause, such as a record that is too large for etcd"}
	case CodeCoordinatorsOnDisk:
		return Explanation{Notice, "the offsets topic is on disk, so groups wait while their coordinator's daemon is down; in etcd, another daemon would take over",
			"run muster topics alter __consumer_offsets --config muster.store=etcd"}
	default:
		return c.explainAccess()
	}
}

func (c Code) explainStorage() Explanation {
	switch c {
	case CodeEtcdCorrupt:
		return Explanation{Error, "the data of etcd's members differ, so etcd refuses requests; the doctor examines no keys",
			"replace the member that etcdctl alarm list names, or restore a backup; then run etcdctl alarm disarm"}
	case CodeEtcdFull:
		return Explanation{Error, "etcd has reached its quota and refuses writes, so nobody can join a group, commit offsets that are stored in etcd, or create a topic",
			"run muster registry compact; if that frees too little, delete unused groups and topics, and run it again"}
	case CodeEtcdLimited:
		return Explanation{Error, "etcd takes smaller transactions than Muster sends, so daemons do not start, and large writes fail",
			"restart each member of etcd without --max-txn-ops and --max-request-bytes, or with higher values"}
	case CodeEtcdFilling:
		return Explanation{Warning, "etcd's database is near its quota, or is never compacted; at the quota etcd refuses writes",
			"run muster registry compact, and start an external etcd with " + etcdclient.CompactionFlags}
	case CodeEtcdLarge:
		return Explanation{Warning, "etcd's database is larger than 2 GiB, so starts, backups and new members are slow",
			"run muster registry compact; if that frees too little, delete unused groups; start an external etcd with " + etcdclient.CompactionFlags}
	case CodeEtcdOutdated:
		return Explanation{Notice, "this version of etcd has known faults in leases or reads, or hides its size from Muster",
			"upgrade etcd"}
	case CodeDiskFull:
		return Explanation{Error, "a daemon has no disk space left for logs, so it refuses records",
			"enlarge the disk, delete topics or lower their retention; the daemon resumes by itself"}
	case CodeCoordinatorOffline:
		return Explanation{Error, "a running daemon cannot open or write partitions of the offsets topic, so their groups cannot commit or fetch offsets there",
			"the daemon's log names the cause; raise its limit of open files (ulimit -n), delete topics, or repair its disk"}
	case CodeLogOffline:
		return Explanation{Error, "a running daemon cannot open or write partitions that it leads, so their producers and consumers wait",
			"the daemon's log names the cause; raise its limit of open files (ulimit -n), delete topics, or repair its disk"}
	default:
		return c.explainOffset()
	}
}

func (c Code) explainOffset() Explanation {
	switch c {
	case CodeOffsetBelowZero:
		return Explanation{Error, "an offset is negative, so the group cannot start from it",
			"repair it: the offset is deleted, and the group starts according to auto.offset.reset"}
	case CodeOffsetPastEnd:
		return Explanation{Error, "the group has committed an offset past the end of the log: the log lost records, or the topic was deleted and created again",
			"decide where the group should continue, stop its consumers, and set the offset"}
	case CodeOffsetBeforeStart:
		return Explanation{Notice, "retention deleted records that the group had not read; it continues according to auto.offset.reset",
			"nothing if the group is unused; otherwise consume faster or keep records longer"}
	case CodeOffsetOfDeletedTopic:
		return Explanation{Warning, "an offset remains for a deleted topic, and would apply to a new topic of that name",
			"leave it if it was kept on purpose; otherwise repair it, naming the code with --only"}
	case CodeOffsetUnknownPartition:
		return Explanation{Warning, "an offset names a home broker and partition number that the topic record does not have, so it is unused",
			"leave it if the partition will be added; otherwise repair it, naming the code with --only"}
	default:
		return c.explainStores()
	}
}

func (c Code) explainStores() Explanation {
	switch c {
	case CodeMemberInOtherStore:
		return Explanation{Error, "a member commits to a store that its group does not read, so the next owner of its partitions starts at an old offset",
			"muster offsets migrate status names the member; restart it without offsets.storage and dual.commit.enabled, or with those of its group"}
	case CodeStoresDiffer:
		return Explanation{Warning, "a group commits to both stores but one stays behind, so switching to that store would lose commits",
			"repeat the migration step, which copies the offsets; if it happens again, find the client that commits without Muster"}
	case CodeResetNotObeyed:
		return Explanation{Warning, "the owner of a partition has not applied a requested reset; the next owner will, possibly much later",
			"check the owner's log, or delete the request by naming the code with --only"}
	case CodeGroupInBothStores:
		return Explanation{Notice, "a group is migrating between the registry and the topic, and commits to both",
			"nothing; muster offsets migrate status shows the next step"}
	default:
		return c.explainBroker()
	}
}

func (c Code) explainBroker() Explanation {
	switch c {
	case CodeBrokerWithoutLease:
		return Explanation{Error, "a broker record has no lease, so clients keep being sent there and its daemon cannot restart",
			"stop the daemon if it runs, repair the record, then start the daemon"}
	case CodeBrokerSilent:
		return Explanation{Error, "a daemon renews its lease but does not answer at its registered address",
			"check that the address (--advertise) is reachable from here and that the daemon does not hang"}
	case CodeAdvertisedUnreachable:
		return Explanation{Warning, "a daemon works, but from here its advertised address does not lead to it; for a loopback address this is only a notice",
			"try that address from a client's host; if it fails there too, check --advertise and the proxy or port mapping"}
	case CodeStateUnknownLeader:
		return Explanation{Error, "a partition's leader is not one of its replicas, so clients are sent to a broker without the data",
			"repair it if the partition has one replica; otherwise correct the state by hand"}
	case CodeStateUnknownISR:
		return Explanation{Error, "a partition's in-sync list has brokers that are not its replicas",
			"repair it if the partition has one replica; otherwise correct the state by hand"}
	case CodeNoLeader:
		return Explanation{Warning, "a partition has no leader, so it cannot be written or read",
			"start the brokers of its replicas"}
	case CodeLeaderNotAlive:
		return Explanation{Warning, "a daemon is not registered, so the partitions that it leads cannot be written or read",
			"start that daemon"}
	default:
		return c.explainTopic()
	}
}

func (c Code) explainTopic() Explanation {
	switch c {
	case CodeStateMissing:
		return Explanation{Warning, "a partition has no state record, so its first replica counts as the leader",
			"repair it: that state is written"}
	case CodeStateSurplus:
		return Explanation{Warning, "a state record exists for a partition that the topic does not have",
			"repair it: the state is deleted"}
	case CodeCountMismatch:
		return Explanation{Warning, "a broker's partition count differs from the topic record",
			"repair it: the count is corrected; if it happens again, restart the daemon"}
	case CodeCountMissing:
		return Explanation{Warning, "a running daemon has no partition count for a topic",
			"check the daemon's log, and restart it"}
	case CodeCountWithoutLease:
		return Explanation{Warning, "a broker's partition count has no lease, so it would outlive the broker",
			"repair it: the count is deleted; restart the daemon to write it again"}
	case CodeRestOfDeletedTopic:
		return Explanation{Warning, "settings, states or counts remain from a deleted topic, and would apply to a new topic of that name",
			"repair it: they are deleted"}
	case CodeDeletionUnfinished:
		return Explanation{Warning, "the deletion of a topic has stalled, so no topic of that name can be created",
			"start a daemon, which finishes the deletion, or delete the topic again"}
	case CodeRecordUnderLease:
		return Explanation{Warning, "a persistent key has a lease, so it will vanish with a session and backups omit it",
			"repair it: the key is rewritten without a lease; then find the program that wrote it"}
	case CodeUnreadableRecord:
		return Explanation{Error, "a value cannot be parsed, so daemons and consumers ignore it",
			"inspect it with muster registry get, and correct or delete it with etcdctl"}
	case CodeUnreadableName:
		return Explanation{Error, "a key contains a name that is not validly encoded, so it is ignored",
			"delete it with etcdctl, and find the program that wrote it"}
	}
	return Explanation{Notice, "an unknown key is among Muster's keys", "find the program that wrote it"}
}

// Finding is one thing that is wrong. Nil fields are not part of it.
type Finding struct {
	Code      Code     `json:"code"`
	Severity  Severity `json:"severity"`
	Key       string   `json:"key"` // from the root
	Group     *string  `json:"group"`
	Member    *string  `json:"member"`
	Topic     *string  `json:"topic"`
	Partition *int32   `json:"partition"`
	Broker    *int32   `json:"broker"`
	What      string   `json:"what"`  // what was seen
	Means     string   `json:"means"` // what that means
	Do        string   `json:"do"`
	Repair    *Repair  `json:"repair"` // nil if none is safe
	Repaired  bool     `json:"repaired"`
	// Record is set if the finding is about a record of a share group. The command line adds the
	// Command that prints it.
	Record  *groups.RecordName `json:"record,omitempty"`
	Command string             `json:"command,omitempty"`

	suspicion bool             // to be confirmed by a second look
	early     bool             // it has not lasted long enough: it may be confirmed later, but confirms nothing
	quiet     []span           // nothing of this may change between the looks
	lease     registry.LeaseID // that keeps the key alive: wait until it would have ended
	episode   int64            // identifies a group's state at its coordinator; it must be the same at both looks
}

// span is a key, or all keys that begin with it.
type span struct {
	key    string
	prefix bool
}

func newFinding(c Code, p registry.Location, what string) Finding {
	e := c.Explain()
	f := Finding{Code: c, Severity: e.Severity, Key: p.Path, What: what, Means: e.Means, Do: e.Do}
	if p.Group != "" {
		f.Group = &p.Group
	}
	if p.Member != "" {
		f.Member = &p.Member
	}
	if p.Topic != "" {
		f.Topic = &p.Topic
	}
	if p.Problem != nil {
		return f
	}
	switch p.Kind {
	case registry.KindBroker, registry.KindCount:
		f.Broker = &p.Broker
	case registry.KindState, registry.KindOwner, registry.KindOffset, registry.KindReset:
		f.Partition = &p.Partition.Number
	}
	return f
}

// inOrder sorts findings as they are shown: by severity, code and key.
func inOrder(list []Finding) {
	rank := map[Severity]int{Error: 0, Warning: 1, Notice: 2}
	codes := map[Code]int{}
	for i, c := range Codes() {
		codes[c] = i
	}
	slices.SortStableFunc(list, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(rank[a.Severity], rank[b.Severity]), cmp.Compare(codes[a.Code], codes[b.Code]),
			cmp.Compare(a.Key, b.Key))
	})
}
