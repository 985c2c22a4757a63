package deathwatch

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/muster-io/muster/registry"
)

// watch is one process that has connected, and the sessions that it has named.
type watch struct {
	s    *Server
	conn *net.UnixConn
	p    *process // nil until it is found

	in   *fileReader
	work sync.WaitGroup

	mu        sync.Mutex
	cgroup    *cgroup // nil unless it must be empty too
	hungUp    bool    // the process has closed its end of the connection
	exited    bool    // the process has
	ended     bool    // so have its descendants, if they count; what is added from then on is revoked at once
	withdrawn error   // why the sessions are watched no more
	sessions  map[registry.LeaseID]Session
}

// run is the life of a connection. When it returns the process is watched no more.
func (w *watch) run() {
	defer w.conn.Close()
	p, err := w.s.o.peer(w.conn)
	if err != nil {
		w.refuse(RefusedPeer, err)
		return
	}
	w.p = p
	w.in = &fileReader{conn: w.conn}
	ctx, cancel := context.WithCancel(w.s.ctx)
	exited, decided := make(chan struct{}), make(chan struct{})
	w.work.Go(func() {
		defer close(decided)
		if yes, err := p.wait(); yes {
			close(exited)
			if w.awaitDescendants(ctx) {
				w.end()
			}
		} else if err != nil {
			w.s.log.Warn("cannot watch a process", "error", err)
			w.withdraw(err)
		}
	})
	defer func() {
		cancel()
		p.close()
		w.in.close()
		if w.cgroup != nil {
			w.cgroup.close()
		}
		w.forget()
		w.work.Wait()
	}()
	switch err := w.converse(); {
	case errors.Is(err, errGone):
		w.refuse(RefusedPeer, err)
	case err != nil:
		w.refuse(RefusedMessage, err)
	}
	_ = w.conn.Close() // a consumer that lives comes again
	if w.count() == 0 {
		return
	}
	linger := time.NewTimer(w.s.o.linger)
	defer linger.Stop()
	var abandoned <-chan struct{}
	if w.cgroup != nil {
		abandoned = w.cgroup.abandoned
	}
	select {
	case <-abandoned:
	case <-exited:
		<-decided
	case <-linger.C:
	case <-ctx.Done():
	}
}

// withdraw makes the connection end with a refusal of all its sessions. It does not block.
func (w *watch) withdraw(reason error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.withdrawn = cmp.Or(w.withdrawn, reason)
	_ = w.conn.CloseRead() // it fails only if the connection has ended already
}

// hangUp is called when nothing more can be read. If withdraw is the cause, it tells the consumer why.
func (w *watch) hangUp() {
	w.mu.Lock()
	reason, leases := w.withdrawn, slices.Collect(maps.Keys(w.sessions))
	w.hungUp = reason == nil
	w.mu.Unlock()
	for _, lease := range leases {
		if reason == nil || w.write(answer{Lease: registry.LeaseText(lease), Reason: reason.Error()}) != nil {
			return
		}
	}
}

func (w *watch) refuse(r RefusalReason, err error) {
	w.s.refused(r)
	args := []any{"reason", string(r), "error", err}
	if w.p != nil {
		args = append(args, "pid", w.p.pid, "uid", w.p.uid)
	}
	w.s.log.Debug("a consumer is not watched", args...)
}

