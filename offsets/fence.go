package offsets

import (
	"encoding/binary"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/private"
)

// Tagged fields of ours in requests of Kafka's protocol. Servers that do not know a
// tag pass over it.
const (
	// TagFence carries fences: in OffsetCommit from version 8 the one of each partition,
	// in OffsetFetch from version 8 those of the partitions of each topic, in their order.
	TagFence = private.TagFence
	// TagEcho marks an OffsetCommit that a daemon passes on to another, which is not to
	// be carried into the other store again.
	TagEcho = private.TagEcho
	// TagExpected makes an OffsetCommit from version 8 a compare-and-swap: on each
	// partition it is the offset that is to be replaced, -1 for none. Where another one
	// stands the commit changes nothing and is refused with ILLEGAL_GENERATION, as one
	// that comes too late.
	TagExpected = private.TagExpected
)

// Fence orders the commits of a partition: by owner, and those of one owner by the
// order in which it made them. A commit whose fence is below one that was seen before
// changes nothing.
type Fence struct {
	Token    int64 // create-revision of the owner key
	Sequence int64 // counts what the owner asks for; a later commit has a larger one
}

// Before tells whether f is below other.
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

// Fences reads fences off the tags of a request; nil if there are none. n is how many
// there must be.
func Fences(tags *kmsg.Tags, n int) ([]Fence, error) {
	var b []byte
	found := false
	tags.Each(func(tag uint32, v []byte) {
		if tag == TagFence {
			b, found = v, true
		}
	})
	if !found {
		return nil, nil
	}
	if len(b) != n*fenceSize {
		return nil, fmt.Errorf("fences of %d partitions in %d bytes", n, len(b))
	}
	list := make([]Fence, n)
	for i := range list {
		list[i] = Fence{Token: int64(binary.BigEndian.Uint64(b)), Sequence: int64(binary.BigEndian.Uint64(b[8:]))}
		if b = b[fenceSize:]; list[i].Token <= 0 || list[i].Sequence < 0 {
			return nil, fmt.Errorf("fence %+v: a token is above 0", list[i])
		}
	}
	return list, nil
}

// SetExpected puts into the tags of a partition of a commit which offset it is to
// replace; None if there must be none.
func SetExpected(tags *kmsg.Tags, offset int64) {
	tags.Set(TagExpected, binary.BigEndian.AppendUint64(nil, uint64(offset)))
}

// Expected reads off the tags of a partition which offset a commit is to replace. ok
// is false if that does not matter.
func Expected(tags *kmsg.Tags) (offset int64, ok bool, err error) {
	tags.Each(func(tag uint32, v []byte) {
		if tag != TagExpected {
			return
		}
		if len(v) != 8 {
			err = fmt.Errorf("expected offset in %d bytes", len(v))
			return
		}
		offset, ok = int64(binary.BigEndian.Uint64(v)), true
	})
	if ok && offset < None {
		return 0, false, fmt.Errorf("expected offset %d: want one from %d on", offset, None)
	}
	return offset, ok, err
}
