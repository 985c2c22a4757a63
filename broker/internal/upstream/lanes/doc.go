// Package lanes writes the records of clients to Kafka.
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
package lanes
