package deathwatch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// DeathInfo is a session whose process has ended.
type DeathInfo struct {
	Lease  registry.LeaseID
	Key    string
	Result DeathResult
	Took   time.Duration // since the end of the process was noticed
}

// DeathResult is what became of the lease.
type DeathResult string

const (
	// DeathRevoked: the lease was revoked, and its keys are gone.
	DeathRevoked DeathResult = "revoked"
	// DeathOver: there was nothing to revoke, since the registration stood no more.
	DeathOver DeathResult = "over"
	// DeathFailed: the registry did not answer or did not allow it. The lease runs out.
	DeathFailed DeathResult = "failed"
)

// DeathResults is all of them.
var DeathResults = []DeathResult{DeathRevoked, DeathOver, DeathFailed}

const (
	// callLimit bounds one call to the registry. It is only a last resort, because the repetition of
	// a call would wait behind that call in a slow etcd.
	callLimit = 20 * time.Second
	// closeLimit bounds a call once the server closes.
	closeLimit = 3 * time.Second
	// maxCalls is how many revocations are under way at a time, of all processes.
	maxCalls = 32
	// proofsAtOnce is how many registrations are read in one transaction.
	proofsAtOnce = 64
	// A revocation that failed is tried again after a pause that doubles between these
	// bounds, for as long as a lease can live without being renewed.
	minRevokePause = 20 * time.Millisecond
	maxRevokePause = time.Second
	revokeLimit    = registry.MaxTTL
)

// callContext returns the context of one call. It outlasts the server's context, so that a revocation
// that has begun when the server closes is finished.
func (s *Server) callContext() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(context.Background(), s.o.call)
	stop := context.AfterFunc(s.ctx, func() {
		pause.Sleep(ctx, closeLimit)
		cancel()
	})
	return ctx, func() {
		stop()
		cancel()
	}
}

// Standing returns those sessions whose registration stands as the asker said.
// At most registry.MaxTxnOps fit into one call.
func (s *Server) Standing(ctx context.Context, list []Session) ([]Session, error) {
	var t registry.Txn
	for _, a := range list {
		t.Then = append(t.Then, registry.Get(a.Key))
	}
	res, err := s.o.Store.Txn(ctx, t)
	if err != nil {
		return nil, err
	}
	var stand []Session
	for i, a := range list {
		if kvs := res.Items[i].KVs; len(kvs) == 1 && s.proves(kvs[0], a) {
			stand = append(stand, a)
		}
	}
	return stand, nil
}

func (s *Server) standing(list []Session) ([]Session, error) {
	ctx, cancel := s.callContext()
	defer cancel()
	return s.Standing(ctx, list)
}

// proves tells whether a key is the registration of a consumer, under the lease and
// with the notice of the session. A key of any other kind may hold what its writer
// was given by somebody else.
func (s *Server) proves(kv registry.KV, a Session) bool {
	if place := s.o.Root.Locate(kv.Key); place.Kind != registry.KindMember || kv.Lease != a.Lease {
		return false
	}
	rec, err := registry.ParseConsumer(kv)
	return err == nil && rec.Notice == a.Notice
}

// Revoke settles sessions whose process an agent has seen end. It returns an error unless all of them
// are over. The revocations go on after ctx has ended, and a repeated report waits for the same ones.
func (s *Server) Revoke(ctx context.Context, list []Session, agent string) error {
	revocations, err := s.beginRevocations(list, agent)
	if err != nil {
		return err
	}
	for i, r := range revocations {
		select {
		case <-r.done:
			if r.result == DeathFailed {
				return fmt.Errorf("cannot revoke lease %s", registry.LeaseText(list[i].Lease))
			}
		case <-ctx.Done():
			return fmt.Errorf("revoke a lease: %w", ctx.Err())
		}
	}
	return nil
}

// A claim is all that a report says of a session. The lease alone would let a false report answer for a true one.
type claim struct {
	lease       registry.LeaseID
	key, notice string
}

func (a Session) claim() claim { return claim{a.Lease, a.Key, a.Notice} }

// A revocation is shared by the reports of one death.
type revocation struct {
	done   chan struct{} // closed when result is set
	result DeathResult
}

