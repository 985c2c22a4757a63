package produce

import (
	"context"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Values of Request.Acks.
const (
	AcksNone   = 0
	AcksLeader = 1
	AcksAll    = -1
)

// Request is the Produce request of a client. After [Lanes.Send] its owner must not change it, and
// may read the results once Wait has returned nil.
type Request struct {
	Acks  int16
	Parts []Part // in the order of AddSet and AddBatch

	// OnLoss, if set, hears of each part that has failed, even if nobody waits for the request. It must not block.
	OnLoss func(topic string, err error)

	Received time.Time
	// Deadline is when the parts that Kafka has not answered fail with REQUEST_TIMED_OUT. A quota
	// puts it off.
	Deadline time.Time
	// ClientDeadline replaces a later Deadline once the connection has ended. After that time the
	// client has given the request up, and may have sent its records again.
	ClientDeadline time.Time

	// ThrottleMillis is the longest throttle time in Kafka's answers.
	ThrottleMillis int32

	sender *sender
	bytes  int64 // counted against maxHeldBytes
	open   int   // parts without a result
	done   chan struct{}
}

func (r *Request) add(p Partition, b batch) error {
	bytes := r.bytes + int64(cap(b.bytes)) + partBytes
	if bytes > maxHeldBytes {
		return fmt.Errorf("the records of the request take more than %d bytes: %w", maxHeldBytes, kerr.MessageTooLarge)
	}
	r.Parts, r.bytes = append(r.Parts, Part{Partition: p, batch: b}), bytes
	return nil
}

// Wait returns nil once every part has its result. If ctx ends first, the request goes on.
func (r *Request) Wait(ctx context.Context) error {
	select {
	case <-r.done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// abandoned reports whether the client has given the request up.
func (r *Request) abandoned(now time.Time) bool {
	return !now.Before(r.ClientDeadline) && r.sender.ended()
}

// Partition names a partition in Kafka. A topic that is created again has another ID.
type Partition struct {
	Topic  string
	ID     uuid.UUID
	Number int32
}

// Part is what a request writes to one partition.
type Part struct {
	Partition
	Result Result

	batch      batch // until it is queued
	request    *Request
	pieces     int  // batches that Kafka has yet to store; more than one after a split
	placed     bool // Result has the offset of the first piece
	splittable bool // Kafka would take each of its records
	answered   bool
}

// Result is the outcome of a part.
type Result struct {
	// Err wraps a *kerr.Error. Without it, the three numbers are as in a Produce response.
	Err                          error
	Offset, AppendTime, LogStart int64

	// BadRecords are the records for which Kafka refused a batch that was not converted.
	BadRecords []kmsg.ProduceResponseTopicPartitionErrorRecord
}
