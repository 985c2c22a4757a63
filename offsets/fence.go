package offsets

import (
	"encoding/binary"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

// Muster's own tagged fields in Kafka requests. Other servers ignore unknown tags.
const (
	// TagFence carries [Fence] values, by which the coordinator refuses a partition's former
	// owners. It is used from version 8 of OffsetCommit, where each partition has one fence,
	// and of OffsetFetch, where each topic has the fences of its partitions, in order.
	TagFence = private.TagFence
	// TagEcho marks an OffsetCommit whose sender, a daemon or a tool, updates the registry
	// itself. The receiver then does not commit to both stores, even for a group that uses both.
	TagEcho = private.TagEcho
	// TagExpected makes an OffsetCommit of version 8 or later a compare-and-swap. On each
	// partition it holds the offset to replace, or -1 for none. If the stored offset differs,
	// the commit fails with ILLEGAL_GENERATION, like a commit by a former owner.
	TagExpected = private.TagExpected
)

// A Fence orders the commits of a partition, first by owner and then by the order of that
// owner's requests. The coordinator refuses a commit whose fence is lower than one that it
// has seen.
type Fence struct {
	Token    int64 // create-revision of the owner key
	Sequence int64 // rises with each request of the owner
}

// Before reports whether f is lower than other.
func (f Fence) Before(other Fence) bool {
	return f.Token < other.Token || f.Token == other.Token && f.Sequence < other.Sequence
}

const fenceSize = 16

// SetFences puts fences into the tags of a request.
func SetFences(tags *kmsg.Tags, fences ...Fence) {
	b := make([]byte, 0, fenceSize*len(fences))
	for _, f := range fences {
		b = binary.BigEndian.AppendUint64(b, uint64(f.Token))
		b = binary.BigEndian.AppendUint64(b, uint64(f.Sequence))
	}
	tags.Set(TagFence, b)
}

// Fences returns the fences in the tags of a request, or nil if there are none. It is an
// error if their number is not n.
func Fences(tags *kmsg.Tags, n int) ([]Fence, error) {
	b, found := client.Field(tags, TagFence)
	if !found {
		return nil, nil
	}
	if len(b) != n*fenceSize {
		return nil, fmt.Errorf("fences of %d partitions in %d bytes", n, len(b))
	}
	list := make([]Fence, n)
	for i := range list {
		list[i] = Fence{Token: int64(binary.BigEndian.Uint64(b)), Sequence: int64(binary.BigEndian.Uint64(b[8:]))}
		b = b[fenceSize:]
		if list[i].Token <= 0 || list[i].Sequence < 0 {
			return nil, fmt.Errorf("fence %+v: the token must be positive, and the sequence must not be negative", list[i])
		}
	}
	return list, nil
}

// SetExpected sets [TagExpected] on a partition of a commit. offset is the one to replace, or
// [None] if the partition must have none.
func SetExpected(tags *kmsg.Tags, offset int64) {
	tags.Set(TagExpected, binary.BigEndian.AppendUint64(nil, uint64(offset)))
}

// Expected returns the offset in a partition's [TagExpected]. ok is false if the commit is
// unconditional.
func Expected(tags *kmsg.Tags) (offset int64, ok bool, err error) {
	v, ok := client.Field(tags, TagExpected)
	if !ok {
		return 0, false, nil
	}
	if len(v) != 8 {
		return 0, false, fmt.Errorf("expected offset in %d bytes", len(v))
	}
	if offset = int64(binary.BigEndian.Uint64(v)); offset < None {
		return 0, false, fmt.Errorf("expected offset %d: want %d or more", offset, None)
	}
	return offset, true, nil
}
