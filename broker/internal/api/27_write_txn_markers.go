package api

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/client"
)

// WriteTxnMarkers (key 27): ends transactions in partitions of this daemon.
//
// A coordinator's marker has the transaction's number (private.TagNumber), and may be repeated. One
// without a number comes from a tool, and may only abort. Each is answered when it is on disk.
//
// Versions:
//
//	1    flexible; Kafka 4 has dropped version 0
//	2    the version of the transaction protocol, which the number makes needless
const (
	writeMarkersMin = 1
	writeMarkersMax = 2
)

func (h *handlers) writeTxnMarkers(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.WriteTxnMarkersRequest)
	waits, total := make([]func(context.Context) []error, len(req.Markers)), 0
	for i := range req.Markers {
		var list []txn.Partition
		for _, t := range req.Markers[i].Topics {
			for _, n := range t.Partitions {
				list = append(list, txn.Partition{Topic: t.Topic, Number: n})
			}
		}
		total += len(list)
		m, err := markerOf(h.rightsOf(r), &req.Markers[i])
		if err == nil && total > txn.MaxPartitions {
			err = kerr.InvalidRequest
		}
		if err != nil {
			waits[i] = func(context.Context) []error { return slices.Repeat([]error{err}, len(list)) }
		} else {
			waits[i] = h.opts.Transactions.WriteMarker(m, list)
		}
	}
	return func(ctx context.Context) (kmsg.Response, error) {
		resp := kmsg.NewPtrWriteTxnMarkersResponse()
		for i, in := range req.Markers {
			one, errs := kmsg.WriteTxnMarkersResponseMarker{ProducerID: in.ProducerID}, waits[i](ctx)
			for _, t := range in.Topics {
				out := kmsg.WriteTxnMarkersResponseMarkerTopic{Topic: t.Topic}
				for _, n := range t.Partitions {
					code := h.codeFor(kmsg.WriteTxnMarkers, req.Version, errs[0], "request", "write_txn_markers", "topic", t.Topic, "partition", n)
					out.Partitions, errs = append(out.Partitions, kmsg.WriteTxnMarkersResponseMarkerTopicPartition{Partition: n, ErrorCode: code}), errs[1:]
				}
				one.Topics = append(one.Topics, out)
			}
			resp.Markers = append(resp.Markers, one)
		}
		return resp, nil
	}
}

// markerOf returns a marker of a request, if the client may write it.
func markerOf(may rights, in *kmsg.WriteTxnMarkersRequestMarker) (m partition.Marker, err error) {
	number, numbered := client.TransactionNumber(&in.UnknownTags)
	if numbered || !may.has(access.Alter, access.Cluster()) {
		if err := may.need(access.ClusterAction, access.Cluster()); err != nil {
			return m, err
		}
	}
	if !numbered {
		number = partition.NoNumber
	}
	if in.Committed && !numbered || in.ProducerID < 0 || in.ProducerEpoch < 0 {
		return m, kerr.InvalidRequest
	}
	return partition.Marker{ProducerID: in.ProducerID, ProducerEpoch: in.ProducerEpoch, Commit: in.Committed, Number: number}, nil
}
