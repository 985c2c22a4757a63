package api

import (
	"context"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/kafka/private"
)

// ShareGroups is the coordinator of share groups (KIP-932). Its errors wrap their Kafka code.
type ShareGroups interface {
	// DescribeShareGroups returns an entry or an error for each name.
	DescribeShareGroups(ctx context.Context, names []string) ([]kmsg.ShareGroupDescribeResponseGroup, []error)
	// SharePartitions lists the partitions of which a group has state, sorted by topic name and number.
	SharePartitions(ctx context.Context, group string) ([]*ShareOffset, error)
	// ReadShareOffsets fills in entries of that list, each with at most so many dead letters.
	ReadShareOffsets(ctx context.Context, group string, list []*ShareOffset, deadLetters int)
	// AlterShareOffsets sets the offsets of distinct partitions, and the Err of each.
	AlterShareOffsets(ctx context.Context, group string, list []*ShareOffset) error
	// DeleteShareOffsets returns the errors by topic.
	DeleteShareOffsets(ctx context.Context, group string, topics []string) (map[string]error, error)
}

// A ShareOffset is the start offset of a share group in one partition.
type ShareOffset struct {
	Topic     string
	TopicID   uuid.UUID
	Partition int32

	Offset      int64 // -1 if share.auto.offset.reset has yet to decide it
	LeaderEpoch int32
	Details     *private.SharePartition
	Err         error
}

func (h *handlers) registerShareGroups(srv *wire.Server) {
	// Without a coordinator this one is still served, so that a consumer can show the reason.
	srv.Register(int16(kmsg.ShareGroupHeartbeat), shareGroupHeartbeatVersion, shareGroupHeartbeatVersion, h.shareGroupHeartbeat)
	register := func(key kmsg.Key, from, to int16, handler wire.Handler) {
		if h.opts.ShareGroups == nil {
			srv.Decline(int16(key), h.whyNoShareGroups())
		} else {
			srv.Register(int16(key), from, to, handler)
		}
	}
	register(kmsg.ShareGroupDescribe, shareGroupDescribeVersion, shareGroupDescribeVersion, h.shareGroupDescribe)
	register(kmsg.DescribeShareGroupOffsets, 0, describeShareGroupOffsetsMax, h.describeShareGroupOffsets)
	register(kmsg.AlterShareGroupOffsets, 0, 0, h.alterShareGroupOffsets)
	register(kmsg.DeleteShareGroupOffsets, 0, 0, h.deleteShareGroupOffsets)
}

func (h *handlers) whyNoShareGroups() string {
	if h.opts.Kafka.Producer != nil {
		return "share groups are not supported by a Muster daemon with --kafka: connect the share consumer to Kafka itself"
	}
	return "share groups are not supported"
}

// shareGroupError returns the code and message of err in the response to req.
func (h *handlers) shareGroupError(req kmsg.Request, group string, err error) (int16, *string) {
	key := kmsg.Key(req.Key())
	return h.codeFor(key, req.GetVersion(), err, "request", key.Name(), "group", group), detail(err)
}
