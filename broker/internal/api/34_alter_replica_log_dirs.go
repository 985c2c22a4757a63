package api

import (
	"context"
	"path/filepath"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// AlterReplicaLogDirs (key 34): succeeds for a log that is in the named directory already.
//
// There is one directory, so any other is LOG_DIR_NOT_FOUND. A partition that has no log on this
// broker is REPLICA_NOT_AVAILABLE. The response has no room for a message.
//
// Versions:
//
//	0    directories with partitions in; an error for each partition out
//	1    throttling
//	2    flexible
const alterReplicaLogDirsMax = 2

func (h *handlers) alterReplicaLogDirs(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.AlterReplicaLogDirsRequest)
	return func(context.Context) (kmsg.Response, error) {
		denied := h.rightsOf(r).need(access.Alter, access.Cluster())
		own, topics := h.opts.Admin.LogDir().Path, h.cluster.Snapshot().Topics
		resp := kmsg.NewPtrAlterReplicaLogDirsResponse()
		for _, dir := range req.Dirs {
			refused := denied
			if refused == nil && filepath.Clean(dir.Dir) != filepath.Clean(own) {
				refused = kerr.LogDirNotFound
			}
			for _, in := range dir.Topics {
				t, _ := topics.Get(in.Topic)
				out := kmsg.AlterReplicaLogDirsResponseTopic{Topic: in.Topic}
				for _, number := range in.Partitions {
					err := refused
					switch p, exists := t.Partition(number); {
					case err != nil:
					case !exists:
						err = kerr.UnknownTopicOrPartition
					case t.InKafka || p.InEtcd || !slices.Contains(p.Replicas, h.cluster.BrokerID()):
						err = kerr.ReplicaNotAvailable
					}
					out.Partitions = append(out.Partitions, kmsg.AlterReplicaLogDirsResponseTopicPartition{Partition: number, ErrorCode: h.code(err)})
				}
				resp.Topics = append(resp.Topics, out)
			}
		}
		return resp, nil
	}
}
