package api

import (
	"context"
	"encoding/binary"
	"errors"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/registry"
)

// DescribeQuorum (key 55): the members of etcd, whose log takes the place of Kafka's metadata log.
//
// Learners are observers. Offsets count committed entries, and are -1 for a member that does not
// answer. Without a quorum the answer is REQUEST_TIMED_OUT, which Java's Admin retries and then shows.
//
// Versions:
//
//	0    leader, voters and observers, with their offsets
//	1    when each was last caught up
//	2    messages; directory ids, which hold etcd's ids; endpoints, which are the URLs for peers
const (
	describeQuorumMax = 2

	metadataTopic = "__cluster_metadata"

	// quorumWait leaves time to wait for a silent member after an election.
	quorumWait = 10 * time.Second
	// firstSpareNodeID is far from the usual broker ids.
	firstSpareNodeID = 10_000
)

// Quorum tells the state of the servers that replicate the registry.
type Quorum interface {
	Quorum(context.Context) (registry.Quorum, error)
}

func (h *handlers) describeQuorum(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.DescribeQuorumRequest)
	if err := h.rightsOf(r).need(access.Describe, access.Cluster()); err != nil {
		return wire.Ready(&kmsg.DescribeQuorumResponse{ErrorCode: h.code(err), ErrorMessage: detail(err)})
	}
	if t := req.Topics; len(t) != 1 || t[0].Topic != metadataTopic || len(t[0].Partitions) != 1 || t[0].Partitions[0].Partition != 0 {
		return wire.Ready(noSuchQuorum(req))
	}
	return func(ctx context.Context) (kmsg.Response, error) {
		wait, cancel := context.WithTimeout(ctx, quorumWait)
		defer cancel()
		q, err := h.opts.Quorum.Quorum(wait)
		switch {
		case err == nil:
			return quorumResponse(q), nil
		case ctx.Err() != nil:
			return nil, context.Cause(ctx)
		case errors.Is(err, registry.ErrPermission):
			err = refuse(kerr.UnknownServerError, "this etcd describes its members only to the root role: use etcdctl endpoint status --cluster")
		case errors.Is(err, registry.ErrNoLeader):
			err = refuse(kerr.RequestTimedOut, "etcd has no quorum: run muster status")
		default:
			err = refuse(kerr.RequestTimedOut, "etcd is slow, or this daemon cannot reach it: run muster status")
		}
		return &kmsg.DescribeQuorumResponse{ErrorCode: h.code(err), ErrorMessage: detail(err)}, nil
	}
}

func noSuchQuorum(req *kmsg.DescribeQuorumRequest) kmsg.Response {
	resp, message := kmsg.NewPtrDescribeQuorumResponse(), "ask only for "+metadataTopic+"-0"
	for _, in := range req.Topics {
		out := kmsg.DescribeQuorumResponseTopic{Topic: in.Topic}
		for _, p := range in.Partitions {
			out.Partitions = append(out.Partitions, kmsg.DescribeQuorumResponseTopicPartition{Partition: p.Partition,
				ErrorCode: kerr.UnknownTopicOrPartition.Code, ErrorMessage: &message})
		}
		resp.Topics = append(resp.Topics, out)
	}
	return resp
}

func quorumResponse(q registry.Quorum) kmsg.Response {
	resp, ids := kmsg.NewPtrDescribeQuorumResponse(), nodeIDs(q.Members)
	p := kmsg.DescribeQuorumResponseTopicPartition{LeaderID: ids[q.Leader], LeaderEpoch: int32(min(q.Term, math.MaxInt32)), HighWatermark: q.Members[q.Leader].Committed}
	for i, m := range q.Members {
		state := kmsg.DescribeQuorumResponseTopicPartitionReplicaState{ReplicaID: ids[i], LogEndOffset: m.Committed, LastFetchTimestamp: -1, LastCaughtUpTimestamp: -1}
		binary.BigEndian.PutUint64(state.ReplicaDirectoryID[8:], m.ID)
		if m.Committed == p.HighWatermark {
			state.LastFetchTimestamp, state.LastCaughtUpTimestamp = q.At.UnixMilli(), q.At.UnixMilli()
		}
		if m.Learner {
			p.Observers = append(p.Observers, state)
		} else {
			p.CurrentVoters = append(p.CurrentVoters, state)
		}
		node := kmsg.DescribeQuorumResponseNode{NodeID: ids[i]}
		for _, peer := range m.PeerURLs {
			// The names of a node's listeners must differ, so one URL stands for all.
			if u, err := url.Parse(peer); err == nil && u.Hostname() != "" && node.Listeners == nil {
				port, _ := strconv.ParseUint(u.Port(), 10, 16)
				node.Listeners = []kmsg.DescribeQuorumResponseNodeListener{{Name: "ETCD", Host: u.Hostname(), Port: uint16(port)}}
			}
		}
		resp.Nodes = append(resp.Nodes, node)
	}
	resp.Topics = []kmsg.DescribeQuorumResponseTopic{{Topic: metadataTopic, Partitions: []kmsg.DescribeQuorumResponseTopicPartition{p}}}
	return resp
}

// nodeIDs numbers members, whose own ids are too long for Kafka. A member gets the number at the
// end of its name, which for an embedded etcd is the broker id by default, or else a spare one.
func nodeIDs(members []registry.QuorumMember) []int32 {
	var ids []int32
	for _, m := range members {
		number, err := strconv.ParseInt(m.Name[len(strings.TrimRight(m.Name, "0123456789")):], 10, 32)
		id := int32(number)
		for spare := int32(firstSpareNodeID); err != nil || slices.Contains(ids, id); spare++ {
			id, err = spare, nil
		}
		ids = append(ids, id)
	}
	return ids
}
