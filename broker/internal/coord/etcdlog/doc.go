// Package etcdlog stores the partitions of a coordinator's topic in etcd, one key for each live
// record. A Log shows those keys as a fully compacted partition.
//
// Only the daemon named in a partition's state may write. Every transaction compares the
// state's revision, so nothing of a former leader arrives after its successor has taken over.
//
// A transaction whose result is unclear may still be applied later, after newer records. The
// writer therefore repeats it until there is a result, and the repetition also rewrites the
// states. Their new revisions refuse all earlier attempts. Applying a transaction twice in a row
// is harmless.
//
// A transaction that etcd refuses for good is not repeated; see Writer.store.
//
// # Reads
//
//   - A read is confirmed. OffsetFetch and the descriptions of groups wait for a linearizable read
//     of the state that was sent after the request came.
//   - A heartbeat needs a confirmation from the last 3 s. Daemons read their states twice a second,
//     so idle groups cause no writes. A new leader adds those 3 s to the first session of each
//     member.
//
// Readers at the end get every record from the newest 512 KiB of each partition, which the leader
// keeps in memory. A reader that is further behind, or away during a change of leader, gets only
// the newest record of each key and may miss a tombstone, as in Kafka after delete.retention.ms.
//
// kcat sees the end of a partition only in a response without records. It needs
// fetch.wait.max.ms=0, or it may never exit while a group commits often.
//
// # Large commits
//
// One transaction has up to 2,000 records or 1 MiB. A larger commit takes several, so a failure can
// leave a part of it stored. It is acknowledged only as a whole.
package etcdlog
