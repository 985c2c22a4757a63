package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
)

// A KafkaHolds answers the questions of Muster's tools about the groups in Kafka. Its responses
// have the answers in a private tagged field.
type KafkaHolds interface {
	// DescribeHolds returns an entry or an error for each name, which says who is in that group.
	DescribeHolds(ctx context.Context, names []string) ([]kmsg.DescribeGroupsResponseGroup, []error)
	// ReleaseGroup leaves the group to clients of Kafka, and returns a LeaveGroup response.
	ReleaseGroup(ctx context.Context, name string) (kmsg.Response, error)
}

// asksHolder reports whether a request is for KafkaHolds.
func (h *handlers) asksHolder(tags *kmsg.Tags) bool {
	return h.opts.Kafka.Holds != nil && client.AskedHold(tags)
}

// commitCode returns the code of a refused commit for its version. Clients of Kafka 0.8 do not know
// UNKNOWN_MEMBER_ID, which says here that clients of Kafka have the group.
func (h *handlers) commitCode(req *kmsg.OffsetCommitRequest, code int16) int16 {
	if h.opts.Kafka.Holds != nil && code == kerr.UnknownMemberID.Code && req.Version < offsetCommitGeneration && req.Generation <= 0 {
		return kerr.UnknownServerError.Code
	}
	return code
}
