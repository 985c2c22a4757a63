package api

import (
	"context"
	"slices"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// Shares delivers the records of this daemon's partitions to share groups.
type Shares interface {
	// Serve starts a request, in the order of its connection, whose context is conn. An error refuses
	// it as a whole. wait returns when its acknowledgements are durable and its fetch is over.
	Serve(conn context.Context, req *share.Request) (wait func(context.Context) share.Response, err error)

	// States serves only the partitions that this daemon leads.
	share.States
	share.Tickets
}

func (h *handlers) registerShares(srv *wire.Server) {
	for _, r := range []struct {
		key      kmsg.Key
		min, max int16
		handler  wire.Handler
	}{
		{kmsg.ShareFetch, shareFetchMin, shareFetchMax, h.shareFetch},
		{kmsg.ShareAcknowledge, shareFetchMin, shareFetchMax, h.shareAcknowledge},
		{kmsg.InitializeShareGroupState, 0, 0, h.initializeShareState},
		{kmsg.DeleteShareGroupState, 0, 0, h.deleteShareState},
		{kmsg.ReadShareGroupStateSummary, 0, readShareSummaryMax, h.readShareSummary},
	} {
		// A share consumer that misses the first two may never send the heartbeat that tells it the reason.
		if h.opts.Shares == nil && (h.opts.Kafka.Producer == nil || r.key > kmsg.ShareAcknowledge) {
			srv.Decline(int16(r.key), h.whyNoShareGroups())
		} else {
			srv.Register(int16(r.key), r.min, r.max, r.handler)
		}
	}
}

// serveShare checks what ShareFetch and ShareAcknowledge have in common, and starts the request.
func (h *handlers) serveShare(ctx context.Context, res *resolver, groupID, memberID *string, req *share.Request) (func(context.Context) share.Response, error) {
	if groupID == nil || len(*groupID) > group.MaxName {
		return nil, refuse(kerr.InvalidRequest, "the request needs a group id of at most %d bytes", group.MaxName)
	}
	if err := res.may.need(access.Read, access.Group(*groupID)); err != nil {
		return nil, err
	}
	if h.opts.Shares == nil {
		return nil, refuse(kerr.InvalidRequest, "%s", h.whyNoShareGroups())
	}
	if memberID == nil || *memberID == "" || len(*memberID) > share.MaxMemberIDBytes {
		return nil, refuse(kerr.InvalidRequest, "the request needs a member id of 1 to %d bytes", share.MaxMemberIDBytes)
	}
	if f := req.Fetch; f != nil && req.Renewals && (f.MaxWait != 0 || f.MinBytes != 0 || f.MaxBytes != 0 || f.Records != 0) {
		return nil, refuse(kerr.InvalidRequest, "a ShareFetch with IsRenewAck cannot wait or ask for records")
	}
	req.Group, req.Member = *groupID, *memberID
	req.MayRead = func(topic uuid.UUID) error { return res.may.needTopic(access.Read, res.byID(topic)).err }
	return h.opts.Shares.Serve(ctx, req)
}

// shareError returns the code and the message of an error in a request of Shares.
func (h *handlers) shareError(key kmsg.Key, err error) (int16, *string) {
	if err == nil {
		return 0, nil
	}
	return h.codeFor(key, 0, err, "request", key.Name()), detail(err)
}

// shareLeader tells a client that has come to the wrong daemon where to go, and adds that broker to nodes.
func (r *resolver) shareLeader(p *share.ResponsePartition, nodes *[]kmsg.ShareFetchResponseNodeEndpoint) (none kmsg.ShareFetchResponseTopicPartitionCurrentLeader) {
	if !mayPass(p.FetchErr) && !mayPass(p.AcknowledgeErr) {
		return none // Kafka leaves the fields at zero
	}
	info, b, ok := r.leader(r.byID(p.Topic).name, p.Number)
	if !ok || b.ID == r.h.cluster.BrokerID() {
		return kmsg.ShareFetchResponseTopicPartitionCurrentLeader{LeaderID: -1, LeaderEpoch: -1}
	}
	if !slices.ContainsFunc(*nodes, func(n kmsg.ShareFetchResponseNodeEndpoint) bool { return n.NodeID == b.ID }) {
		node := kmsg.ShareFetchResponseNodeEndpoint{NodeID: b.ID, Host: b.Host, Port: b.Port}
		if b.Rack != "" {
			node.Rack = &b.Rack
		}
		*nodes = append(*nodes, node)
	}
	return kmsg.ShareFetchResponseTopicPartitionCurrentLeader{LeaderID: info.Leader, LeaderEpoch: info.LeaderEpoch}
}
