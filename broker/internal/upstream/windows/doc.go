// Package windows reads partitions from Kafka once for all readers of a daemon, within one limit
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
// conversions, and buffer.go the memory. Windows is the driver. It reads Kafka's responses itself
// (conn.go), so that records go from the socket straight into memory that is already counted.
//
// Invariants:
//   - The buffer counts every byte from before it is read from Kafka until the last response that
//     refers to it is sent. Only a single chunk that is larger than the limit can exceed it.
//   - Requests for memory are served in order, and nobody holds a chunk while waiting for memory.
//   - A reader is at the end of a log only by a recent word of Kafka.
//   - Only Kafka says that an offset is out of range.
//   - Chunks are served only while Kafka has lately confirmed their partition, or does not answer.
package windows
