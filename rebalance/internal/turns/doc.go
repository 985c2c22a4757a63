// Package turns decides which partitions of a consumer get memory and the handler.
//
// A [Machine] takes the events of the workers and of the fetcher, and says what to fetch, open, run and
// drop. It does no I/O, reads no clock, and is not safe for concurrent use.
//
// # Why it exists
//
// A broker returns whole batches for many partitions at once, and a stream's handler takes one record at a time.
// If every partition prefetched freely, memory would grow with their number. If the first to be fetched kept
// the memory, the others would starve behind a slow handler. So the Machine is a scheduler: it applies
// backpressure to fetches, serves the partitions in round-robin order, and preempts one that is slow.
//
// A run is a few records that one partition delivers in a row. A turn is its time slice: it begins with a
// fetch, and ends when the partition holds nothing, or no more than its quota of memory. A partition is
// blocked while it waits for something other than its stream, such as the end of a pause. It then does not
// count against its stream, or one paused partition would stop the others.
//
// # Promises
//
// Memory. Fetched and decompressed batches together take at most [Limits.Total], however many partitions there
// are. A broker sends at least one whole batch, and the streams may depend on each other. So each stream
// may add one poll and one decompressed batch, and the consumer one huge batch. Paused partitions may fill
// [Limits.Pool] once more. A partition that is blocked for another reason keeps what it has fetched.
//
// Wait. While a partition waits for a fetch, for memory or for the handler, no other partition of its
// stream gets that same thing twice. While it waits for a fetch or for memory, a slow turn lasts at most
// as long as turnLimit says, and one run. No stream waits for another, except for a huge batch.
//
// Cost. A fast stream drops nothing, and the Machine makes it copy nothing. A slow stream drops only as much as its
// handler's time pays for.
//
// # Rules
//
//  1. Pool. Batches may be fetched and opened freely until they fill the pool. Memory is then under pressure
//     until a quarter of the pool is free again, so that fetches do not stop and start with each batch.
//  2. Backpressure. Under pressure, a stream fetches only for partitions that hold nothing, and only up to its
//     allowance, which is an equal part of what is reserved for that. It opens one batch beyond the pool,
//     since it could otherwise wait for memory that only its own progress frees.
//  3. Order. The partition whose last run is the oldest gets memory and the handler first. Likewise for fetches.
//  4. Preemption. A slow turn is cut while others wait. The partition keeps a copy of its next records, up to
//     its quota, and fetches the rest again after those.
package turns
