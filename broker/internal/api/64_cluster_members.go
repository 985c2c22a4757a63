package api

import (
	"cmp"
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// UnregisterBroker (key 64), AddRaftVoter (80), RemoveRaftVoter (81) and UnregisterController (94):
// refusals that say what to do instead.
//
// A broker's registration ends with its session, so one that is down is BROKER_ID_NOT_REGISTERED.
// A change of voters is UNSUPPORTED_VERSION, as from a Kafka with a static quorum.
//
// Versions:
//
//	0    an id in; error and message out
//	1    of AddRaftVoter: whether to wait for the commit
const addVoterMax = 1

var (
	errFixedVoters  = refuse(kerr.UnsupportedVersion, "Muster's quorum is etcd: start a daemon with --etcd-initial-cluster-state existing, or run muster cluster remove")
	errNoController = refuse(kerr.ControllerIDNotRegistered, "Muster has no controllers: etcd takes their place")
)

func (h *handlers) registerClusterMembers(srv *wire.Server) {
	register := func(key kmsg.Key, max int16, refusal func(*wire.Request) error, respond func(code int16, message *string) kmsg.Response) {
		srv.Register(int16(key), 0, max, func(_ context.Context, r *wire.Request) wire.Answer {
			err := cmp.Or(h.rightsOf(r).need(access.Alter, access.Cluster()), refusal(r))
			return wire.Ready(respond(h.code(err), detail(err)))
		})
	}
	fixedVoters := func(*wire.Request) error { return errFixedVoters }
	register(kmsg.UnregisterBroker, 0, h.refuseUnregistering, func(code int16, message *string) kmsg.Response {
		return &kmsg.UnregisterBrokerResponse{ErrorCode: code, ErrorMessage: message}
	})
	register(kmsg.AddRaftVoter, addVoterMax, fixedVoters, func(code int16, message *string) kmsg.Response {
		return &kmsg.AddRaftVoterResponse{ErrorCode: code, ErrorMessage: message}
	})
	register(kmsg.RemoveRaftVoter, 0, fixedVoters, func(code int16, message *string) kmsg.Response {
		return &kmsg.RemoveRaftVoterResponse{ErrorCode: code, ErrorMessage: message}
	})
	register(kmsg.UnregisterController, 0, func(*wire.Request) error { return errNoController }, func(code int16, message *string) kmsg.Response {
		return &kmsg.UnregisterControllerResponse{ErrorCode: code, ErrorMessage: message}
	})
}

func (h *handlers) refuseUnregistering(r *wire.Request) error {
	id, snap := r.Body.(*kmsg.UnregisterBrokerRequest).BrokerID, h.cluster.Snapshot()
	if _, alive := snap.broker(id); alive {
		return refuse(kerr.InvalidRequest, "daemon %d is running: stop its daemon, which ends its registration", id)
	}
	return refuse(kerr.BrokerIDNotRegistered, "broker %d is not registered: a registration ends when its daemon stops", id)
}
