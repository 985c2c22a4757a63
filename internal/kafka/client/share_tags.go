package client

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/private"
)

// AskedShare reports whether a request has private.TagShare, and how many dead letters it asks for.
func AskedShare(tags *kmsg.Tags) (deadLetters int, asked bool) {
	n, asked := readJSON[int](tags, private.TagShare)
	return min(max(n, 0), private.MaxDeadLetters), asked
}

// ReadShare returns the description in the tags of a share-partition, if it has a valid one.
func ReadShare(tags *kmsg.Tags) (private.SharePartition, bool) {
	return readJSON[private.SharePartition](tags, private.TagShare)
}
