package api

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/upstream/fetchcache"
	"github.com/muster-io/muster/internal/base/pause"
)

// This file is what fetch sessions do: it brings them to the requests that go on with
// them, follows their partitions, and lets go of both.

// sessionTable is the cache of sessions with its lock.
type sessionTable struct {
	mu    sync.Mutex
	cache *sessionCache
}

// partFollower is what follows a partition for a session.
type partFollower struct {
	p       partition.Partition
	waiter  *fetchcache.Waiter // in place of p, for a partition in Kafka
	stop    func()
	changed atomic.Bool // it is in the waker's list
	place   int         // 1 + its place in the parts of the request under way; 0 if it has none
}

// sessionWaker gathers which partitions of a session have changed, and wakes the request
// that waits for one.
type sessionWaker struct {
	mu      sync.Mutex
	changed []*sessionPart
	signal  chan struct{} // capacity 1

	connection <-chan struct{} // closed when the connection that used the session last ends
	forget     func() bool     // not to hear of that any more
}

// follow has a partition tell when it changes. It comes before the partition is
// looked at, so that nothing is missed.
func (s *fetchSession) follow(part *sessionPart, p partition.Partition) {
	if part.follow.p == p {
		return
	}
	part.unfollow()
	part.follow.p = p
	part.follow.stop = p.Follow(func() { s.wake.tell(part) })
}

func (part *sessionPart) unfollow() {
	if part.follow.stop != nil {
		part.follow.stop()
	}
	part.follow.p, part.follow.waiter, part.follow.stop = nil, nil, nil
}

// tell is called by the partition, for each append: it costs next to nothing while
// the session has not taken note of the last time.
func (w *sessionWaker) tell(part *sessionPart) {
	if part.follow.changed.Swap(true) {
		return
	}
	w.mu.Lock()
	w.changed = append(w.changed, part)
	w.mu.Unlock()
	pause.Signal(w.signal)
}

// take returns the partitions that have changed. Who changes from now on is told anew.
func (w *sessionWaker) take() []*sessionPart {
	w.mu.Lock()
	changed := w.changed
	w.changed = nil
	w.mu.Unlock()
	for _, part := range changed {
		part.follow.changed.Store(false)
	}
	return changed
}

func (w *sessionWaker) await(ctx context.Context, timer <-chan time.Time, draining <-chan struct{}) woken {
	select {
	case <-timer:
		return wokenByTimer
	case <-draining:
		return wokenByDraining
	case <-ctx.Done():
		return wokenByContext
	case <-w.signal:
		return wokenByChannel
	}
}

// begin finds out what the request wants: all of its partitions, or what has changed of
// those of a session.
func (f *fetching) begin(ctx context.Context, req *kmsg.FetchRequest) *kerr.Error {
	table, wants := &f.h.sessions, fetchWants(req)
	if req.SessionEpoch == sessionInitial || req.SessionEpoch == sessionFinal || req.Version < fetchSessions {
		if req.SessionID != 0 {
			table.drop(req.SessionID, f.resolve.may)
		}
		f.opens = req.SessionEpoch == sessionInitial && req.Version >= fetchSessions
		f.addAll(wants)
		return nil
	}
	table.mu.Lock()
	if s := table.cache.sessions[req.SessionID]; s != nil && s.owner != f.resolve.may {
		table.mu.Unlock()
		return kerr.FetchSessionIDNotFound
	}
	s, err := table.cache.begin(time.Now(), req.SessionID, req.SessionEpoch, req.Version >= fetchTopicID)
	if err != nil {
		table.mu.Unlock()
		return err
	}
	forgotten, ok := table.cache.update(s, wants, fetchForgotten(req))
	table.mu.Unlock()
	for _, part := range forgotten {
		part.unfollow()
	}
	switch {
	case !ok: // it has grown too large for the cache
		table.end(s)
		return kerr.FetchSessionIDNotFound
	case len(s.parts) == 0:
		table.end(s)
		return nil
	}
	table.endWith(ctx, s)
	f.session = s
	if s.checked != f.checked { // idle partitions may have become forbidden
		s.checked = f.checked
		for _, part := range s.parts {
			s.push(part)
		}
	}
	return nil
}

func (f *fetching) addAll(wants []fetchWant) {
	f.parts = make([]fetchPart, 0, len(wants))
	for _, want := range wants {
		f.add(want)
	}
}

