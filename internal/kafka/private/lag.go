package private

import (
	"encoding/json"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// The tagged fields with which tools ask how transactions affect a group. Their values are JSON.
const (
	// TagTail belongs to ListOffsets. At the top of a request it is empty, and asks for a Tail in
	// each partition whose log has had a transaction or a gap. In a partition of the request it lists the
	// offsets for Tail.Markers. At the top of the response it is empty, and says that the logs are
	// in Kafka, which reports no Tail.
	TagTail = 10051
	// TagPending belongs to OffsetFetch. In a group of the request it is empty. In that group of the
	// response it lists the oldest PendingOffset of each partition, if there are any.
	TagPending = 10052
)

// MaxTailOffsets is how many offsets a request may list for one partition.
const MaxTailOffsets = 10_000

// MinGap is the least size of the gap with which a log begins that replaces a lost one.
const MinGap = 1_000_000_000

// A Tail describes the end of a log that has had a transaction or a gap.
type Tail struct {
	End        int64 `json:"end"`              // the high watermark
	Stable     int64 `json:"stable"`           // the last stable offset
	RecordsEnd int64 `json:"records_end"`      // the offset after the last plain or committed record
	GapEnd     int64 `json:"gap_end,omitzero"` // no offset below it has had a record in this log
	// Open is the transaction that begins at Stable, if that is below End.
	Open Open `json:"open,omitzero"`
	// Markers has, for each offset of the request, the number of markers from there to RecordsEnd.
	Markers []int64 `json:"markers,omitempty"`
}

// Open identifies an open transaction.
type Open struct {
	Producer int64 `json:"producer"`
	SinceMs  int64 `json:"since"` // when it wrote the record or the offset
	AgeMs    int64 `json:"age"`   // by the daemon's clock, which the reader's may not match
}

// NewOpen returns an Open with its age at now.
func NewOpen(producer, sinceMs int64, now time.Time) Open {
	return Open{producer, sinceMs, max(now.UnixMilli()-sinceMs, 0)}
}

// A PendingOffset is an offset that an open transaction has yet to commit.
type PendingOffset struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Open
}

// SetTail adds t to the tags of a partition in a ListOffsets response.
func SetTail(tags *kmsg.Tags, t Tail) { setJSON(tags, TagTail, t) }

// SetTailOffsets adds offsets to the tags of a partition in a ListOffsets request.
func SetTailOffsets(tags *kmsg.Tags, offsets []int64) { setJSON(tags, TagTail, offsets) }

// SetPending adds list to the tags of a group in an OffsetFetch response, unless it is empty.
func SetPending(tags *kmsg.Tags, list []PendingOffset) {
	if len(list) > 0 {
		setJSON(tags, TagPending, list)
	}
}

func setJSON(tags *kmsg.Tags, tag uint32, v any) {
	b, _ := json.Marshal(v) // numbers and strings cannot fail
	tags.Set(tag, b)
}
