package private

import "github.com/twmb/franz-go/pkg/kmsg"

// TagShare belongs to DescribeShareGroupOffsets and ReadShareGroupStateSummary. At the top of a
// request it is the number of dead letters that the caller wants for each partition. In a partition
// of the response it is a SharePartition. Both are JSON.
const TagShare = 10061

// TagTicket is empty in ReadShareGroupStateSummary, and asks for a ticket in the response.
// InitializeShareGroupState and DeleteShareGroupState present it; see share.Tickets.
const TagTicket = 10064

// TagShareHistory is a tagged field of the records in ShareStateTopic; see package grouprecord.
const TagShareHistory = 10061

// These are tagged fields of a share group's list of partitions in OffsetsTopic; see grouprecord.ShareTopics.
const (
	TagStateEpoch = 10062
	TagFirstSize  = 10063
)

// MaxDeadLetters is how many dead letters a share-partition remembers.
const MaxDeadLetters = 100

// A SharePartition describes a partition as one share group sees it. Times are milliseconds since
// 1970 by the clock of the partition's leader, so ages count from NowMs.
type SharePartition struct {
	NowMs    int64 `json:"now"`
	Start    int64 `json:"start"` // the first unfinished offset; -1 before the group's first fetch
	LogStart int64 `json:"log_start"`
	End      int64 `json:"end"`                // the high watermark, or with read_committed the last stable offset
	Finished int64 `json:"finished,omitempty"` // offsets after Start that are finished
	Lag      int64 `json:"lag"`                // unfinished offsets from LogStart to End; -1 if Start is

	FinishedMs  int64 `json:"finished_at,omitempty"` // when a record was last finished
	InFlight    int64 `json:"in_flight,omitempty"`   // records that members hold
	Redelivered int64 `json:"redelivered,omitempty"` // deliveries after a record's first that have ended, since the last reset
	GivenUp     int64 `json:"given_up,omitempty"`    // rejected and exhausted records since the last reset

	Oldest  *ShareRecord `json:"oldest,omitempty"`  // the first unfinished record that was delivered
	Failing *ShareRecord `json:"failing,omitempty"` // the unfinished record with the most deliveries, if that is above one
	// FullMs is since when Start stands still although the window is full and more records wait.
	FullMs int64 `json:"full_since,omitempty"`

	DeadLetters []DeadLetter `json:"dead_letters,omitempty"` // the latest, oldest first
	Problem     string       `json:"problem,omitempty"`      // why dead letters cannot be copied to their topic

	// These are the group's settings at the leader.
	LockMs        int64 `json:"lock"`
	DeliveryLimit int   `json:"delivery_limit"`
	MaxLocks      int   `json:"max_locks"`
}

// A ShareRecord is an unfinished record.
type ShareRecord struct {
	Offset     int64  `json:"offset"`
	Deliveries int16  `json:"deliveries"`
	Member     string `json:"member,omitempty"` // its holder, if it has one
}

// A DeadLetter is a record that a share group has given up.
type DeadLetter struct {
	Offset     int64  `json:"offset"`
	AtMs       int64  `json:"at"`
	Deliveries int16  `json:"deliveries"`
	Rejected   bool   `json:"rejected,omitempty"` // if not, it has reached the delivery limit
	Member     string `json:"member,omitempty"`   // its last holder
}

// AskShare adds the question for SharePartitions to the tags of a request.
func AskShare(tags *kmsg.Tags, deadLetters int) { setJSON(tags, TagShare, deadLetters) }

// SetShare adds p to the tags of a partition in a response.
func SetShare(tags *kmsg.Tags, p SharePartition) { setJSON(tags, TagShare, p) }
