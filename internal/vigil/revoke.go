package vigil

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
// are over. The revocations go on after ctx has ended.
func (s *Server) Revoke(ctx context.Context, list []Session, agent string) error {
	results := make(chan DeathInfo, len(list))
	list = slices.Clone(list)
	for i := range list {
		list[i].Notice, list[i].results = list[i].Secret.Notice(), results
	}
	s.mu.Lock() // Close must not be waiting already
	closed := s.ctx.Err() != nil
	if !closed {
		s.settle(list, "agent", agent)
	}
	s.mu.Unlock()
	if closed {
		return errors.New("the daemon is stopping")
	}
	for range list {
		select {
		case i := <-results:
			if i.Result == DeathFailed {
				return fmt.Errorf("cannot revoke lease %s", registry.LeaseText(i.Lease))
			}
		case <-ctx.Done():
			return fmt.Errorf("revoke a lease: %w", ctx.Err())
		}
	}
	return nil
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
			if time.Since(noticed) > revokeLimit || !backoff.Wait(s.ctx) {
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
		lasting := make(map[registry.LeaseID]bool, len(stand))
		for _, a := range stand {
			lasting[a.Lease] = true
		}
		for _, a := range part {
			if !lasting[a.Lease] {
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
	if a.results != nil {
		a.results <- i
	}
}
