package api

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/broker/internal/wire"
)

// ShareFetch (key 78): acknowledges records of a share group, and acquires more.
//
// It belongs to a share session, which remembers the partitions and ends with its connection. The
// acknowledgements are stored first. The fetch then waits in turn with the group's other fetches, until
// it has records or the connection's next request arrives. Batches are sent from their files, as in
// Fetch. Whether the member is in the group is not checked, as in Kafka.
//
// Versions:
//
//	1    the first stable one
//	2    the acquire mode; renewals
const (
	shareFetchMin = 1
	shareFetchMax = 2
)

// The values of ShareAcquireMode.
const (
	acquireBatches = 0
	acquireRecords = 1
)

func (h *handlers) shareFetch(ctx context.Context, r *wire.Request) wire.Answer {
	in, res := r.Body.(*kmsg.ShareFetchRequest), h.resolver(r)
	req := &share.Request{Epoch: in.ShareSessionEpoch, Renewals: in.IsRenewAck, Fetch: &share.Fetch{
		Want:     share.Want{Records: int(in.MaxRecords), Exact: in.ShareAcquireMode == acquireRecords, BatchSize: int(in.BatchSize)},
		MaxWait:  min(time.Duration(in.MaxWaitMillis)*time.Millisecond, h.opts.FetchMaxWait),
		MinBytes: int(in.MinBytes), MaxBytes: min(int(in.MaxBytes), h.opts.FetchMaxBytes), Followed: r.Followed(), Draining: r.Draining,
	}}
	for _, t := range in.Topics {
		for _, p := range t.Partitions {
			req.Partitions = append(req.Partitions, share.RequestPartition{Partition: share.Partition{Topic: t.TopicID, Number: p.Partition}, Acknowledgements: p.AcknowledgementBatches})
		}
	}
	for _, t := range in.ForgottenTopicsData {
		for _, number := range t.Partitions {
			req.Fetch.Forgotten = append(req.Fetch.Forgotten, share.Partition{Topic: t.TopicID, Number: number})
		}
	}
	if in.ShareAcquireMode != acquireBatches && in.ShareAcquireMode != acquireRecords {
		return wire.Ready(&kmsg.ShareFetchResponse{ErrorCode: kerr.InvalidRequest.Code, ErrorMessage: new("unknown acquire mode")})
	}
	wait, err := h.serveShare(ctx, &res, in.GroupID, in.MemberID, req)
	return func(ctx context.Context) (kmsg.Response, error) {
		if errors.Is(err, kerr.ShareSessionLimitReached) { // clients ask again at once
			awaitAny(ctx, time.After(req.Fetch.MaxWait), r.Draining, []<-chan struct{}{req.Fetch.Followed})
		}
		if err != nil {
			return &kmsg.ShareFetchResponse{ErrorCode: h.code(err), ErrorMessage: detail(err)}, nil
		}
		return h.newShareFetchResponse(&res, wait(ctx)), nil
	}
}

// shareFetchResponse is a response whose records are still in the logs.
type shareFetchResponse struct {
	kmsg.ShareFetchResponse
	records []*share.ResponsePartition // in the order of the response
}

var _ wire.Scattered = (*shareFetchResponse)(nil)

func (h *handlers) newShareFetchResponse(res *resolver, got share.Response) *shareFetchResponse {
	resp := &shareFetchResponse{records: got.Partitions}
	resp.AcquisitionLockTimeoutMillis = int32(got.LockDuration.Milliseconds())
	for i, p := range got.Partitions {
		if i == 0 || p.Topic != got.Partitions[i-1].Topic {
			resp.Topics = append(resp.Topics, kmsg.ShareFetchResponseTopic{TopicID: p.Topic})
		}
		out := kmsg.ShareFetchResponseTopicPartition{Partition: p.Number, AcquiredRecords: p.Acquired, CurrentLeader: res.shareLeader(p, &resp.NodeEndpoints)}
		out.ErrorCode, out.ErrorMessage = h.shareError(kmsg.ShareFetch, p.FetchErr)
		out.AcknowledgeErrorCode, out.AcknowledgeErrorMessage = h.shareError(kmsg.ShareAcknowledge, p.AcknowledgeErr)
		t := &resp.Topics[len(resp.Topics)-1]
		t.Partitions = append(t.Partitions, out)
	}
	return resp
}

// AppendAround implements wire.Scattered. It is kmsg's encoding, with gaps.
func (r *shareFetchResponse) AppendAround(dst []byte) ([]byte, []wire.Insert) {
	e, records := fetchEncoder{dst: dst, flexible: true}, r.records
	e.int32(r.ThrottleMillis)
	e.error(r.ErrorCode, r.ErrorMessage)
	e.int32(r.AcquisitionLockTimeoutMillis)
	e.length(len(r.Topics))
	for _, t := range r.Topics {
		e.dst = append(e.dst, t.TopicID[:]...)
		e.length(len(t.Partitions))
		for i := range t.Partitions {
			e.sharePartition(&t.Partitions[i], records[i].Records)
		}
		records = records[len(t.Partitions):]
		e.noTags()
	}
	e.length(len(r.NodeEndpoints))
	for _, n := range r.NodeEndpoints {
		e.broker(kmsg.FetchResponseBroker(n))
	}
	e.noTags()
	return e.dst, e.inserts
}

func (e *fetchEncoder) error(code int16, message *string) {
	e.int16(code)
	e.dst = kbin.AppendCompactNullableString(e.dst, message)
}

// sharePartition writes one partition, and takes over its regions. If they cannot be read, the member
// gets an error, and the records come again when their locks run out.
func (e *fetchEncoder) sharePartition(p *kmsg.ShareFetchResponseTopicPartition, regions []partition.Region) {
	start, inserts := len(e.dst), len(e.inserts)
	e.int32(p.Partition)
	e.error(p.ErrorCode, p.ErrorMessage)
	e.error(p.AcknowledgeErrorCode, p.AcknowledgeErrorMessage)
	e.int32(p.CurrentLeader.LeaderID)
	e.int32(p.CurrentLeader.LeaderEpoch)
	e.noTags()
	placed := make([]placedRegion, len(regions))
	for i, r := range regions {
		placed[i].Region = r
	}
	if e.records([]byte{}, placed) != nil {
		for _, r := range regions {
			r.Release()
		}
		e.dst, e.inserts = e.dst[:start], e.inserts[:inserts]
		p.ErrorCode, p.AcquiredRecords = kerr.KafkaStorageError.Code, nil
		e.sharePartition(p, nil)
		return
	}
	e.length(len(p.AcquiredRecords))
	for _, a := range p.AcquiredRecords {
		e.int64(a.FirstOffset)
		e.int64(a.LastOffset)
		e.int16(a.DeliveryCount)
		e.noTags()
	}
	e.noTags()
}
