package etcdclient

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/muster-io/muster/internal/base/libtext"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// repeat tells whether a call may be made twice.
type repeat bool

const (
	once  repeat = false // it might take effect twice
	again repeat = true  // it changes nothing, or nothing more
)

// callLimit bounds a call whose context has no deadline: the client goes on for many
// minutes where the store gives no answer.
const callLimit = 30 * time.Second

// call makes a call to the member in use. One that may be repeated is made again
// when the Store turns to another member meanwhile, or the member to another leader.
func (s *Store) call(ctx context.Context, r repeat, f func(ctx context.Context, c *conn) error) error {
	if _, bounded := ctx.Deadline(); !bounded {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, s.callLimit)
		defer cancel()
	}
	for !s.conns.closed() {
		c, term := s.conns.use(ctx)
		bound, release := bind(ctx, term)
		stop := func() bool { return false }
		if r == again {
			stop = context.AfterFunc(c.ctx, release)
		}
		sent, answered := time.Now(), s.conns.expectAnswer(callLateness)
		err := f(bound, c)
		answered()
		if err == nil {
			c.distance.noteAnswer(time.Since(sent))
			s.conns.noteSign()
		} else if errors.Is(ctx.Err(), context.DeadlineExceeded) || duringElection(err) {
			s.conns.tell(connEvent{late: true}) // the call may have ended before it counted as late
		}
		stop()
		release()
		if err != nil && s.conns.closed() {
			break
		}
		if refusedByLearner(err) { // gRPC has reconnected, and the address has led to another member
			s.conns.tellAndWait(connEvent{conn: c, lost: true})
			if pause.Sleep(ctx, askAgain) { // a learner refuses a call before it has any effect
				continue
			}
			return errLearner
		}
		if transportFailed(err) {
			// The next call is to find what this one has found out. gRPC itself comes to
			// know a little later.
			s.conns.tellAndWait(connEvent{conn: c, lost: true})
		}
		if r == once && sentInVain(err) {
			return fmt.Errorf("%w (asked of %s): %w", ErrUnknown, c.endpoint, err)
		}
		cut := term.Err() != nil || r == again && c.ctx.Err() != nil
		if err == nil || ctx.Err() != nil || !cut {
			return s.explain(err)
		}
		if r == once {
			if rejected(err) || errors.Is(err, rpctypes.ErrNoSpace) {
				return s.explain(err)
			}
			return fmt.Errorf("%w (asked of %s)", ErrUnknown, c.endpoint)
		}
	}
	return registry.ErrStoreClosed
}

// rejected reports whether err proves that a call did nothing. "No space" does not:
// etcd checks its quota again when it applies a write, and then applies it regardless.
func rejected(err error) bool {
	code := status.Code(err)
	if e, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		code = e.Code()
	}
	switch code {
	case codes.Unavailable, codes.Canceled, codes.DeadlineExceeded, codes.Internal, codes.Unknown:
		return false
	}
	return !errors.Is(err, rpctypes.ErrNoSpace)
}

// txnError makes err match ErrUnknown if t may have changed something. After the end of
// the context or the Store it does not, so that retry loops end.
func (s *Store) txnError(ctx context.Context, t registry.Txn, err error) error {
	if s.conns.closed() {
		return registry.ErrStoreClosed
	}
	if rejected(err) || errors.Is(err, ErrUnknown) || !writes(t) || ctx.Err() != nil {
		return err
	}
	return matching{fmt.Errorf("%w (this write may have been applied)", err), ErrUnknown}
}

func writes(t registry.Txn) bool {
	return slices.ContainsFunc(slices.Concat(t.Then, t.Else), func(op registry.Op) bool {
		return op.Kind == registry.OpPut || op.Kind == registry.OpDelete || op.Kind == registry.OpTxn && writes(*op.Txn)
	})
}

// transportFailed tells whether an error is not etcd's, but that of the way to it.
func transportFailed(err error) bool {
	if _, ok := errors.AsType[rpctypes.EtcdError](rpctypes.Error(err)); ok {
		return false
	}
	return status.Code(err) == codes.Unavailable
}

// failedAfterDial reports whether a connection was made, and has failed.
func failedAfterDial(err error) bool {
	return transportFailed(err) && !strings.Contains(err.Error(), libtext.DialFailed)
}

// mentions reports whether a text has that of one of the causes. gRPC keeps only the text of a connection's error.
func mentions(text string, causes ...error) bool {
	return slices.ContainsFunc(causes, func(cause error) bool { return strings.Contains(text, cause.Error()) })
}

// refusedByLearner goes by the text, because the code differs between versions of etcd.
func refusedByLearner(err error) bool {
	return err != nil && strings.Contains(err.Error(), rpctypes.ErrorDesc(rpctypes.ErrGRPCNotSupportedForLearner))
}

