package api

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/wire"
)

// The group's error code alone does not make librdkafka ask for its offsets again. It gives up
// after 16, and after 14 if its assignment has changed meanwhile. It then keeps the partitions
// and never reads them. It does ask again, at the coordinator that it has looked up after 16,
// if the partitions have UNSTABLE_OFFSET_COMMIT beside the group's error.

// offsetStored is librdkafka's RD_KAFKA_OFFSET_STORED. If its assignment has changed, it starts
// an unstable partition at the offset of the response. This one means "fetch the committed
// offset", whereas -1 would apply auto.offset.reset.
const offsetStored = -1000

// needsUnstable reports whether a request may come from librdkafka. Programs can give it another
// name, but by default it asks for stable offsets. Other clients that do so read the group's
// error first, except sarama, which would stay with a former coordinator.
func needsUnstable(r *wire.Request, req *kmsg.OffsetFetchRequest) bool {
	return req.Version >= offsetFetchStable &&
		(group.IsLibrdkafka(r.Software) || req.RequireStable && !strings.HasPrefix(r.Software, "sarama"))
}

// askAgain marks all partitions of a group as unstable if its client needs that to retry after
// the group's error code. It reports whether the response is to list them.
func (g *fetchGroup) askAgain(code int16) bool {
	if !g.needsUnstable || g.All || code != kerr.CoordinatorLoadInProgress.Code && code != kerr.NotCoordinator.Code {
		return false
	}
	for i := range g.List {
		f := &g.List[i]
		*f = OffsetFetch{Topic: f.Topic, Partition: f.Partition, Offset: offsetStored, Epoch: -1, Err: kerr.UnstableOffsetCommit}
	}
	return true
}
