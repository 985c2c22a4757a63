package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/inspect/watch"
	"github.com/muster-io/muster/internal/kafka/checkup"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/usage"
)

// ApiVersions (key 18): the version table of the server, as it was registered.
//
// A request of a version that is too new never gets here: package wire answers it
// in version 0, because its body cannot be read. The response header has no tagged
// fields in any version. Clients that have a tagged field of ours in the request get one
// in the answer, if they may describe the cluster: see packages usage and observed. Agents
// speak to the daemon in such a field too.
//
// Versions:
//
//	0-2  empty request
//	3    flexible; name and version of the client's software, which must be proper
//	     (else INVALID_REQUEST and an empty table, as Kafka); features: see UpdateFeatures
//	4    features with a minimum of 0 may be listed
//	5    the client may say which node of which cluster it means to have reached:
//	     REBOOTSTRAP_REQUIRED if this is another, INVALID_REQUEST for one without the other
const (
	apiVersionsMin      = 0
	apiVersionsMax      = 5
	apiVersionsSoftware = 3
	apiVersionsNode     = 5
)

func (h *handlers) registerAPIVersions(srv *wire.Server) {
	srv.Register(int16(kmsg.ApiVersions), apiVersionsMin, apiVersionsMax, h.apiVersions)
}

func (h *handlers) apiVersions(conn context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.ApiVersionsRequest)
	resp := kmsg.NewPtrApiVersionsResponse()
	if err := h.refuseApiVersions(req); err != nil {
		resp.ErrorCode = err.Code
		return wire.Ready(resp)
	}
	for _, v := range h.versions() {
		k := kmsg.NewApiVersionsResponseApiKey()
		k.ApiKey, k.MinVersion, k.MaxVersion = v.Key, v.Min, v.Max
		resp.ApiKeys = append(resp.ApiKeys, k)
	}
	h.addFeatures(resp)
	if r.BeforeLogin {
		return wire.Ready(resp)
	}
	if answer := h.answerAboutAgents(conn, r, resp); answer != nil {
		return answer
	}
	group, observed := watch.Asked(&req.UnknownTags)
	oldGroup, wantsOwners := survey.AskedOwners(&req.UnknownTags)
	wantsOverview := observed || wantsOwners || checkup.Asked(&req.UnknownTags) || usage.Asked(&req.UnknownTags)
	denied := wantsOverview && h.rightsOf(r).needOverview() != nil
	if denied {
		client.SetDenied(&resp.UnknownTags)
	}
	if observed && h.opts.Observer != nil && !denied {
		return func(ctx context.Context) (_ kmsg.Response, err error) {
			h.opts.Guard.Do(contain.Observer, func() { err = watch.Tell(ctx, h.opts.Observer, group, &resp.UnknownTags) })
			return resp, err
		}
	}
	if wantsOwners && h.opts.OldOwners != nil && !denied {
		return func(ctx context.Context) (kmsg.Response, error) {
			h.opts.Guard.Do(contain.Observer, func() { h.opts.OldOwners.Tell(ctx, oldGroup, &resp.UnknownTags) })
			return resp, nil
		}
	}
	if checkup.Asked(&req.UnknownTags) && h.opts.Checkup != nil && !denied {
		checkup.Tell(h.opts.Checkup.Report(), &resp.UnknownTags)
		return wire.Ready(resp)
	}
	if h.opts.Usage == nil || req.Version < apiVersionsSoftware {
		return wire.Ready(resp)
	}
	h.opts.Usage.Software(r.ClientID, req.ClientSoftwareName, req.ClientSoftwareVersion)
	if !usage.Asked(&req.UnknownTags) || denied {
		return wire.Ready(resp)
	}
	return func(ctx context.Context) (kmsg.Response, error) {
		report := h.opts.Usage.Report()
		if save := h.opts.SaveClients; save != nil {
			var err error
			report.Latest, err = save(ctx)
			if err != nil {
				report.Unsaved = err.Error()
			}
		}
		return resp, report.Tell(&resp.UnknownTags)
	}
}

func (h *handlers) refuseApiVersions(req *kmsg.ApiVersionsRequest) *kerr.Error {
	if req.Version < apiVersionsSoftware {
		return nil
	}
	if !validSoftware(req.ClientSoftwareName) || !validSoftware(req.ClientSoftwareVersion) {
		return kerr.InvalidRequest
	}
	if req.Version < apiVersionsNode || req.ClusterID == nil && req.NodeID < 0 {
		return nil
	}
	switch snap := h.cluster.Snapshot(); {
	case req.ClusterID == nil || req.NodeID < 0:
		return kerr.InvalidRequest
	case *req.ClusterID != snap.ClusterID || req.NodeID != h.cluster.BrokerID():
		return kerr.RebootstrapRequired
	}
	return nil
}

// validSoftware is Kafka's rule: [a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?
func validSoftware(s string) bool {
	for i := range len(s) {
		c := s[i]
		inner := i > 0 && i < len(s)-1
		if !isAlphanumeric(c) && (!inner || (c != '-' && c != '.')) {
			return false
		}
	}
	return s != ""
}

func isAlphanumeric(c byte) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9'
}
