package api

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
)

// A KafkaHolds answers the questions of Muster's tools about the groups in Kafka. Its responses
// have the answers in a private tagged field.
type KafkaHolds interface {
	// DescribeHolds returns an entry or an error for each name, which says who is in that group.
	DescribeHolds(ctx context.Context, names []string, withOffsets bool) ([]kmsg.DescribeGroupsResponseGroup, []error)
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

// findFetched asks Kafka about the topics of a fetch that the daemon does not know. A group may have
// offsets of a topic that is hidden from the daemon, or not mirrored yet.
func (h *handlers) findFetched(ctx context.Context, version int16, g *fetchGroup) {
	if h.opts.Kafka.Holds == nil || !g.Foreign {
		return
	}
	var unknown []*OffsetFetch
	for i := range g.List {
		if g.List[i].Err == kerr.UnknownTopicOrPartition {
			unknown = append(unknown, &g.List[i])
		}
	}
	failed := h.findTopics(ctx, nil, len(unknown), func(i int) string { return unknown[i].Topic }, false)
	for _, f := range unknown {
		switch err := failed[f.Topic]; {
		case errors.Is(err, kerr.TopicAuthorizationFailed) && version > offsetFetchScala:
			f.Err = kerr.TopicAuthorizationFailed
		case errors.Is(err, kerr.TopicAuthorizationFailed), errors.Is(err, kerr.LeaderNotAvailable):
			f.Err = kerr.CoordinatorLoadInProgress
		}
	}
}
