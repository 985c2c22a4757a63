// Package api handles Kafka's requests. Each request has a file that is named by its key, opens
// with its behaviour and its notes per version, and registers its own version range. not_served.go
// lists the rest. Only the daemon needs this package.
//
// # Rights
//
// A refusal is error 29 for a topic, 30 for a group, 53 for a transactional id and 31 for the
// cluster. The rest of the request is served.
//
// These requests need a right on the topic:
//
//   - Produce: write. With acks=0, a refusal closes the connection.
//   - Fetch, DescribeProducers: read.
//   - Metadata, DescribeTopicPartitions, ListOffsets describe.
//   - OffsetForLeaderEpoch: describe, or cluster-action on the cluster.
//   - CreateTopics, and a Metadata request that creates a topic: create, or that on the cluster.
//     The response of CreateTopics has settings only with describe-configs.
//   - CreatePartitions: alter.
//   - DeleteTopics: delete, or that on the cluster. Without the latter, a topic that is given by
//     name also needs describe.
//   - DeleteRecords: delete.
//
// These need a right on the group:
//
//   - FindCoordinator, DescribeGroups: describe.
//   - ConsumerGroupDescribe, ShareGroupDescribe: describe. On each topic: describe on all that are
//     assigned, or the group gets error 29.
//   - JoinGroup, SyncGroup, Heartbeat, LeaveGroup: read.
//   - ConsumerGroupHeartbeat, ShareGroupHeartbeat: read. On each topic: describe on all that it
//     names, or the request gets error 29.
//   - OffsetCommit, ShareFetch, ShareAcknowledge, AlterShareGroupOffsets read. On each topic: read.
//   - OffsetFetch, DescribeShareGroupOffsets describe. On each topic: describe.
//   - OffsetDelete, DeleteShareGroupOffsets delete. On each topic: read.
//   - DeleteGroups: delete.
//
// InitializeShareGroupState, DeleteShareGroupState and ReadShareGroupStateSummary need
// cluster-action on the cluster.
//
// These need a right on the transactional id:
//
//   - FindCoordinator, ListTransactions: describe.
//   - DescribeTransactions: describe. It lists only topics with describe.
//   - InitProducerId, EndTxn: write.
//   - Produce, AddPartitionsToTxn 0 to 3: write, and write on each topic.
//   - AddOffsetsToTxn: write, and read on the group.
//   - TxnOffsetCommit: write, and read on the group and each topic.
//   - AddPartitionsToTxn 4 and 5: only cluster-action on the cluster.
//   - WriteTxnMarkers: only alter or cluster-action on the cluster.
//
// The other requests need:
//
//   - ApiVersions, SaslHandshake, SaslAuthenticate, DescribeCluster, delegation tokens, the brokers
//     in Metadata: none.
//   - DescribeConfigs: describe-configs on the topic or group; for a broker, a logger or client
//     metrics, on the cluster.
//   - AlterConfigs, IncrementalAlterConfigs: alter-configs, likewise.
//   - ListConfigResources, DescribeClientQuotas: describe-configs on the cluster.
//   - AlterClientQuotas: alter-configs on the cluster.
//   - InitProducerId without a transactional id: write on any topic, or idempotent-write on the
//     cluster.
//   - DescribeLogDirs, ListPartitionReassignments, DescribeQuorum, DescribeAcls,
//     DescribeUserScramCredentials: describe on the cluster.
//   - CreateAcls, DeleteAcls, AlterUserScramCredentials: alter on the cluster.
//   - AlterPartitionReassignments, AlterReplicaLogDirs, ElectLeaders, UpdateFeatures: alter on the
//     cluster.
//   - UnregisterBroker, UnregisterController, AddRaftVoter, RemoveRaftVoter: alter on the cluster.
//
// A change of users or ACLs needs its right also with --acls log and off, because it would outlast that mode.
//
// # What a client without a right sees
//
//   - A name without describe gets the same refusal whether it exists or not. A topic that is asked
//     for by its id gets error 29 without its name.
//   - The rights on the cluster show more. With describe, ListGroups has all groups and
//     DescribeLogDirs all topics. ListConfigResources has all topics too.
//   - DescribeGroups shows the topics of a classic or registry group's members, whatever the rights
//     on those topics.
//   - The fields for authorized operations have what the client is served, which is everything with
//     --acls log and off.
//
// # After a change of rights
//
//   - a fetch session: The next request checks all its partitions. Only the same login from the
//     same address can use the session.
//   - a fetch that waits: It is checked again before the response, so it returns no record from
//     after a revocation.
//   - a regular expression in a consumer-protocol group: It matches only topics with describe, and
//     is matched again at the next heartbeat.
//
// Members with the same expression share its matches, by the rights of the first that the
// coordinator has heard. Give them the same rights. A member with fewer can be assigned partitions
// that it cannot read.
//
// # Rights for private fields
//
// Muster's client ids and private fields give no rights. Some fields need one more than their
// request. A process with the cluster key has them all.
//
//   - 10011 and 10012 of ApiVersions, 10031 and 10032 of Metadata: describe on the cluster. Without
//     the right: The field is ignored.
//   - 10021 of DescribeGroups, for a consumer-protocol group: describe on the cluster. Without the
//     right: error 31.
//   - 10001 of OffsetFetch, which fences earlier owners: read on the group and the topic. Without
//     the right: error 30 or 29.
//   - 10005 of OffsetCommit, which names the client of a forwarded commit: cluster-action on the
//     cluster. Without the right: The field is ignored.
//   - 10041 of WriteTxnMarkers, without which a marker can only abort: cluster-action on the
//     cluster. Without the right: error 31.
//
// # Where refusals differ from Kafka
//
//   - OffsetFetch 1 for a forbidden topic, from a client that has neither logged in nor named its
//     software. Muster: error 14. Kafka: error 29.
//   - AlterUserScramCredentials names a user twice, and a change is also invalid. Muster: error 92.
//     Kafka: may have that change's error.
//   - Produce names a forbidden transactional id, but has no transactional batch. Muster: error 53.
//     Kafka: served.
//   - AlterConfigs for a logger, without the right. Muster: error 31. Kafka: error 42.
//   - DescribeUserScramCredentials with a null list, without the right. Muster: error 31. Kafka: no
//     response.
package api
