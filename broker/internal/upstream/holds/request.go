package holds

import (
	"context"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/registry"
)

// Errors of a Request. Any other error wraps COORDINATOR_NOT_AVAILABLE, REQUEST_TIMED_OUT, or
// the code with which Kafka refuses the group.
var (
	// ErrTaken means that clients of Kafka read the group, or the partitions of the request.
	ErrTaken = fmt.Errorf("upstream clients are using the group: %w", kerr.UnknownMemberID)
	// ErrChanged is the error of an Offset whose expected value does not stand.
	ErrChanged = fmt.Errorf("the offset has changed: %w", kerr.IllegalGeneration)

	errMoved      = fmt.Errorf("the group has another coordinator: %w", kerr.NotCoordinator)
	errUsed       = fmt.Errorf("a client has used the group meanwhile: %w", kerr.CoordinatorLoadInProgress)
	errOverloaded = fmt.Errorf("%d requests of the group wait for Kafka: %w", maxQueued, kerr.CoordinatorLoadInProgress)
	errTooMany    = fmt.Errorf("this daemon holds %d groups, which is its limit: %w", maxGroups, kerr.CoordinatorNotAvailable)
	errNotYet     = fmt.Errorf("the upstream group is not held yet: %w", kerr.CoordinatorLoadInProgress)
	errUnanswered = fmt.Errorf("no response from Kafka in time: %w", kerr.RequestTimedOut)
)

// unavailable has the text of its cause but not its code, which is about the holder and would
// mislead a client.
type unavailable struct{ error }

func (unavailable) Unwrap() error { return kerr.CoordinatorNotAvailable }

// Kind says what a Request asks for.
type Kind int

// The kinds of requests.
const (
	// Acquire succeeds once Kafka has confirmed that the hold covers the partitions of Offsets.
	// A consumer may then start to read them. It is only for members.
	Acquire Kind = iota
	// Commit stores Offsets.
	Commit
	// DeleteOffsets removes the offsets of the partitions of Offsets.
	DeleteOffsets
	// DeleteGroup releases the group, and deletes it in Kafka.
	DeleteGroup
	// Release makes the holder leave the group, also if another daemon has joined it.
	Release
)

// Sender says how long a Request keeps its group held.
type Sender int

// The senders of requests.
const (
	Outsider Sender = iota // a client that may be no member here
	Member                 // a member here, or a client that joins
	Tool                   // reads no records, and so needs no hold
)

// Offset is a group's position in a partition.
type Offset struct {
	registry.TopicPartition
	TopicID  uuid.UUID
	Offset   int64
	Epoch    int32
	Metadata string
	Time     int64 // of the commit, in ms since 1970; -1 if unknown, since Kafka does not tell

	// Lasting means that Kafka does not expire the offset. The holder sets it.
	Lasting bool
	// Copy means that the offset has this cluster's private.CopyMark, and counts as none. The holder sets it.
	Copy bool
	// PlainMark means that Kafka has the offset with a mark in the plain form; see Renewal. The holder sets it.
	PlainMark bool

	Expects  bool // the commit is to replace exactly the offset Expected, -1 for none
	Expected int64

	Err error // the result for this partition
}

// Current returns the offset that a commit would replace, or -1.
type Current func(p registry.TopicPartition, topicID uuid.UUID) int64

// A Request is work for the holder of a group, which does it in the order of submission.
type Request struct {
	Kind    Kind
	Group   string
	Shard   int32 // the group's partition of __consumer_offsets at the daemons
	Sender  Sender
	Offsets []Offset // each partition once
	// Lasting asks for a Commit that does not expire; see lasting.go.
	Lasting bool
	// Client names a sender that no list of members shows, so that Describe can tell who waits.
	Client string

	// Admit, if set, may refuse a Commit when its turn has come. It must not block.
	Admit func(Current) error
	// AsOf is when the caller of DeleteGroup or Release began to check that the group has no
	// members. The request fails if a client has used the group since.
	AsOf time.Time

	// WasHeld is the result of a Release.
	WasHeld bool

	deadline time.Time
	unsure   bool // Kafka may have stored the commit, so it is sent again as it was
	alone    bool // Kafka has found a batch with this commit too large
	ended    bool
	err      error
	done     chan struct{}
}

// Wait returns the error of the request as a whole. Its results may be read if that is nil.
func (r *Request) Wait(ctx context.Context) error {
	select {
	case <-r.done:
		return r.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (r *Request) end(err error) {
	if !r.ended {
		r.ended, r.err = true, err
		close(r.done)
	}
}

// needsHold reports whether the sender reads records.
func (r *Request) needsHold() bool { return r.Kind == Acquire || r.Kind == Commit && r.Sender != Tool }

// endsHold reports whether the holder must leave the group for r.
func (r *Request) endsHold() bool { return r.Kind == Release || r.Kind == DeleteGroup }