// converse reads what the process says until the connection ends, and answers. An
// error is one of the process.
func (w *watch) converse() error {
	// That this can be written shows that the peer had not closed its end when the pidfd
	// was open already: where it was found by its number, that was still its own.
	if err := w.write(w.s.greeting()); err != nil {
		return errGone
	}
	r := bufio.NewReaderSize(w.in, maxMessage)
	var idle time.Time // since when it has no session
	for {
		// Asking in vain is no way to keep a place.
		var limit time.Time
		if w.count() > 0 {
			idle = time.Time{}
		} else {
			if idle.IsZero() {
				idle = time.Now()
			}
			limit = idle.Add(w.s.o.idle)
		}
		_ = w.conn.SetReadDeadline(limit)
		line, err := readLine(r)
		if errors.Is(err, errMessage) {
			return err
		}
		if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
			return fmt.Errorf("%w: no session for %s", errMessage, w.s.o.idle)
		}
		if err != nil {
			w.hangUp()
			return nil
		}
		m, session, err := parseMessage(line)
		if err != nil {
			return err
		}
		switch m.Op {
		case opAdd, opAddTree:
			a := answer{Lease: m.Lease, Watched: true}
			if reason, err := w.take(m, session); err != nil {
				w.refuse(reason, err)
				a.Watched, a.Reason = false, err.Error()
			}
			if w.write(a) != nil {
				w.hangUp()
				return nil
			}
		case opRemove:
			w.remove(session.Lease)
		case opBye:
			w.forget()
			return nil
		}
	}
}

func (w *watch) write(m any) error {
	line, err := encodeLine(m)
	if err != nil {
		return err
	}
	_ = w.conn.SetWriteDeadline(time.Now().Add(writeLimit))
	_, err = w.conn.Write(line)
	return err
}

// Why a session is not watched, as the consumer is told. It is not told more, since it
// has not shown yet that it may know.
var (
	errGone    = errors.New("it ended before the greeting")
	errTooMany = errors.New("too many sessions")
	errStore   = errors.New("the registry does not answer")
)

// ErrProof refuses a session whose registration does not stand as the asker has said.
var ErrProof = errors.New("no such registration under that lease with that secret")

// take does what an add or an add-tree asks for.
func (w *watch) take(m message, a Session) (RefusalReason, error) {
	if m.Op == opAddTree && !m.First {
		if err := w.requireCgroup(); err != nil {
			return RefusedPeer, err
		}
	}
	return w.add(a)
}

// add takes a session, if it is the asker's.
func (w *watch) add(a Session) (RefusalReason, error) {
	if w.count() >= maxSessions {
		return RefusedLimit, errTooMany
	}
	var err error
	if relay := w.s.o.Relay; relay != nil {
		a.promise, err = relay.Take(w.s.ctx, a, w.withdraw)
	} else {
		err = w.s.check(a)
	}
	if errors.Is(err, ErrProof) {
		return RefusedProof, err
	} else if err != nil {
		return RefusedStore, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ended {
		w.settle([]Session{a}) // it has died while we asked
		return "", nil
	}
	if former, there := w.sessions[a.Lease]; there {
		former.cancel()
	} else {
		w.s.sessions.Add(1)
	}
	w.sessions[a.Lease] = a
	w.s.log.Debug("watching a consumer", "key", a.Key, "lease", registry.LeaseText(a.Lease), "pid", w.p.pid, "uid", w.p.uid)
	return "", nil
}

// check returns nil if the registration of a session stands.
func (s *Server) check(a Session) error {
	stand, err := s.standing([]Session{a})
	switch {
	case err != nil:
		s.log.Debug("cannot read the registration of a consumer", "key", a.Key, "error", err)
		return errStore
	case len(stand) == 0:
		return ErrProof
	}
	return nil
}

func (w *watch) remove(lease registry.LeaseID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if a, there := w.sessions[lease]; there {
		a.cancel()
		delete(w.sessions, lease)
		w.s.sessions.Add(-1)
	}
}

func (w *watch) count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.sessions)
}

// forget drops all sessions.
func (w *watch) forget() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, a := range w.drop() {
		a.cancel()
	}
}

func (w *watch) drop() []Session {
	list := make([]Session, 0, len(w.sessions))
	for _, a := range w.sessions {
		list = append(list, a)
	}
	clear(w.sessions)
	w.s.sessions.Add(-int64(len(list)))
	return list
}

// end is called when the process has ended.
func (w *watch) end() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ended = true
	if list := w.drop(); len(list) > 0 {
		w.settle(list)
	}
}

func (w *watch) settle(list []Session) {
	if w.s.o.Relay == nil {
		w.s.settle(list, "pid", w.p.pid, "uid", w.p.uid)
		return
	}
	for _, a := range list {
		a.promise.Report()
	}
}
