package offsets

import (
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/private"
)

// TagTimes asks for the times of commits, in the tags of a group of an OffsetFetch
// request from version 8; and tells them, in those of each topic of the response:
// milliseconds since 1970 of each of its partitions, in their order, 8 bytes each.
// Kafka has no place for them.
const TagTimes = private.TagTimes

// AskTimes puts the question into the tags of a group of a request.
func AskTimes(tags *kmsg.Tags) { tags.Set(TagTimes, nil) }

// AsksTimes tells whether it is there.
func AsksTimes(tags *kmsg.Tags) (asked bool) {
	tags.Each(func(tag uint32, _ []byte) { asked = asked || tag == TagTimes })
	return asked
}

// SetTimes puts the times of commits into the tags of a topic of a response, -1 for
// unknown.
func SetTimes(tags *kmsg.Tags, ms []int64) {
	b := make([]byte, 0, 8*len(ms))
	for _, t := range ms {
		b = binary.BigEndian.AppendUint64(b, uint64(t))
	}
	tags.Set(TagTimes, b)
}

// Times reads those of n partitions; nil if they are not told.
func Times(tags *kmsg.Tags, n int) (ms []int64) {
	tags.Each(func(tag uint32, v []byte) {
		if tag != TagTimes || len(v) != 8*n {
			return
		}
		for ; len(v) > 0; v = v[8:] {
			ms = append(ms, int64(binary.BigEndian.Uint64(v)))
		}
	})
	return ms
}
