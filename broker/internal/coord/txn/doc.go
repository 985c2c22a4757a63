// Package txn has the state machines of transactions in one partition of __consumer_offsets. A
// [Machine] coordinates transactional ids, and [Offsets] holds the offsets of open transactions.
// They do no I/O and read no clock. Requests return records, and may run more than once.
//
// Each transaction has a number. A partition learns it when it verifies the producer's first write,
// and again from the marker. By comparing the two, it recognizes a write that comes after its marker,
// and a marker that comes a second time.
//
// # Pending offsets
//
//   - If the commit names a member, the group checks its generation or epoch (KIP-447). A member
//     that has lost its partitions therefore cannot commit its output.
//   - A consumer that asks for stable offsets gets UNSTABLE_OFFSET_COMMIT for such a partition, and
//     waits. Other readers get the last committed offset.
//   - Of two offsets for a partition, the one that arrived later counts, whenever its transaction
//     ends.
//   - A group's offsets do not expire while it has a pending one. Deleting an offset, group or
//     topic also deletes the pending offsets.
//
// In every phase of a migration, a pending offset is only in the topic. After the commit, the
// daemon copies it to the registry if the group uses that. The registry never leads, but a crash or
// an outage of etcd can leave it behind until the next commit. In a mixed group, a partition passes
// to an old consumer only after its pending offsets have ended.
//
// An id or a pending offset counts as about 0.6 KB on disk and 1.1 KB in etcd.
//
// # Failures
//
//   - The daemon of a partition is down. The transaction is still decided, and its other partitions
//     get their markers. Its id stays in Prepare…, and can begin no other, until the daemon returns
//     or the topic is deleted.
//
// # Differences from Kafka
//
// The first protocol is that of KIP-98, and the second that of KIP-890. There is no
// __transaction_state, and __consumer_offsets has no markers, so lag monitors see only committed
// offsets.
//
//   - A fenced producer sends InitProducerId with its old epoch, while its successor has a
//     transaction open. Muster: PRODUCER_FENCED, and nothing changes. Kafka aborts and fences the
//     successor.
//   - A commit of the second protocol comes after the timeout. Muster: PRODUCER_FENCED, from which
//     Kafka Streams recovers. Kafka 4.4: INVALID_TXN_STATE.
//   - An EndTxn of the first protocol comes after the producer has added partitions on a newer
//     connection. Muster closes the connection. Kafka ends the open transaction.
//   - A marker comes a second time. In Muster it is acknowledged and not written. In Kafka it can
//     end the next transaction.
//   - A tool's marker says commit. Muster: INVALID_REQUEST. In Kafka it is written.
//   - A transaction times out. In Muster it is aborted at once. Kafka 4.4: within 10 s.
package txn
