package inspect

import (
	"slices"

	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry/etcdclient"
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
	CodePlacementFaulty        Code = "placement-faulty"
	CodePlacementInForce       Code = "placement-in-force"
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
	CodeKafkaNoLeader          Code = "kafka-partition-without-leader"
	CodeKafkaTopicGone         Code = "kafka-topic-gone"
	CodeKafkaGroupShared       Code = "kafka-group-shared"
	CodeKafkaGroupTaken        Code = "kafka-group-taken"
	CodeKafkaGroupKept         Code = "kafka-group-kept"
	CodeKafkaGroupUnknown      Code = "kafka-group-unknown"
	CodeKafkaOffsetsAhead      Code = "kafka-offsets-ahead"
	CodeOffsetsSetAside        Code = "offsets-set-aside"
	CodeTopicNotInKafka        Code = "topic-not-in-kafka"
	CodeStandInWithoutMember   Code = "stand-in-without-member"
	CodeStandInsUnattended     Code = "stand-ins-without-coordinator"
	CodeMixedOutsideDual       Code = "mixed-group-outside-dual"
	CodeACLsDiffer             Code = "acls-differ"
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
	CodeBrokerTooOld           Code = "broker-too-old"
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

// Codes are all codes, in the order in which findings are shown.
func Codes() []Code {
	codes := make([]Code, len(codeTable))
	for i, row := range codeTable {
		codes[i] = row.code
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
	return Explanation{row.severity, row.means, row.do}
}

// row returns the row of c, or that of CodeUnknownKey if there is none.
func (c Code) row() codeRow {
	if i := slices.IndexFunc(codeTable, func(row codeRow) bool { return row.code == c }); i >= 0 {
		return codeTable[i]
	}
	return CodeUnknownKey.row()
}

// A codeRow describes one kind of finding.
type codeRow struct {
	code      Code
	severity  Severity
	troubles  troubles // of muster status that say the same, or name the cause
	means, do string
}

type troubles []groups.TroubleKind

var assignmentTroubles = troubles{
	groups.TroubleShared, groups.TroubleRefused, groups.TroubleOwnerless, groups.TroubleMoving, groups.TroubleRebalancing,
}

// codeTable has a row for each Code. Findings of one severity are shown in this order.
var codeTable = []codeRow{
	{CodeEtcdCorrupt, Error, troubles{groups.TroubleEtcdAlarm},
		"the data of etcd's members differ, so etcd refuses requests; the doctor examines no keys",
		"restore a backup with muster recover; in an external etcd, replace the member that etcdctl alarm list names, then run etcdctl alarm disarm"},
	{CodeEtcdFull, Error, troubles{groups.TroubleEtcdAlarm},
		"etcd has reached its quota and refuses writes, so nobody can join a group, commit offsets that are stored in etcd, or create a topic",
		"run muster registry compact; if that frees too little, delete unused groups and topics, and run it again"},
	{CodeEtcdLimited, Error, nil,
		"etcd takes smaller transactions than Muster sends, so daemons do not start, and large writes fail",
		"restart each member of etcd without --max-txn-ops and --max-request-bytes, or with higher values"},
	{CodeDiskFull, Error, troubles{groups.TroubleDisk},
		"a daemon has no disk space left for logs, so it refuses records",
		"enlarge the disk, delete topics or lower their retention; the daemon resumes by itself"},
	{CodeCoordinatorOffline, Error, troubles{groups.TroubleLogsFailed},
		"a running daemon cannot open or write partitions of the offsets topic, so their groups cannot commit or fetch offsets there",
		"the daemon's log names the cause; raise its limit of open files (ulimit -n), delete topics, or repair its disk"},
	{CodeLogOffline, Error, troubles{groups.TroubleLogsFailed},
		"a running daemon cannot open or write partitions that it leads, so their producers and consumers wait",
		"the daemon's log names the cause; raise its limit of open files (ulimit -n), delete topics, or repair its disk"},
	{CodeMemberInClassicGroup, Error, nil,
		"a consumer has registered in a group of Kafka clients, so both read the same records; older Muster consumers ignore the protocol key",
		"stop the named consumer, then upgrade it or give it another group"},
	{CodeOldZooKeeperUnreachable, Error, troubles{groups.TroubleOldZooKeeper},
		"no daemon reaches the ZooKeeper of --zookeeper-from, so no group can change sides, and new groups wait; groups that Muster has go on",
		"start that ZooKeeper or a daemon with the flag; if it is switched off for good, restart each of those daemons without the flag"},
	{CodeCutoverBlocked, Error, troubles{groups.TroubleCutoverBlocked},
		"a group cannot move between ZooKeeper and Muster, so its consumers may read nothing; it is a notice for the first 10 s",
		"remove the named cause; the group then moves by itself"},
	{CodeKafkaUnreachable, Error, troubles{groups.TroubleKafkaDown},
		"a daemon gets no answer from the Kafka of --kafka, so it can neither write nor read records",
		"if all daemons have this finding, check Kafka and the daemons' credentials; otherwise check that daemon's network and its --kafka flags"},
	{CodeKafkaRefuses, Error, troubles{groups.TroubleKafka},
		"Kafka refuses the daemons a topic or a group, usually because their user lacks a permission",
		"grant the user of --kafka-user Describe, DescribeConfigs, Read and Write on the topic, or Describe and Read on the group"},
	{CodeKafkaNoLeader, Error, nil,
		"a partition has no leader in Kafka, so its producers and consumers wait",
		"start the broker of Kafka that has the partition; muster topics describe shows the replicas"},
	{CodeKafkaGroupShared, Error, troubles{groups.TroubleKafka},
		"Kafka's own clients are using the group while consumers at Muster use its offsets in the registry, so both read the same records",
		"stop one side; to hand the group over, first move its offsets to Kafka with muster offsets migrate"},
	{CodeKafkaGroupTaken, Error, troubles{groups.TroubleKafka},
		"Kafka's own clients are using the group, so its consumers at Muster wait and read nothing",
		"stop the side that should not read; the consumers at Muster resume when Kafka's clients have left"},
	{CodeKafkaGroupKept, Error, troubles{groups.TroubleKafka},
		"Kafka's own clients wait and read nothing, because a daemon holds the group after a commit or a fetch that named no member",
		"if the group has members at Muster, run muster offsets migrate; stop its readers there, and run muster offsets release"},
	{CodeTopicNotInKafka, Error, nil,
		"a topic's record names replicas, but daemons with --kafka keep no records, so nobody serves the topic",
		"delete it with muster topics delete, and create it again with a current muster, which makes it in Kafka"},
	{CodeTargetNotStored, Error, nil,
		"the coordinator cannot store the next target of a consumer-protocol group, so new members get no partitions and those of departed ones stay unread",
		"remove the named cause; if the group is too large for its store, split it or raise max.message.bytes of the offsets topic"},
	{CodeClientsIncompatible, Error, nil,
		"a group has clients that cannot agree on an assignment, so a rebalance may fail or leave partitions unread",
		"stop one kind, or give it another group; of ZooKeeper's clients, only Kafka's JVM consumer can share one with other kinds"},
	{CodeZooKeeperMemberStuck, Error, nil,
		"a consumer of Kafka 0.8 has not claimed its share; after rebalance.max.retries attempts it gives up and reads nothing",
		"if another owner is named, check that one: its release wakes the consumer; otherwise read the consumer's log and restart it; " +
			"all members need the same partition.assignment.strategy, which must be range beside Muster's members"},
	{CodeStandInWithoutMember, Error, nil,
		"a mixed group has a proxy member for a Kafka client that is no member, so nobody reads the proxy member's partitions",
		"only the group's coordinator can remove a proxy member's keys safely, and its log says why it has not; restart that daemon"},
	{CodeStandInsUnattended, Error, troubles{groups.TroubleDaemonDown, groups.TroubleDaemonSilent},
		"the coordinator of a mixed group does not answer, so its Kafka clients cannot commit, and their partitions cannot move",
		"start its daemon, or any daemon if the offsets topic is in etcd; if its disk is gone for good, stop the Kafka clients and run muster registry repair KEY --delete"},
	{CodeMixedOutsideDual, Error, nil,
		"a mixed group is not in phase dual, so a partition that moves to another kind of member may start at an old offset",
		"stop one kind of members, or return to phase dual; muster offsets migrate status names the step"},
	{CodeOwnerWithoutMember, Error, nil,
		"an owner key names a consumer that is not registered, so no member may claim the partition",
		"repair it; the members claim the partition at once"},
	{CodeOwnerWithoutLease, Error, nil,
		"an owner key has no lease, so it would outlive its owner and block a takeover",
		"repair it: the key gets the lease of the member that it names, or is deleted if it names none"},
	{CodeOwnerOtherLease, Error, nil,
		"an owner key names a registered member but has another session's lease: two processes may share one consumer id",
		"find the second process (muster registry get shows the lease) and stop it"},
	{CodeOwnerOfDeletedTopic, Error, nil,
		"an owner key names a topic that does not exist",
		"repair it; if the key returns, restart the consumer that missed the deletion"},
	{CodeOwnerUnknownPartition, Error, nil,
		"an owner key names a home broker and partition number that the topic record does not have",
		"repair it; if it comes back, restart the consumer that the key names"},
	{CodeMemberWithoutLease, Error, nil,
		"a registration has no lease, so it would outlive its process; the members ignore it",
		"repair it; a running process registers again by itself"},
	{CodePartitionUnowned, Error, assignmentTroubles,
		"the member assigned to this partition did not claim it during the check, so nobody reads it",
		"check the named member's log, and restart the member if it hangs"},
	{CodePlacementFaulty, Error, troubles{groups.TroubleOrderIgnored, groups.TroubleOnlyDrained},
		"a member ignores a pause or a drain, or a topic's only subscribers are drained",
		"upgrade or stop the named member, or end the pause or the drain; for an unread topic, start another member or undo a drain"},
	{CodeMemberInOtherStore, Error, nil,
		"a member commits to a store that its group does not read, so the next owner of its partitions starts at an old offset",
		"muster offsets migrate status names the member; restart it without offsets.storage and dual.commit.enabled, or with those of its group"},
	{CodeOffsetBelowZero, Error, nil,
		"an offset is negative, so the group cannot start from it",
		"repair it: the offset is deleted, and the group starts according to auto.offset.reset"},
	{CodeOffsetPastEnd, Error, troubles{groups.TroublePastEnd},
		"the group has committed an offset past the end of the log: the log lost records, or the topic was deleted and created again",
		"decide where the group should continue, stop its consumers, and set the offset"},
	{CodeBrokerWithoutLease, Error, nil,
		"a broker record has no lease, so clients keep being sent there and its daemon cannot restart",
		"stop the daemon if it runs, repair the record, then start the daemon"},
	{CodeBrokerSilent, Error, troubles{groups.TroubleDaemonDown, groups.TroubleDaemonSilent},
		"a daemon renews its lease but does not answer at its registered address",
		"check that the address (--advertise) is reachable from here and that the daemon does not hang"},
	{CodeCheckTimedOut, Warning, nil,
		"a daemon was too slow for some checks, so problems may be missing",
		"run the doctor again; if it stays, check the daemons' processors and disks"},
	{CodeStateUnknownLeader, Error, nil,
		"a partition's leader is not one of its replicas, so clients are sent to a broker without the data",
		"repair it if the partition has one replica; otherwise correct the state by hand"},
	{CodeStateUnknownISR, Error, nil,
		"a partition's in-sync list has brokers that are not its replicas",
		"repair it if the partition has one replica; otherwise correct the state by hand"},
	{CodeUnreadableRecord, Error, nil,
		"a value cannot be parsed, so daemons and consumers ignore it",
		"inspect it with muster registry get, and correct or delete it with muster registry repair"},
	{CodeUnreadableName, Error, nil,
		"a key contains a name that is not validly encoded, so it is ignored",
		"delete it with muster registry repair, and find the program that wrote it"},
	{CodeTransactionHanging, Error, nil,
		"a partition has an open transaction that no coordinator knows, as after a restore, so readers of committed records and compaction stop there for ever",
		"run the command in the finding, with --command-config if the listener needs a login; then run the doctor again, which shows only a partition's oldest transaction"},
	{CodeBrokerTooOld, Error, nil,
		"a daemon does not support transactions, although the cluster has used them; as a coordinator it ignores pending offsets, and ends no transaction",
		"upgrade that daemon, or stop it"},
	{CodeDeadLettersStuck, Error, troubles{groups.TroubleDeadLettersStuck},
		"a share group cannot copy failed records to its dead-letter topic, so they stay unfinished, and delivery stops at the limit of in-flight records",
		"create the topic with errors.deadletterqueue.group.enable=true, or start its daemon, or change the group's errors.deadletterqueue.topic.name"},
	{CodeUnreadableAccess, Error, nil,
		"a user, an ACL or the cluster key cannot be parsed; such an ACL may be a deny, so --acls enforce refuses everybody but super users",
		"if a newer Muster wrote the record, upgrade; otherwise create any deny that it stood for, run the command that the doctor names, and create the user or the allow again"},
	{CodeACLsDiffer, Error, nil,
		"a daemon checks ACLs less strictly than another, so clients can do through it what the other would refuse or log",
		"restart it with the same --acls as the others; upgrade it first if it does not know the flag"},
	{CodeCAsDiffer, Error, nil,
		"a daemon's etcd trusts other CAs than another's, so they admit different profiles",
		"install each node's current folder, and restart its daemon"},
	{CodeOldCATrusted, Warning, nil,
		"a rotation of the CAs has not finished or was abandoned, so lost files still work",
		"if it was abandoned, install each node's folder and restart the daemons one at a time; otherwise go on with muster cluster rotate-ca --dir DIR"},
	{CodeRotationUnfinished, Warning, nil,
		"muster cluster rotate-ca has not had its fifth run, which replaces the cluster key",
		"go on with muster cluster rotate-ca --dir DIR; its --status says what the last run has asked for"},
	{CodeSettingsConflict, Warning, nil,
		"two settings of a daemon are each valid, but cannot work together",
		"change one of the named settings, and restart the daemon"},
	{CodeBackupFailing, Warning, nil,
		"a daemon's last automatic backup has failed, so a restore would lose more than one interval",
		"mend the named cause, or restart the daemon with another --backup-dir; the finding ends with the next backup"},
	{CodeTLSFileUnused, Error, troubles{groups.TroubleTLSFile},
		"a daemon cannot use a replaced TLS or login file; its next start may fail",
		"install this node's own file; for a new CA, restart the daemon"},
	{CodeProfileExpiring, Warning, nil,
		"a user's profile expires soon, or has expired",
		"renew or revoke it"},
	{CodeListenerMissing, Warning, nil,
		"a daemon lacks a listener, or gives it another protocol, so that listener's clients cannot reach the daemon's partitions and groups",
		"restart it with a --listener of the same name and protocol as the others"},
	{CodeCertificateExpiring, Warning, troubles{groups.TroubleCertificate},
		"a certificate or CA of a daemon or a running member expires within 30 days and a quarter of its life, or has expired; an expired one fails each new connection",
		"replace the named files, such as with those of muster cluster renew; the daemon reads them again by itself, but needs a restart for a new CA of etcd, Kafka or ZooKeeper"},
	{CodeRegistryOpen, Warning, nil,
		"the daemons restrict their clients, but whoever reaches etcd, such as any user of its machine, can become a super user",
		"start the embedded etcd with https addresses, --etcd-cacert, --etcd-cert and --etcd-key; have an external etcd demand client certificates or passwords"},
	{CodeTransactionUnfinished, Warning, nil,
		"a transaction is decided, but some of its partitions lack their marker, so its producer can begin no other",
		"start the named daemon, or repair its log; if its disk is lost, delete the topic"},
	{CodeTransactionAwaited, Warning, troubles{groups.TroubleTransaction},
		"a transaction that has been open for at least 30 s blocks a group: readers of committed records stop at its first record, and no member can start at a pending offset",
		"restart the named producer, or wait for its timeout; to abort the transaction now, run kafka-transactions.sh forceTerminateTransaction --transactionalId ID"},
	{CodeWindowFull, Warning, troubles{groups.TroubleWindowFull},
		"an unacknowledged record has kept a share group from taking new records of a partition for a whole lock duration",
		"check the member that holds the record; if you stop it, another member gets the record; if such work is normal, raise share.partition.max.record.locks"},
	{CodeRecordFailing, Warning, troubles{groups.TroubleRecordFailing},
		"a share group has been given a record three times or more without acknowledging it, and dead-letters it at the delivery limit",
		"look at the record and at the members' logs; if the work outlasts the lock, renew the lock or raise share.record.lock.duration.ms"},
	{CodeDeadLetters, Warning, troubles{groups.TroubleDeadLetters},
		"a share group has dead-lettered a record in the last 5 minutes, because a member rejected it or it reached the delivery limit",
		"muster groups describe lists such records; after removing the cause, produce them again"},
	{CodeRootMisspelled, Warning, nil,
		"a Go program has keys under another spelling of the root, so a partition can have an owner under each",
		"stop all its copies, create its topics and offsets under the proper root, and correct its Root; then delete the old keys with etcdctl del --prefix"},
	{CodeEtcdFilling, Warning, nil,
		"etcd's database is near its quota, or is never compacted; at the quota etcd refuses writes",
		"run muster registry compact, and start an external etcd with " + etcdclient.CompactionFlags},
	{CodeEtcdLarge, Warning, nil,
		"etcd's database is larger than 2 GiB, so starts, backups and new members are slow",
		"run muster registry compact; if that frees too little, delete unused groups; start an external etcd with " + etcdclient.CompactionFlags},
	{CodeCoordinatorVacant, Warning, nil,
		"partitions of the offsets topic are in etcd, but no daemon took the lead during the check, so their groups cannot commit or rebalance",
		"start a daemon, or upgrade one that is too old; if one runs, its log names the cause"},
	{CodeMoveUnfinished, Warning, nil,
		"partitions of the offsets topic are not yet where muster.store says; those on disk still depend on one daemon",
		"start or upgrade the named daemon; if it runs, its log names the cause, such as a record that is too large for etcd"},
	{CodePartitionStalled, Warning, troubles{groups.TroubleStalled},
		"a partition is stalled: it has had an owner, lag and no commit for at least 30 s, and for longer than its owner usually takes",
		"check the named member: its handler may hang, or nobody reads its output; if you stop it, another member takes over"},
	{CodeMemberWithoutTopic, Warning, troubles{groups.TroubleMissingTopic},
		"no existing topic matches a member's subscription, so it does nothing",
		"compare the subscription with muster topics list; correct it, or create the topic"},
	{CodeGroupTooCostly, Warning, troubles{groups.TroubleTooCostly},
		"a group's registrations are beyond a limit, so daemons and tools do not check its assignment",
		"simplify its filters, or give its members fewer streams and the same subscription; the members work as before"},
	{CodeAdvertisedUnreachable, Warning, nil,
		"a daemon works, but from here its advertised address does not lead to it; for a loopback address this is only a notice",
		"try that address from a client's host; if it fails there too, check --advertise and the proxy or port mapping"},
	{CodeKafkaTopicGone, Warning, nil,
		"Kafka no longer has a topic, or --kafka-topics excludes it, so nobody sees it; the daemons delete its offsets 24 h after Kafka has lost it",
		"if that is intended, wait, or delete the offsets now with muster topics delete; otherwise check Kafka and --kafka-topics"},
	{CodeKafkaOffsetsAhead, Warning, nil,
		"a group keeps its offsets in the registry, but a client has committed larger ones in Kafka; resuming from those would skip records",
		"if the group must still read those records, stop it and run muster offsets migrate with --force backwards; otherwise use --force ahead"},
	{CodeNoLeader, Warning, nil,
		"a partition has no leader, so it cannot be written or read",
		"start the brokers of its replicas"},
	{CodeLeaderNotAlive, Warning, troubles{groups.TroubleDaemonDown, groups.TroubleDaemonSilent},
		"a daemon is not registered, so the partitions that it leads cannot be written or read",
		"start that daemon"},
	{CodeStateMissing, Warning, nil,
		"a partition has no state record, so its first replica counts as the leader",
		"repair it: that state is written"},
	{CodeStateSurplus, Warning, nil,
		"a state record exists for a partition that the topic does not have",
		"repair it: the state is deleted"},
	{CodeCountMismatch, Warning, nil,
		"a broker's partition count differs from the topic record",
		"repair it: the count is corrected; if it happens again, restart the daemon"},
	{CodeCountMissing, Warning, nil,
		"a running daemon has no partition count for a topic",
		"check the daemon's log, and restart it"},
	{CodeCountWithoutLease, Warning, nil,
		"a broker's partition count has no lease, so it would outlive the broker",
		"repair it: the count is deleted; restart the daemon to write it again"},
	{CodeRecordUnderLease, Warning, nil,
		"a persistent key has a lease, so it will vanish with a session and backups omit it",
		"repair it: the key is rewritten without a lease; then find the program that wrote it"},
	{CodeOffsetOfDeletedTopic, Warning, nil,
		"an offset remains for a deleted topic, and would apply to a new topic of that name",
		"leave it if it was kept on purpose; otherwise repair it, naming the code with --only"},
	{CodeOffsetUnknownPartition, Warning, nil,
		"an offset names a home broker and partition number that the topic record does not have, so it is unused",
		"leave it if the partition will be added; otherwise repair it, naming the code with --only"},
	{CodeRestOfDeletedTopic, Warning, nil,
		"settings, states or counts remain from a deleted topic, and would apply to a new topic of that name",
		"repair it: they are deleted"},
	{CodeZooKeeperTreeFull, Warning, nil,
		"the ZooKeeper port refuses new nodes",
		"delete unused groups or nodes, or raise the memory or --zookeeper-max-bytes"},
	{CodeZooKeeperSASL, Warning, nil,
		"a client has tried SASL at the ZooKeeper port within 6 minutes, and cannot start",
		"remove its JAAS section Client"},
	{CodeCutoverSplit, Warning, troubles{groups.TroubleCutoverSplit},
		"a group has consumers in ZooKeeper and at Muster, and only those in ZooKeeper read; it is a notice for the first 10 minutes",
		"move the consumers on the named hosts to Muster, or move the group by force with muster cutover take"},
	{CodeCutoverStray, Warning, troubles{groups.TroubleCutoverStray},
		"consumers have registered in ZooKeeper for a group that Muster has, and get it when its members at Muster stop; it is a notice for the first 30 s",
		"stop the consumers on the named hosts or point them to Muster, unless you are rolling the group back"},
	{CodeRebalanceStuck, Warning, assignmentTroubles,
		"a group of Kafka clients waited in one rebalance during the whole check, so its partitions may be unread",
		"check the named member, and stop it if it hangs; the coordinator goes on after its session or rebalance timeout"},
	{CodeAssignmentFaulty, Warning, assignmentTroubles,
		"a partition of a Kafka group is assigned to nobody, or to several members",
		"muster groups verify lists the partitions; classic members notice new ones within metadata.max.age.ms; otherwise check their assignor"},
	{CodeMembersUnknown, Warning, troubles{groups.TroubleUnknown, groups.TroubleDaemonDown, groups.TroubleDaemonSilent},
		"the coordinator of a Kafka group does not answer, so its members cannot commit or rebalance, and no consumer may register",
		"start its daemon, or any daemon if the offsets topic is in etcd; if its disk is gone for good, stop the members and delete the key by naming the code with --only"},
	{CodeProtocolKeyStale, Warning, nil,
		"a group has the protocol key but no members of Kafka's group protocol, so consumers are refused for no reason",
		"the coordinator removes the key at its next start or check for expired offsets, and logs why it cannot; or repair it"},
	{CodeProtocolKeyMissing, Warning, nil,
		"a group has members of Kafka's group protocol but no protocol key, so consumers could register beside them",
		"restart the coordinator, or wait for its next check for expired offsets; it then writes the key, unless a consumer is registered"},
	{CodeStoresDiffer, Warning, nil,
		"a group commits to both stores but one stays behind, so switching to that store would lose commits",
		"repeat the migration step, which copies the offsets; if it happens again, find the client that commits without Muster"},
	{CodeResetNotObeyed, Warning, nil,
		"the owner of a partition has not applied a requested reset; the next owner will, possibly much later",
		"check the owner's log, or delete the request by naming the code with --only"},
	{CodeDeletionUnfinished, Warning, nil,
		"the deletion of a topic has stalled, so no topic of that name can be created",
		"start a daemon, which finishes the deletion, or delete the topic again"},
	{CodeOffsetBeforeStart, Notice, nil,
		"retention deleted records that the group had not read; it continues according to auto.offset.reset",
		"nothing if the group is unused; otherwise consume faster or keep records longer"},
	{CodeCertificateUnfit, Notice, nil,
		"--tls-cert is not for a listener's advertised host, or not for servers, so only clients that skip this check can connect",
		"replace the file with a certificate for that host and serverAuth, or correct --listener-advertise"},
	{CodeGroupInBothStores, Notice, nil,
		"a group is migrating between the registry and __consumer_offsets, and commits to both",
		"nothing; muster offsets migrate status shows the next step"},
	{CodeShareGroupsRefused, Notice, nil,
		"the daemons refuse share groups while one of them is too old, or an ordinary topic has the name __share_group_state; it is an error if the cluster has had share groups",
		"upgrade or stop that daemon; or copy what you need from that topic, and delete it"},
	{CodeOffsetsSetAside, Notice, nil,
		"a topic has a new id in Kafka, and nothing proves that it has its old log, so a group's offsets were set aside",
		"if the topic was not created anew, stop the group, save the key's value in a file, and run muster offsets import; then delete the key"},
	{CodeKafkaGroupUnknown, Notice, nil,
		"a group keeps its offsets in the registry, where Kafka does not see them, so a client that connects to Kafka itself would not resume where the group has stopped",
		"before you start such a client, move the offsets to Kafka with muster offsets migrate"},
	{CodeTopicAwaited, Notice, troubles{groups.TroubleMissingTopic},
		"one of a member's topics does not exist; the member works on the others and waits for it",
		"nothing if the topic is yet to be created; otherwise correct the subscription"},
	{CodePlacementInForce, Notice, nil,
		"a group has paused partitions, drained members or a reserved place; a pause or a drain never ends by itself",
		"nothing while it is needed; otherwise resume the partitions before retention deletes their records, or undo the drain"},
	{CodeCoordinatorsOnDisk, Notice, nil,
		"the offsets topic is on disk, so groups wait while their coordinator's daemon is down; in etcd, another daemon would take over",
		"run muster topics alter __consumer_offsets --config muster.store=etcd"},
	{CodeEtcdOutdated, Notice, nil,
		"this version of etcd has known faults in leases or reads, or hides its size from Muster",
		"upgrade etcd"},
	{CodeUnknownKey, Notice, nil,
		"an unknown key is among Muster's keys",
		"find the program that wrote it"},
}
