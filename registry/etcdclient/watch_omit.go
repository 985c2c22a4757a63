package etcdclient

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// etcd ignores requests for progress while a watch catches up, so they are repeated. The pause doubles
// between these bounds, because etcd may only be slow.
const minSidesRetry, maxSidesRetry = 20 * time.Millisecond, time.Second

// watchAround watches the ranges on both sides of h.Omit, a longer prefix, as one.
func (s *Store) watchAround(ctx context.Context, prefix string, from int64, h registry.WatchHints) <-chan registry.WatchResponse {
	ctx, cancel := context.WithCancel(ctx)
	below := s.watchRange(ctx, prefix, h.Omit, from, h)
	above := s.watchRange(ctx, registry.PrefixEnd(h.Omit), registry.PrefixEnd(prefix), from, h)
	out := make(chan registry.WatchResponse)
	go func() {
		defer close(out)
		s.mergeSides(ctx, h.Stream, below, above, &sides{omitted: h.Omit, reached: [2]int64{from - 1, from - 1}}, out)
		cancel()
		for range below {
		}
		for range above {
		}
	}()
	return out
}

// mergeSides returns when either watch has ended.
func (s *Store) mergeSides(ctx context.Context, stream registry.WatchStream, below, above <-chan registry.WatchResponse, both *sides, out chan<- registry.WatchResponse) {
	var retry <-chan time.Time // nil unless events wait for the answer to a request
	backoff := pause.Backoff{Min: minSidesRetry, Max: maxSidesRetry}
	for {
		var r registry.WatchResponse
		side, open := 0, true
		select {
		case r, open = <-below:
		case r, open = <-above:
			side = 1
		case <-retry:
			retry = nil
		}
		if !open {
			return
		}
		if r.Err == nil {
			r = both.step(side, r)
		}
		if r.Err != nil || r.Progress || len(r.Events) > 0 {
			retry = nil
			backoff.Reset()
			select {
			case out <- r:
			case <-ctx.Done():
				return
			}
		}
		if r.Err != nil {
			return
		}
		if len(both.held) > 0 && retry == nil {
			_ = s.RequestProgress(ctx, stream) // it is repeated
			retry = time.After(backoff.Next())
		}
	}
}

// sides merges two watches. A transaction may write on both sides, so an event is held until
// the other watch has reached its revision too.
type sides struct {
	omitted string
	reached [2]int64
	held    []registry.Event
}

// step takes a response of one watch. It returns the zero response if there is nothing to tell.
func (m *sides) step(side int, r registry.WatchResponse) registry.WatchResponse {
	before := min(m.reached[0], m.reached[1])
	m.reached[side], m.held = max(m.reached[side], r.Revision), append(m.held, r.Events...)
	now := min(m.reached[0], m.reached[1])
	if now == before && (!r.Progress || len(m.held) > 0) {
		return registry.WatchResponse{}
	}
	slices.SortStableFunc(m.held, func(a, b registry.Event) int {
		return cmp.Or(cmp.Compare(a.ModRevision, b.ModRevision), m.rank(a)-m.rank(b))
	})
	n, _ := slices.BinarySearchFunc(m.held, now+1, func(e registry.Event, revision int64) int { return cmp.Compare(e.ModRevision, revision) })
	events := m.held[:n:n]
	m.held = slices.Clone(m.held[n:])
	return registry.WatchResponse{Revision: now, Events: events, Progress: n == 0}
}

// rank orders the events of one revision, whose order across the sides is lost. Puts come first, so
// that a directory whose last key is replaced does not seem to vanish in between.
func (m *sides) rank(e registry.Event) (rank int) {
	if e.Deleted {
		rank = 2
	}
	if e.Key > m.omitted {
		rank++
	}
	return rank
}
