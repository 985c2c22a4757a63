package offsets

import (
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

// TagTimes is Muster's tagged field for the times of commits, which Kafka's OffsetFetch
// lacks. From version 8, a request sets it on a group to ask for the times. The response sets
// it on each topic, with 8 bytes of milliseconds since 1970 for each partition, in order.
const TagTimes = private.TagTimes

// AskTimes sets [TagTimes] on a group of a request.
func AskTimes(tags *kmsg.Tags) { tags.Set(TagTimes, nil) }

// AsksTimes reports whether a group of a request has [TagTimes].
func AsksTimes(tags *kmsg.Tags) bool { return client.HasField(tags, TagTimes) }

// SetTimes sets [TagTimes] on a topic of a response. An unknown time is -1.
func SetTimes(tags *kmsg.Tags, ms []int64) {
	b := make([]byte, 0, 8*len(ms))
	for _, t := range ms {
		b = binary.BigEndian.AppendUint64(b, uint64(t))
	}
	tags.Set(TagTimes, b)
}

// Times returns the commit times of a topic's n partitions, or nil if the response has none.
func Times(tags *kmsg.Tags, n int) (ms []int64) {
	v, _ := client.Field(tags, TagTimes)
	if len(v) != 8*n {
		return nil
	}
	for ; len(v) > 0; v = v[8:] {
		ms = append(ms, int64(binary.BigEndian.Uint64(v)))
	}
	return ms
}
