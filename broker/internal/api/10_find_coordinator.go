package api

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// FindCoordinator (key 10; ConsumerMetadata in 0.8): which broker coordinates a group.
// Every daemon answers for every group, out of what the registry shows.
//
// A group belongs to a partition of __consumer_offsets, and its coordinator leads that.
// The first request of a cluster without that topic creates it. Version 0 then gets
// COORDINATOR_NOT_AVAILABLE, as in 0.8.2. Later versions wait for a coordinator that is
// starting, because clients back off for seconds after an error. They also wait for the
// next leader of a partition in etcd. A group on the disk of a broker that is not alive gets
// COORDINATOR_NOT_AVAILABLE at once.
//
// A daemon that is cut off from etcd cannot tell who leads a partition there. It answers
// COORDINATOR_NOT_AVAILABLE, or closes the connection, since Java's client would otherwise
// never ask another daemon.
//
// A transactional id belongs to a partition as a group of that name would. With --kafka it is
// refused; see refuseTransaction. The key of a share-partition names that partition's leader.
//
// Versions:
//
//	0    a group in, its coordinator out; after an error broker -1, host "", port -1
//	1-2  the type of the key; error message, throttling
//	3    flexible
//	4    many keys in a request, each with an answer of its own
//	5    nothing in the encoding
//	6    keys of share groups
const (
	findCoordinatorMin   = 0
	findCoordinatorMax   = 6
	findCoordinatorMany  = 4
	findCoordinatorShare = 6
)

// Types of keys.
const (
	coordinatorOfGroup       = 0
	coordinatorOfTransaction = 1
	coordinatorOfShare       = 2
)

// of returns the Locator of a type of key, or nil.
func (l Locators) of(keyType int8) Locator {
	switch keyType {
	case coordinatorOfGroup:
		return l.Group
	case coordinatorOfTransaction:
		return l.Transaction
	case coordinatorOfShare:
		return l.Share
	}
	return nil
}

// maxCoordinatorKeys bounds what one request may ask, far above what clients do.
const maxCoordinatorKeys = 10_000

// coordinatorStartWait bounds the wait for coordinators that are starting.
const coordinatorStartWait = 2 * time.Second

// cutOffConnectionAge spares new connections, so that clients can still fetch in an outage of etcd.
const cutOffConnectionAge = 3 * time.Second

var errCutOff = errors.New("the client must ask another daemon for its coordinator, because this one is cut off from etcd")

func (h *handlers) registerFindCoordinator(srv *wire.Server) {
	srv.Register(int16(kmsg.FindCoordinator), findCoordinatorMin, findCoordinatorMax, h.findCoordinator)
}

func (h *handlers) findCoordinator(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.FindCoordinatorRequest)
	keys := req.CoordinatorKeys
	if req.Version < findCoordinatorMany {
		keys = []string{req.CoordinatorKey}
	}
	if len(keys) > maxCoordinatorKeys {
		return wire.Fail(fmt.Errorf("%d keys in a request for coordinators, at most %d", len(keys), maxCoordinatorKeys))
	}
	locator := h.opts.Locators.of(req.CoordinatorType)
	return func(ctx context.Context) (kmsg.Response, error) {
		if locator != nil && !r.Connected.IsZero() && time.Since(r.Connected) > cutOffConnectionAge && slices.ContainsFunc(keys, locator.CutOff) {
			return nil, errCutOff
		}
		wait, cancel := context.WithTimeout(ctx, registryWait)
		defer cancel()
		resp := kmsg.NewPtrFindCoordinatorResponse()
		for _, key := range keys {
			denied := h.rightsOf(r).needKey(req.CoordinatorType, key)
			if denied == nil && locator == nil && req.CoordinatorType == coordinatorOfTransaction {
				denied = h.refuseTransaction(r, key)
			}
			one := h.coordinator(wait, locator, req, key, r.Listener, denied)
			if denied == nil && req.Version > 0 && locator != nil && awaitStart(wait, r, locator, key) {
				one = h.coordinator(wait, locator, req, key, r.Listener, denied)
			}
			if ctx.Err() != nil {
				return nil, context.Cause(ctx)
			}
			if req.Version < findCoordinatorMany {
				resp.ErrorCode, resp.ErrorMessage = one.ErrorCode, one.ErrorMessage
				resp.NodeID, resp.Host, resp.Port = one.NodeID, one.Host, one.Port
			} else {
				resp.Coordinators = append(resp.Coordinators, one)
			}
		}
		return resp, nil
	}
}

// needKey is need for the key of a coordinator.
func (may rights) needKey(keyType int8, key string) error {
	switch keyType {
	case coordinatorOfGroup:
		return may.need(access.Describe, access.Group(key))
	case coordinatorOfTransaction:
		return may.need(access.Describe, access.TransactionalID(key))
	}
	return may.need(access.ClusterAction, access.Cluster())
}

// awaitStart waits while a key's coordinator is starting, and reports whether that is over.
func awaitStart(ctx context.Context, r *wire.Request, locator Locator, key string) bool {
	for locator.Starting(ctx, key) {
		if !backOff(ctx, r, coordinatorStartWait) {
			return false
		}
	}
	return true
}

func (h *handlers) coordinator(ctx context.Context, locator Locator, req *kmsg.FindCoordinatorRequest, key, listener string, denied error) kmsg.FindCoordinatorResponseCoordinator {
	out := kmsg.NewFindCoordinatorResponseCoordinator()
	out.Key = key
	var b Broker
	var err error
	switch kind := req.CoordinatorType; {
	case denied != nil:
		err = denied
	case locator != nil && (kind != coordinatorOfShare || req.Version >= findCoordinatorShare):
		b, err = locator.Coordinator(ctx, key)
	default:
		err = fmt.Errorf("no coordinator of type %d: %w", kind, kerr.InvalidRequest)
	}
	b, listens := b.through(listener)
	if err == nil && !listens {
		err = refuse(kerr.CoordinatorNotAvailable, "broker %d has no listener %s", b.ID, listener)
	}
	if err != nil {
		out.NodeID, out.Port = -1, -1
		out.ErrorCode, out.ErrorMessage = h.codeFor(kmsg.FindCoordinator, req.Version, err, "request", "find_coordinator", "key", key), detail(err)
		return out
	}
	out.NodeID, out.Host, out.Port = b.ID, b.Host, b.Port
	return out
}
