package share

import (
	"bytes"
	"cmp"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/partition"
)

// The session epochs that open and close a share session.
const (
	OpenEpoch  = 0
	CloseEpoch = -1
)

// A Request is a ShareFetch or a ShareAcknowledge.
type Request struct {
	Group, Member string
	Epoch         int32 // of the session
	Renewals      bool  // IsRenewAck
	Partitions    []RequestPartition
	Fetch         *Fetch // nil for ShareAcknowledge

	// MayRead returns the reason why the client cannot read a topic.
	MayRead func(topic uuid.UUID) error
}

// A RequestPartition is a partition that a request names. A ShareFetch adds it to the session.
type RequestPartition struct {
	Partition
	Acknowledgements []Acknowledgement
}

// Fetch has the fields that only a ShareFetch has.
type Fetch struct {
	Want
	MaxWait            time.Duration
	MinBytes, MaxBytes int
	Forgotten          []Partition

	// Followed and Draining end the wait; see wire.Request.
	Followed, Draining <-chan struct{}
}

// A Response answers a Request. It lists the partitions that have news, sorted by topic and number.
type Response struct {
	LockDuration time.Duration
	Partitions   []*ResponsePartition
}

// A ResponsePartition is one partition of a Response. The caller must release its Records.
type ResponsePartition struct {
	Partition
	FetchErr, AcknowledgeErr error
	Records                  []partition.Region
	Acquired                 []Acquired
}

// Compare orders partitions by topic and number.
func (p Partition) Compare(q Partition) int {
	return cmp.Or(bytes.Compare(p.Topic[:], q.Topic[:]), cmp.Compare(p.Number, q.Number))
}
