// Package storage is the log of one partition on disk. It has record batches in segments
// with Kafka's file layout, sparse indexes by offset and by time, the state of idempotent
// producers and their transactions, and recovery after a crash. Only the daemon needs this package.
//
// A caller may rely on the following:
//
//   - Append writes to the operating system and returns. All appends that arrive during one
//     sync share the next. With a Journal, many logs share it, and may buffer appends.
//   - Durable is the offset below which everything is synced. Reads never go past it, so
//     nobody sees a record that a crash may lose.
//   - CommittedRegion stops at the oldest transaction without a durable marker, and lists the
//     aborted ones. An open transaction outlasts retention and the expiry of producers.
//   - A segment, its indexes and the directory are synced before the next segment gets its
//     first byte. So only the newest segment can be torn.
//   - A failed sync is never repeated, because the next one may succeed although the pages
//     are lost. The log cuts off the unsynced records, stays readable, and refuses appends
//     until it is closed and opened again (TryDisk, After).
//   - A full disk is not a failure. The log undoes the write, and refuses appends until there
//     is room.
//   - Read checks every batch against its CRC. A Region is sent unread, so the client finds
//     any damage, by the same CRC. A file stays open until its last Region is released, even
//     if the log is closed or deleted.
//
// All disk access goes through FS, so that tests can inject faults: MemFS forgets what was
// not synced, and FaultFS returns errors.
//
// # Files
//
// A partition's directory has the files below, some only when they are needed. The journal and
// Muster's own files carry a file version, which is 0, except in the snapshots of a log that has
// had a transaction.
//
//   - <offset>.log (Kafka's): a segment of record batches (magic 2); the daemon converts older
//     message formats.
//   - <offset>.index, <offset>.timeindex (Kafka's): sparse indexes by offset and by time.
//   - <offset>.txnindex (Kafka's): the aborted transactions whose markers are in the segment.
//   - partition.metadata (Kafka's): the topic id.
//   - leader-epoch-checkpoint (Kafka's): the first offset of each leader epoch.
//   - <offset>.producers (Muster's): a snapshot of the idempotent producers' state. Version 1 adds
//     open transactions, each producer's last marker, the offsets of the latest markers, and the
//     length and CRC of each .txnindex.
//   - cluster-id (Muster's, as plain text): the cluster that has served the log, and a revision of its
//     registry. The daemon writes it.
//   - <topic id>.losses (Muster's, as JSON): the daemon's copy of the registry's record of lost records.
//   - clean-close (Muster's): the end of the log at a clean shutdown.
//   - log-start-offset (Muster's): the first readable offset after records were deleted.
//   - recovery-point (Muster's): the first segment that may be unsynced, for topics with flush
//     settings.
//   - min-leader-epoch (Muster's): the leader epoch that began after the last loss of records.
//   - gap-end (Muster's): the offset of the first record of a log that has replaced a lost one.
//   - times-checked (empty): a mark that the time indexes have been checked as described below.
//   - compaction (Muster's): the progress of compaction.
//   - journal-incarnation (Muster's): the id that ties the log to its journal entries.
//
// A marker is Kafka's control batch. Its field for the coordinator's epoch holds the transaction's
// number, or -1 if a tool wrote it.
//
// A log written by release 0.1 may hold compressed batches whose header has -1 as the largest
// timestamp. When the daemon opens a log without times-checked, it reads all batch headers once,
// which lengthens that start. Where the largest timestamp is below the first, it indexes the
// timestamps of the records instead. Lookups by time and retention use those. The batches stay
// unchanged.
//
// # Compaction
//
//   - Records keep their offsets, so the log has gaps. A fetch from a missing offset starts at the
//     next record.
//   - Some batches have no records. Compaction keeps the last batch of each segment, and each
//     producer's last batches so that the daemon recognises retries.
//   - A log that replaces a lost one begins with such a gap; see Options.FirstOffset.
//   - Compaction removes records without a key that were written before the topic became compacted.
//   - If a batch cannot be decompressed, the daemon keeps it unchanged and logs that.
//
// The file "compaction" next to the segments records how far the log is clean. If it is missing or
// belongs to another log, the daemon refuses the compacted log as damaged. Kafka's kafka-dump-log
// reads compacted segments; with --deep-iteration it lists the gaps, as it does for Kafka's own
// logs.
//
// # Transactions
//
//   - Late requests. The coordinator numbers each producer's transactions, and the log remembers
//     the last one that ended. It refuses a delayed batch of that transaction, and acknowledges a
//     delayed marker without writing it.
//   - Timestamps. A marker has the daemon's time. Unlike in Kafka, it does not count for a
//     segment's age, and a search by time does not find it. The question for the largest timestamp
//     can return the last marker, as in Kafka.
//   - Compaction stops before the segment that holds the last stable offset. It removes aborted
//     records, which replace nothing. A marker goes with the last record of its transaction,
//     without waiting for delete.retention.ms. The last marker of a segment or of a remembered
//     producer may stay.
//   - Recovery. When the daemon opens a log, it checks each .txnindex against a CRC in the snapshot
//     of the producers. If one is missing or damaged, it reads all batch headers and markers, and
//     writes the files again.
//
// A partition has at most 100,000 open transactions.
//
// Ordinary topics do not use the journal, because writing every byte twice costs as much as the
// shared sync saves.
package storage
