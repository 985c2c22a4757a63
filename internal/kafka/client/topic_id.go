package client

import (
	"bytes"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/private"
)

// SetTopicID says which topic of a name the sender means, on a topic of OffsetFetch or a partition of ListOffsets.
// A daemon may learn later than a consumer that a topic was replaced, and would answer with the former one's offsets.
func SetTopicID(tags *kmsg.Tags, id uuid.UUID) {
	if id != uuid.Nil {
		tags.Set(private.TagTopicID, id[:])
	}
}

// MeansOtherTopic reports whether SetTopicID has named another topic than the one with id.
func MeansOtherTopic(tags *kmsg.Tags, id uuid.UUID) bool {
	meant, found := Field(tags, private.TagTopicID)
	return found && !bytes.Equal(meant, id[:])
}
