package api

import (
	"cmp"
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
)

// AlterPartitionReassignments (key 45): succeeds for a partition that is to stay where it is.
//
// Any other assignment is INVALID_REPLICA_ASSIGNMENT, and so is any for a topic in Kafka: the
// client may mean Kafka's broker of the same id. Null cancels, which is NO_REASSIGNMENT_IN_PROGRESS.
//
// Versions:
//
//	0    replicas in; error and message of each partition out
//	1    the client may forbid a change of the number of replicas: INVALID_REPLICATION_FACTOR
const alterReassignmentsMax = 1

func (h *handlers) alterReassignments(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.AlterPartitionAssignmentsRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		v := h.viewReplicas(ctx, r, len(req.Topics), func(i int) string { return req.Topics[i].Topic })
		resp := &kmsg.AlterPartitionAssignmentsResponse{AllowReplicationFactorChange: req.AllowReplicationFactorChange,
			ErrorCode: h.code(v.denied), ErrorMessage: detail(v.denied)}
		for _, in := range req.Topics {
			t, failed := v.topic(in.Topic)
			out := kmsg.AlterPartitionAssignmentsResponseTopic{Topic: in.Topic}
			for _, p := range in.Partitions {
				err := cmp.Or(failed, reassign(&t, p.Partition, p.Replicas, req.AllowReplicationFactorChange))
				out.Partitions = append(out.Partitions, kmsg.AlterPartitionAssignmentsResponseTopicPartition{Partition: p.Partition, ErrorCode: h.code(err), ErrorMessage: detail(err)})
			}
			resp.Topics = append(resp.Topics, out)
		}
		return resp, nil
	}
}

func reassign(t *Topic, number int32, replicas []int32, mayGrow bool) error {
	switch p, exists := t.Partition(number); {
	case !exists:
		return errNoSuchPartition
	case t.InKafka:
		return refuse(kerr.InvalidReplicaAssignment, "the partition's replicas are in Kafka: send the request to Kafka itself")
	case replicas == nil:
		return refuse(kerr.NoReassignmentInProgress, "no reassignment is in progress")
	case len(replicas) != 1:
		code := kerr.InvalidReplicaAssignment
		if !mayGrow {
			code = kerr.InvalidReplicationFactor
		}
		return refuse(code, "a partition in Muster has one replica, not %d", len(replicas))
	case slices.Equal(replicas, p.Replicas):
		return nil
	case p.InEtcd:
		return refuse(kerr.InvalidReplicaAssignment, "the partition is in etcd, and the daemons choose its leader themselves")
	default:
		return refuse(kerr.InvalidReplicaAssignment, "Muster cannot move records between brokers: the partition stays on broker %d", p.Home)
	}
}