// readWatched reads from the partitions of a session that are due, as long as there
// is room.
func (f *fetching) readWatched(s *fetchSession) {
	for _, part := range s.wake.take() {
		if part.follow.place > 0 {
			f.read(&f.parts[part.follow.place-1])
		} else {
			s.push(part)
		}
	}
	for !f.stuffed {
		of := s.next()
		if of == nil {
			return
		}
		part := f.add(of.fetchWant)
		part.of, of.follow.place = of, len(f.parts)
		f.followAndRead(s, of, part)
	}
}

func (f *fetching) followAndRead(s *fetchSession, of *sessionPart, part *fetchPart) {
	switch {
	case part.p != nil:
		s.follow(of, part.p)
	case part.kafka != nil:
		f.followKafka(s, of, part)
	case isDenial(part.ref.err):
		of.unfollow()
	}
	f.read(part)
}

// settle decides which partitions the response names, and ends the use of the session,
// or makes one.
func (f *fetching) settle(ctx context.Context) {
	f.named = make([]int, 0, len(f.parts))
	if f.session == nil {
		for i := range f.parts {
			f.named = append(f.named, i)
		}
		if f.opens {
			f.open(ctx)
		}
		return
	}
	looked := make([]lookedAt, len(f.parts))
	for i := range f.parts {
		looked[i] = f.parts[i].looked()
	}
	f.session.settle(looked)
	for i := range looked {
		if looked[i].tell {
			f.named = append(f.named, i)
		}
	}
	f.resp.SessionID = f.session.id
	f.endSession()
}

func (part *fetchPart) looked() lookedAt {
	if part.of != nil {
		part.of.follow.place = 0
	}
	return lookedAt{part: part.of, highWatermark: part.out.HighWatermark, start: part.out.LogStartOffset,
		next: part.next, records: part.bytes > 0, failed: part.out.ErrorCode != 0,
		unsure: part.kafka != nil && part.kafka.state != fetchcache.AtEnd}
}

// open makes a session of all partitions of the request. They are looked at once more by
// the next one; from then on those without news are not.
func (f *fetching) open(ctx context.Context) {
	parts := make([]*sessionPart, len(f.parts))
	for i := range f.parts {
		l := f.parts[i].looked()
		if l.failed {
			l.highWatermark = -1
		}
		parts[i] = &sessionPart{fetchWant: f.parts[i].fetchWant, highWatermark: l.highWatermark, start: l.start}
	}
	table := &f.h.sessions
	table.mu.Lock()
	s, evicted := table.cache.create(time.Now(), f.version >= fetchTopicID, parts, rand.Int32)
	if s != nil {
		s.owner, s.checked = f.resolve.may, f.checked
	}
	table.mu.Unlock()
	for _, old := range evicted {
		old.release()
	}
	if s == nil {
		return
	}
	s.wake.signal = make(chan struct{}, 1)
	f.resp.SessionID = s.id
	table.endWith(ctx, s)
	table.end(s)
}

// abandon is for a request that is not answered.
func (f *fetching) abandon() {
	for i := range f.parts {
		part := &f.parts[i]
		part.release()
		if part.of != nil {
			part.of.follow.place = 0
			f.session.push(part.of)
		}
	}
	if f.session != nil {
		f.endSession()
	}
}

func (f *fetching) endSession() {
	f.h.sessions.end(f.session)
	f.session = nil
}

// end gives a session back.
func (t *sessionTable) end(s *fetchSession) {
	t.mu.Lock()
	release := t.cache.end(s)
	t.mu.Unlock()
	if release {
		s.release()
	}
}

// drop ends the session with an id, if there is one.
func (t *sessionTable) drop(id int32, by rights) {
	t.mu.Lock()
	s := t.cache.sessions[id]
	release := s != nil && s.owner == by && t.cache.remove(s)
	t.mu.Unlock()
	if release {
		s.release()
	}
}

// endWith has a session end with a connection: its client begins a new one with the next.
// It is called by the request that has the session.
func (t *sessionTable) endWith(connection context.Context, s *fetchSession) {
	if s.wake.connection == connection.Done() {
		return
	}
	if s.wake.forget != nil {
		s.wake.forget()
	}
	s.wake.connection = connection.Done()
	s.wake.forget = context.AfterFunc(connection, func() {
		t.mu.Lock()
		release := t.cache.remove(s)
		t.mu.Unlock()
		if release {
			s.release()
		}
	})
}

// release lets go of what a session follows. Nobody has the session any more.
func (s *fetchSession) release() {
	if s.wake.forget != nil {
		s.wake.forget()
	}
	for _, part := range s.parts {
		part.gone = true
		part.unfollow()
	}
}
