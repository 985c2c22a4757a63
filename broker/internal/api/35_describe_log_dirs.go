package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// DescribeLogDirs (key 35): the directory of this broker's logs, and how large they are.
//
// There is one directory. A log is as large as its segments, without their indexes; it
// is never behind and never a future one. Partitions that are not here are left out.
// With --kafka, the directories of Kafka's brokers follow.
//
// Versions:
//
//	0    null asks for all topics
//	1    throttling
//	2    flexible
//	3    an error for the whole response; before, a client without the right gets no directory
//	4    size of the file system, and what of it is free
//	5    whether the directory takes no new logs: it does
const describeLogDirsMax = 5

func (h *handlers) registerDescribeLogDirs(srv *wire.Server) {
	srv.Register(int16(kmsg.DescribeLogDirs), 0, describeLogDirsMax, h.describeLogDirs)
}

func (h *handlers) describeLogDirs(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.DescribeLogDirsRequest)
	if err := h.rightsOf(r).need(access.Describe, access.Cluster()); err != nil {
		return wire.Ready(&kmsg.DescribeLogDirsResponse{ErrorCode: h.code(err)})
	}
	return func(ctx context.Context) (kmsg.Response, error) {
		wanted := make(map[string]map[int32]bool, len(req.Topics))
		for i := range req.Topics {
			t := &req.Topics[i]
			if wanted[t.Topic] == nil {
				wanted[t.Topic] = make(map[int32]bool, len(t.Partitions))
			}
			for _, p := range t.Partitions {
				wanted[t.Topic][p] = true
			}
		}
		from := h.opts.Admin.LogDir()
		dir := kmsg.NewDescribeLogDirsResponseDir()
		dir.Dir, dir.TotalBytes, dir.UsableBytes = from.Path, from.Total, from.Usable
		for _, l := range from.Logs {
			if req.Topics != nil && !wanted[l.Topic][l.Partition] {
				continue
			}
			if n := len(dir.Topics); n == 0 || dir.Topics[n-1].Topic != l.Topic {
				dir.Topics = append(dir.Topics, kmsg.DescribeLogDirsResponseDirTopic{Topic: l.Topic})
			}
			t := &dir.Topics[len(dir.Topics)-1]
			t.Partitions = append(t.Partitions, kmsg.DescribeLogDirsResponseDirTopicPartition{Partition: l.Partition, Size: l.Bytes})
		}
		resp := kmsg.NewPtrDescribeLogDirsResponse()
		resp.Dirs = append(resp.Dirs, dir)
		if h.opts.Kafka.Topics != nil {
			h.relayDescribeLogDirs(ctx, req, resp)
		}
		return resp, nil
	}
}