// beginRevocations returns the revocation of each session, and starts those that are not under way.
func (s *Server) beginRevocations(list []Session, agent string) ([]*revocation, error) {
	s.mu.Lock() // Close must not be waiting already
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return nil, errors.New("the daemon is stopping")
	}
	var revocations []*revocation
	var first []Session
	for _, a := range list {
		a.Notice = a.Secret.Notice()
		if s.reported[a.claim()] == nil {
			a.revocation = &revocation{done: make(chan struct{})}
			s.reported[a.claim()] = a.revocation
			first = append(first, a)
		}
		revocations = append(revocations, s.reported[a.claim()])
	}
	if len(first) > 0 {
		s.settle(first, "agent", agent)
	}
	return revocations, nil
}

// settle revokes the leases of a process that has ended, in a goroutine. who has the log's attributes of that process.
func (s *Server) settle(list []Session, who ...any) {
	noticed := time.Now()
	s.work.Go(func() {
		backoff := pause.Backoff{Min: minRevokePause, Max: maxRevokePause}
		for {
			var err error
			if list, err = s.revokeAll(list, who, noticed); len(list) == 0 {
				return
			}
			if errors.Is(err, registry.ErrStoreClosed) || time.Since(noticed) > revokeLimit || !backoff.Wait(s.ctx) {
				for _, a := range list {
					s.settled(a, who, DeathFailed, noticed, err)
				}
				return
			}
		}
	})
}

// revokeAll tries once, and returns those that are to be tried again, with an error
// of one of them.
func (s *Server) revokeAll(list []Session, who []any, noticed time.Time) (again []Session, err error) {
	var mu sync.Mutex
	failed := func(e error, which ...Session) {
		mu.Lock()
		defer mu.Unlock()
		again, err = append(again, which...), e
	}
	// A session may be over because a revocation took effect whose reply was lost.
	var dead []Session
	ended := func(a Session, result DeathResult) {
		s.settled(a, who, result, noticed, nil)
		mu.Lock()
		defer mu.Unlock()
		if a.outlived {
			dead = append(dead, a)
		}
	}
	var work sync.WaitGroup
	for len(list) > 0 {
		part := list[:min(len(list), proofsAtOnce)]
		list = list[len(part):]
		stand, err := s.standing(part)
		if err != nil {
			failed(err, part...)
			continue
		}
		lasting := make(map[claim]bool, len(stand))
		for _, a := range stand {
			lasting[a.claim()] = true
		}
		for _, a := range part {
			if !lasting[a.claim()] {
				ended(a, DeathOver)
				continue
			}
			a.outlived = true
			s.calls <- struct{}{}
			work.Go(func() {
				defer func() { <-s.calls }()
				switch err := s.revoke(a.Lease); {
				case err == nil:
					ended(a, DeathRevoked)
				case errors.Is(err, registry.ErrLeaseNotFound):
					ended(a, DeathOver)
				case errors.Is(err, registry.ErrPermission):
					s.settled(a, who, DeathFailed, noticed, err)
				default:
					failed(err, a)
				}
			})
		}
	}
	work.Wait()
	s.work.Go(func() {
		pause.Sleep(s.ctx, recordPause)
		s.record(dead, noticed)
	})
	return again, err
}

func (s *Server) revoke(lease registry.LeaseID) error {
	ctx, cancel := s.callContext()
	defer cancel()
	return s.o.Store.Revoke(ctx, lease)
}

func (s *Server) settled(a Session, who []any, result DeathResult, noticed time.Time, err error) {
	i := DeathInfo{Lease: a.Lease, Key: a.Key, Result: result, Took: time.Since(noticed)}
	args := slices.Concat([]any{"key", a.Key, "lease", registry.LeaseText(a.Lease)}, who, []any{"took", i.Took})
	switch result {
	case DeathRevoked:
		s.log.Info("a consumer's process has ended, its lease is revoked", args...)
	case DeathOver:
		s.log.Debug("a consumer's process has ended, its session had already ended", args...)
	case DeathFailed:
		s.log.Warn("a consumer's process has ended, its lease is left to expire", append(args, "error", err)...)
	}
	if f := s.o.Hooks.OnDeath; f != nil {
		f(i)
	}
	if r := a.revocation; r != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.reported, a.claim())
		r.result = result
		close(r.done)
	}
}
