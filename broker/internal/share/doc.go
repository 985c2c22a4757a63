// Package share decides which records of a partition go to which member of a share group (KIP-932).
// It has two machines without I/O: a Window has the records in flight of one share-partition, and a
// Table has the stored state of all share-partitions of a daemon. Package delivery drives both.
//
// # Deliveries
//
// A group begins to read a partition at its first fetch there, at the offset that share.auto.offset.reset
// names. Unlike in Kafka, the default is earliest, so a group that sets nothing skips no record. Before that
// fetch the partition has no start offset and no lag.
//
// An acknowledgement takes effect, and is answered, when it is on disk. The acknowledgements of one
// request for one partition succeed or fail together. A member whose lock has run out gets
// INVALID_RECORD_STATE, unless the start offset has already passed the record. After a timeout or a
// disk error, an acknowledgement may have been stored.
//
// From half of the delivery limit on, a batch's records come in smaller portions, and at their last
// delivery one by one. A record that crashes its member therefore does not take its neighbours
// along. This needs a limit of at least 3.
//
// # Dead letters
//
// Each dead letter has the headers __dlq.errors.topic, .partition, .offset, .group, .delivery.count
// and .message. With errors.deadletterqueue.copy.record.enable=true it also has the record's key
// and value, unless the record is deleted, damaged or too large for the topic.
//
//   - A record is finished only when its dead letter is written. After a crash the topic can have
//     it twice. A topic with flush settings can lose it.
//   - The daemon writes dead letters with its own rights. Whoever may change a group's settings can
//     send its records to any topic that has opted in.
//
// # Members
//
// Members send heartbeats to the group's coordinator, as in a consumer-protocol group. The
// assignment only tells them where to fetch, so nothing is revoked. The first heartbeat already
// brings partitions.
//
// The assignor simple gives a new member the partition that its id hashes to, and the rest
// round-robin. With M members and P partitions, each partition has M/P members, rounded up. Unlike
// in Kafka it has at least two, so the records of a member that dies go to another at once. If all
// its members die, it waits for their session timeout. A partition that is added later is read from
// its start.
//
// A name has one kind of group at a time. A share group keeps its name and its offsets until it is
// deleted, and cannot take a name that has other offsets. There is one exception: while it has no
// members, a consumer of the Go library or the ZooKeeper port can run under its name. That consumer
// cannot commit to the topic, and keeps share consumers out until it stops. The share group's state
// is untouched.
//
// # Failures
//
// Members are in __consumer_offsets. The states of records are on the disk of their partition's
// daemon, in its own partition of __share_group_state. An acknowledgement therefore costs one sync,
// and needs neither etcd nor another daemon.
//
//   - A member's process dies. Its connections close, which releases its records. If its machine
//     dies, they wait for their locks.
//   - A daemon is down. Its partitions wait. Their offsets cannot be shown or changed, and the
//     group cannot be deleted.
//   - A daemon restarts, or reopens a log after a disk error. Finished records stay finished. Locks
//     are not stored, so acquired records come again, and after a crash that delivery does not
//     count.
//   - A log loses records. The state is cut back to the log's end, so that new records at those
//     offsets are delivered.
//   - A daemon loses the state, but not the records. The group reads that partition again from the
//     start of its log.
//   - The disk is full. Acknowledgements use the reserve. After that they get error 56, and their
//     records stay locked.
//   - A topic is deleted. Its state goes too. A daemon that has not seen the deletion, or whose
//     registry has only lost the topic, keeps the state for 24 hours of its uptime.
//   - An ordinary topic is named __share_group_state. Share groups are refused until you delete it.
//
// # Memory
//
// All state counts towards --group-max-memory-bytes. A share-partition takes 1.5 KB, and about 100
// bytes for each record in flight whose state differs from its neighbour's.
//
//   - From half of that memory, new groups and share-partitions are refused.
//   - From three quarters, windows shrink to 16 offsets, and keep one dead letter. An
//     acknowledgement that would split a larger window gets error 6, and its records come again.
//   - From seven eighths, new sessions get error 133.
//
// # Format
//
// __share_group_state has Kafka's ShareSnapshot and ShareUpdate records, so kafka-dump-log
// --share-group-state-decoder reads it. It differs from Kafka's topic in these points:
//
//   - Each daemon adds one partition, for the share-partitions of its own logs.
//   - It is compacted. An update has all changes since its snapshot, and beyond 32 changes a
//     snapshot takes its place. A deletion writes a tombstone for both keys.
//   - Its topic id is always 5d1c7a0e-9b32-4f68-a4d7-6c0932e1b85f. With another id, a topic of that
//     name is an ordinary one.
//   - Both records have the private tag 10061. It holds the time of the last finished record (8),
//     the numbers of redeliveries (8) and of records given up (8), and an array of dead letters:
//     offset (8), time (8), deliveries (2), whether it was rejected (1), and member id.
package share
