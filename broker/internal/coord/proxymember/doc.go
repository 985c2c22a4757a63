// Package proxymember lets the Kafka clients of a group in phase dual share it with members in the
// registry. The consumer of Kafka 0.8 cannot be told its share, so the registry decides: each Kafka
// client gets a stand-in there, which is a registration and the owner keys of what it may read.
//
// A Kafka client reads a partition only while the group has the protocol key, or a stand-in has
// the partition's owner key. Clients go on reading while their coordinator moves, so these keys have
// a lease of their own, and all that matters is in the registry or in the coordinator's log. Each
// round compares the two and takes the next step (plan.go). A new coordinator just does the same.
//
// # Offsets
//
// A Kafka client's commit to a partition that it does not own is acknowledged, logged and not
// stored. Kafka accepts such commits, so applications do not expect an error. A client that does
// not name itself is refused if a Kafka client owns the partition, or subscribes to it while it has
// no owner.
//
// Many Kafka clients commit nothing for a partition from which they have read nothing, and the next
// owner might start at the log's end. So a claim or release gives such a partition the log's start,
// if both kinds subscribe to its topic.
//
// # Pauses
//
// At each change of members, the consumer of Kafka 0.8 releases all its partitions, and reads
// nothing until its whole new share is free. Muster's consumers, cooperative clients and clients of
// the consumer protocol keep reading what does not move.
//
//   - Clients of the consumer protocol are told a heartbeat interval of at most 1 s in phase dual.
//   - The join of a classic client without partitions waits up to 1 s for its share.
//   - The ZooKeeper port holds an old consumer's read of an offset for up to 10 s, until the
//     stand-in has released the partition. A consumer with offsets.storage=kafka and
//     dual.commit.enabled=false makes no such read, and tries again after its rebalance.backoff.ms.
//
// # Failures
//
//   - The coordinator restarts or moves. The stand-ins stay, and Kafka clients keep reading. The
//     next coordinator adopts them, and removes those without a member.
//   - The coordinator is down, or etcd is unavailable or full. Commits fail or wait, and no
//     partition moves to or from a Kafka client. The stand-ins expire after 7 days without a
//     coordinator.
//   - The stand-ins' keys are deleted, or lost in a restore. The coordinator writes them again. If
//     a member of the registry has claimed a partition first, both read it until the Kafka client's
//     next heartbeat.
package proxymember
