package api

import (
	"cmp"
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// Each partition has one replica, which never moves. The requests about replicas therefore succeed
// only where they change nothing, and agree with what Metadata says.

func (h *handlers) registerReplicas(srv *wire.Server) {
	srv.Register(int16(kmsg.AlterReplicaLogDirs), 0, alterReplicaLogDirsMax, h.alterReplicaLogDirs)
	srv.Register(int16(kmsg.ElectLeaders), 0, electLeadersMax, h.electLeaders)
	srv.Register(int16(kmsg.AlterPartitionAssignments), 0, alterReassignmentsMax, h.alterReassignments)
	srv.Register(int16(kmsg.ListPartitionReassignments), 0, 0, h.listReassignments)
}

// The messages name no topic, because a request can repeat a long name for four bytes.
var (
	errNoSuchTopic     = refuse(kerr.UnknownTopicOrPartition, "there is no such topic")
	errNoSuchPartition = refuse(kerr.UnknownTopicOrPartition, "the topic has no such partition")
)

// replicaView finds the partitions that one request names.
type replicaView struct {
	Snapshot
	denied error
	failed map[string]error
}

// viewReplicas checks the right to alter the cluster, and then looks for n topics.
func (h *handlers) viewReplicas(ctx context.Context, r *wire.Request, n int, topic func(i int) string) replicaView {
	if err := h.rightsOf(r).need(access.Alter, access.Cluster()); err != nil {
		return replicaView{denied: err}
	}
	failed := h.findTopics(ctx, nil, n, topic, false)
	v := replicaView{Snapshot: h.cluster.Snapshot(), failed: failed}
	h.withSelf(&v.Snapshot)
	return v
}

func (v *replicaView) topic(name string) (Topic, error) {
	t, exists := v.Topics.Get(name)
	if err := cmp.Or(v.denied, v.failed[name]); err != nil || exists {
		return t, err
	}
	return t, errNoSuchTopic
}
