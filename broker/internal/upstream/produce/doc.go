// Package produce writes the records of clients to Kafka.
//
// A connection that produces keeps one lane, which has its own connections to Kafka. A lane has
// a queue for each partition, and sends only the head of a queue, so records keep their order.
// It has one request under way to each broker. Batches that arrive meanwhile form the next one.
//
// Old clients give up at the first error, so a lane repeats a batch until the client's time is
// nearly over. A converted batch gets the lane's producer id and a sequence number, by which Kafka
// recognizes a repetition. A batch that Kafka may have stored is repeated only if it has a sequence.
//
//	machine.go, outcome.go   decide what is sent and answered; no I/O
//	split.go                 decides whether a set that is too large goes in pieces
//	batch.go                 converts, joins, splits and stamps batches
//	lane.go, produce.go      drive one machine, and talk to Kafka
//	lanes.go                 assigns lanes to connections, bounds memory, and drains at a stop
//
// # What producers see
//
// Converted batches ask for all in-sync replicas even with acks 0 or 1, so that a change of leader
// loses none. A stalled replica therefore delays old producers, for 15 s at most; after that, or if
// Kafka lacks replicas, the lane settles for the leader.
//
// A set that exceeds max.message.bytes is split if the topic's settings allow each of its records.
// Otherwise, or without the right DescribeConfigs, it is refused and nothing is stored. If Kafka
// fails between two pieces, the producer gets a timeout.
//
// Without a sequence, a batch whose response is lost fails with a timeout. That applies to
// timestamps older than 23 hours, to topics with a message.format.version below 0.11, and if Kafka
// refuses the daemon a producer id.
//
// A partition whose writes keep failing is reported as package retrylog says. A refusal of the records
// themselves counts only with acks=0, because other producers get the error.
//
// An old producer is sent back to the daemon that has its last request, so that its records keep
// their order. Daemons recognize it by its host, its client id and the numbers of its requests.
// A daemon that does not answer the others within 6 s counts as gone.
//
// # At a stop
//
// A daemon that gets SIGTERM first ends the connections of producers that would not repeat a failed
// request, and then waits for its lanes. A rolling restart therefore costs old producers no record
// on their default settings, if they know all daemons.
//
//   - With acks=0, the default of the Scala producer, the daemon resets the connection between two
//     requests, and the producer moves on. A request that crosses the reset is lost, so a producer
//     that never pauses needs acks=1.
//   - Any producer before 0.11 that sets its own client id is taken for a Java producer. Its retry
//     stores its last requests twice.
package produce