// sentInVain tells whether the connection was lost between question and answer. gRPC
// says the same of one that could not be had, but for the text.
func sentInVain(err error) bool {
	return transportFailed(err) && strings.Contains(err.Error(), libtext.ReadFailed)
}

// Errors of a Store that say what to do.
var (
	// ErrUnknown means that a transaction may have been applied: a member or its leader
	// was lost, or etcd timed out or ran out of space. The error then matches its cause
	// too, so check for ErrNoSpace before you retry. A transaction that is cut off by its
	// context or by Close may also have been applied, though its error need not match.
	ErrUnknown = errors.New("an etcd member was lost during the call, and whether it took effect is unknown: check, then try again")
	// ErrNoQuorum means that no member could serve a call, which may be for want of a quorum. The
	// error has this text only if a member has said that it has no leader, and then matches
	// [registry.ErrNoLeader] too. That member may merely be cut off from a working cluster.
	// Otherwise it matches [registry.ErrSlow] or [registry.ErrUnreachable], and says so.
	ErrNoQuorum = errors.New("etcd has no quorum, or the member in use is cut off from it: " + adviseQuorum)
	// ErrNoSpace is [registry.ErrNoSpace]. See [Store.Reclaim].
	ErrNoSpace = registry.ErrNoSpace
	// ErrCorrupt means that etcd has found that its members' data differ.
	ErrCorrupt = errors.New("etcd's data is corrupt and it rejects writes (alarm CORRUPT): replace the member that etcdctl alarm list names, then run etcdctl alarm disarm")
)

// errIncomplete stands for a response that lacks a part which etcd always sends.
var errIncomplete = errors.New("the response is incomplete, so it is not from a member of etcd: use the addresses of etcd's members")

// errOtherCluster means that two requests on one connection were answered by different clusters.
var errOtherCluster = errors.New("etcd's address has led to two different clusters")

// matching is an error that also matches another, without repeating its text.
type matching struct {
	error
	other error
}

func (m matching) Unwrap() []error { return []error{m.error, m.other} }

func denied(err error) bool {
	return errors.Is(rpctypes.Error(err), rpctypes.ErrPermissionDenied) || deniedProfile(err)
}

// deniedProfile reports whether err is a denial to which the embedded etcd has added its cause.
func deniedProfile(err error) bool {
	return status.Code(err) == codes.PermissionDenied && strings.Contains(err.Error(), rpctypes.ErrPermissionDenied.Error()+": ")
}

// explain is convert, and says why the store does not answer where that is known.
func (s *Store) explain(err error) error {
	if err == nil {
		return nil
	}
	switch {
	case s.conns.closed():
		return registry.ErrStoreClosed
	case errors.Is(err, context.DeadlineExceeded) || status.Code(err) == codes.DeadlineExceeded:
		return s.conns.explainLate(err)
	case timedOutInEtcd(err):
		return matching{s.conns.explainLate(err), ErrNoQuorum}
	}
	return convert(err)
}

// convert maps etcd's errors to the registry's.
func convert(err error) error {
	known := rpctypes.Error(err)
	is := func(list ...error) bool {
		for _, e := range list {
			if errors.Is(known, e) {
				return true
			}
		}
		return false
	}
	switch {
	case err == nil:
		return nil
	case is(rpctypes.ErrCompacted):
		return fmt.Errorf("%w: %w", registry.ErrCompacted, err)
	case is(rpctypes.ErrLeaseNotFound):
		return fmt.Errorf("%w: %w", registry.ErrLeaseNotFound, err)
	case is(rpctypes.ErrPermissionDenied):
		return fmt.Errorf("%w: %w", registry.ErrPermission, err)
	case deniedProfile(err):
		return matching{errors.New(strings.TrimPrefix(reason(err), "etcdserver: ")), errors.Join(registry.ErrPermission, rpctypes.ErrPermissionDenied)}
	case exceededFlag(err) != "":
		return fmt.Errorf("%w: %w", err, limitError{exceededFlag(err)})
	case is(rpctypes.ErrAuthFailed):
		return fmt.Errorf("etcd refuses the user or the password (--etcd-user, --etcd-password-file): %w", err)
	case is(rpctypes.ErrNoSpace):
		return matching{ErrNoSpace, err}
	case is(rpctypes.ErrCorrupt):
		return matching{ErrCorrupt, err}
	case is(rpctypes.ErrNoLeader):
		return matching{fmt.Errorf("%w: %w", ErrNoQuorum, err), registry.ErrNoLeader}
	case timedOutInEtcd(err):
		return matching{slowError(err), ErrNoQuorum}
	}
	return err
}

// timedOutInEtcd reports whether a member has given up waiting for a call, for whatever reason.
func timedOutInEtcd(err error) bool {
	known := rpctypes.Error(err)
	return errors.Is(known, rpctypes.ErrTimeout) || errors.Is(known, rpctypes.ErrTimeoutDueToLeaderFail) || errors.Is(known, rpctypes.ErrTimeoutDueToConnectionLost)
}
