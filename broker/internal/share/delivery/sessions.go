package delivery

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/share"
)

// Estimates of the memory of a session, and of each of its partitions while a fetch waits.
const (
	sessionBytes          = 1024
	sessionPartitionBytes = 320
)

// maxSessionPartitions keeps one session from using up the memory of groups.
const maxSessionPartitions = 20_000

type sessionKey struct{ group, member string }

// A session is a member's share session. The fields below holder need sessions.mu.
type session struct {
	key    sessionKey
	holder *share.Session

	epoch      int32   // of the next request
	opening    opening // the latest, whose connection owns the session
	unwatch    func() bool
	partitions []*sessionPartition         // sorted; replaced, never changed
	used       map[share.Partition]*window // where it may hold records; nil once it has ended
	fetches    int
	bytes      int
}

// An opening is closed when its session ends or is opened again. A fetch that still waits then must
// acquire nothing, because its client has stopped listening.
type opening chan struct{}

func (o opening) isOver() bool {
	select {
	case <-o:
		return true
	default:
		return false
	}
}

// A sessionPartition remembers what the previous response has said about a partition.
type sessionPartition struct {
	share.Partition
	listed, failed atomic.Bool
}

// sessions are the open share sessions of a daemon.
type sessions struct {
	memory share.Memory
	limit  int

	mu   sync.Mutex
	open map[sessionKey]*session
}

func (t *sessions) len() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.open)
}

// enter checks a request's epoch, and applies its changes to its session. After an error nothing has
// changed. A session that the request opens ends with conn.
func (t *sessions) enter(conn context.Context, req *share.Request) (*session, opening, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	key := sessionKey{req.Group, req.Member}
	s, opens := t.open[key], req.Epoch == share.OpenEpoch
	switch {
	case opens && req.Fetch == nil:
		return nil, nil, kerr.InvalidShareSessionEpoch
	case opens && slices.ContainsFunc(req.Partitions, func(p share.RequestPartition) bool { return len(p.Acknowledgements) > 0 }):
		return nil, nil, fmt.Errorf("the request that opens a share session cannot acknowledge records: %w", kerr.InvalidRequest)
	case opens && s == nil && len(t.open) >= t.limit:
		return nil, nil, fmt.Errorf("the daemon has %d share sessions; raise --group-share-max-share-sessions: %w", t.limit, kerr.ShareSessionLimitReached)
	case opens && s == nil:
		s = &session{key: key, holder: &share.Session{Member: req.Member}, used: map[share.Partition]*window{}}
	case s == nil:
		return nil, nil, kerr.ShareSessionNotFound
	case req.Epoch == share.CloseEpoch:
		return s, s.opening, nil
	case !opens && req.Epoch != s.epoch:
		return nil, nil, kerr.InvalidShareSessionEpoch
	}
	if req.Fetch != nil {
		if err := t.setPartitions(s, req); err != nil {
			return nil, nil, err
		}
	}
	s.epoch = req.Epoch%math.MaxInt32 + 1
	if opens {
		if s.unwatch != nil {
			s.unwatch()
			close(s.opening)
		}
		o := make(opening)
		s.opening, s.unwatch = o, context.AfterFunc(conn, func() { t.end(s, o) })
		t.open[key] = s
	}
	return s, s.opening, nil
}

func (t *sessions) setPartitions(s *session, req *share.Request) error {
	var parts, added []*sessionPartition
	if req.Epoch != share.OpenEpoch {
		parts = s.partitions
	}
	for _, p := range req.Partitions {
		if _, has := slices.BinarySearchFunc(parts, p.Partition, (*sessionPartition).Compare); !has {
			added = append(added, &sessionPartition{Partition: p.Partition})
		}
	}
	if forgotten := req.Fetch.Forgotten; len(added)+len(forgotten) > 0 {
		parts = slices.Clone(slices.DeleteFunc(append(added, parts...), func(p *sessionPartition) bool {
			_, found := slices.BinarySearchFunc(forgotten, p.Partition, share.Partition.Compare)
			return found
		}))
		slices.SortFunc(parts, func(a, b *sessionPartition) int { return a.Compare(b.Partition) })
		// A session may outlive many topics, and must not keep their windows and logs in memory.
		maps.DeleteFunc(s.used, func(_ share.Partition, w *window) bool { return w.ctx.Err() != nil })
	}
	size := sessionBytes + len(s.key.group) + sessionPartitionBytes*max(len(parts), len(s.used))
	switch {
	case len(parts) > maxSessionPartitions:
		return fmt.Errorf("a share session has at most %d partitions: %w", maxSessionPartitions, kerr.ShareSessionLimitReached)
	case size > s.bytes && !t.memory.AdmitsSession(size-s.bytes):
		return fmt.Errorf("groups have used up their memory; raise --group-max-memory-bytes: %w", kerr.ShareSessionLimitReached)
	}
	s.partitions = parts
	t.memory.Charge(&s.bytes, size)
	return nil
}

// nextFetch returns a session's partitions. Each fetch begins at another, so that none starves.
func (t *sessions) nextFetch(s *session) []*sessionPartition {
	t.mu.Lock()
	defer t.mu.Unlock()
	first := s.fetches % max(1, len(s.partitions))
	s.fetches = first + 1
	return slices.Concat(s.partitions[first:], s.partitions[:first])
}

// use notes that a session acquires records of w, unless it has ended. It needs w.mu, so that a later
// end finds the records.
func (t *sessions) use(s *session, w *window) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s.used != nil {
		s.used[w.key.Partition] = w
	}
	return s.used != nil
}

// end closes a session and releases its records, unless o is over. A nil opening never is.
func (t *sessions) end(s *session, o opening) (released []pending) {
	t.mu.Lock()
	used := s.used
	if used == nil || o.isOver() {
		t.mu.Unlock()
		return nil
	}
	s.unwatch()
	close(s.opening)
	s.used, s.partitions = nil, nil
	t.memory.Charge(&s.bytes, 0)
	delete(t.open, s.key)
	t.mu.Unlock()
	for _, w := range used {
		released = append(released, w.release(s.holder))
	}
	return released
}
