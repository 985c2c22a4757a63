// Package fetchcache reads partitions from Kafka once for all readers of a daemon, within one limit
// of memory.
//
// A chunk is a run of whole batches of one partition. A reader is served from the chunk that
// covers its offset. If there is none, the reader waits for a job, which fetches a chunk from Kafka
// or converts one to the reader's format. A reader at the end of a log waits for the fetch session
// that follows that partition. The chunks that the session has brought last are the window.
//
//	Read ─► chunk in the reader's format ◄─ conversion ◄─ chunk as it came ◄─┬─ fetch job
//	                                                                         └─ session
//
// The machine makes all decisions, and does no I/O: machine.go has the partitions and their
// routes, read.go the readers, jobs.go and session.go the requests to Kafka, convert.go the
// conversions, and buffer.go the memory. Cache is the driver. It reads Kafka's responses itself
// (conn.go), so that records go from the socket straight into memory that is already counted.
//
// Invariants:
//   - The buffer counts every byte from before it is read from Kafka until the last response that
//     refers to it is sent. Only a single chunk that is larger than the limit can exceed it.
//   - Requests for memory are served in order, and nobody holds a chunk while waiting for memory.
//   - A reader is at the end of a log only by a recent word of Kafka.
//   - Only Kafka says that an offset is out of range.
//   - Chunks are served only while Kafka has lately confirmed their partition, or does not answer.
//
// # What readers see
//
//   - Records that are deleted in Kafka, and a withdrawn right, take effect within 1 s. Compaction
//     takes effect within half of delete.retention.ms, which counts as 2 s to 2 minutes.
//   - A fetch that asks for a wait below 50 ms, as the SimpleConsumer does, is empty only if Kafka
//     confirms it. It waits up to 29 s for a broker that stands still.
//   - A fetch with a longer wait gets NOT_LEADER_FOR_PARTITION if its records have not come after 5
//     s. If other partitions have records, or Kafka throttles it, the partition stays empty until
//     the next fetch.
//   - ListOffsets also waits up to 29 s. From version 1 on it waits only 5 s if another broker has
//     answered for some of its partitions.
//   - Kafka gets 5 s for records in remote storage. A fetch that keeps failing, or stays empty below the
//     end of a log that is not compacted, is reported as package retrylog says.
//   - After Kafka has throttled a fetch, the daemon asks for less, and does not read ahead for a
//     minute.
//
// A response takes at most an eighth of the buffer, or one batch.
package fetchcache
