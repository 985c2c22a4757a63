package etcd

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
)

const (
	// backlogTick is the pace of the samples. Counting them instead of the time keeps a
	// pause of the whole process from looking like a lag.
	backlogTick = 250 * time.Millisecond
	// A member is behind from a lag of behindTicks, until it is back below lagTicks. The
	// distance between the two keeps a member that catches up slowly from flapping.
	behindTicks = 20
	lagTicks    = 4
)

// position is a place in etcd's history.
type position struct {
	index    uint64 // in the raft log
	revision int64
}

// backlog judges for how long a member has lacked something that the cluster has.
type backlog struct {
	due    []position // the samples that the member has not reached, oldest first
	behind bool
}

// sample takes where the cluster is known to be, and what the member has applied.
func (b *backlog) sample(known, applied position) {
	b.due = slices.DeleteFunc(append(b.due, known), func(p position) bool { return p.index <= applied.index && p.revision <= applied.revision })
	b.due = b.due[max(len(b.due)-behindTicks, 0):]
	b.behind = len(b.due) == behindTicks || b.behind && b.lags()
}

func (b *backlog) lags() bool { return len(b.due) >= lagTicks }

// WatchBacklog keeps [Server.Lags] and [Server.Behind] up to date until ctx ends. It compares the
// entries that this member has applied with those that are committed. A member that is cut off
// learns of no commits, so revision returns the newest revision heard of from any member.
func (s *Server) WatchBacklog(ctx context.Context, revision func() int64) {
	server := s.etcd.Server
	// Reading the revision waits while the database syncs, and the samples must not.
	var own atomic.Int64
	var reader sync.WaitGroup
	defer reader.Wait()
	reader.Go(func() {
		for ok := true; ok; ok = pause.UntilTick(ctx, backlogTick) {
			own.Store(server.KV().Rev())
		}
	})
	var b backlog
	for pause.UntilTick(ctx, backlogTick) {
		known, was := position{server.CommittedIndex(), revision()}, b.behind
		applied := position{server.AppliedIndex(), own.Load()}
		b.sample(known, applied)
		if s.lags.Load() && !b.lags() {
			s.timesLagged.Add(1) // first, so that a reader of both misses no lag
		}
		s.lags.Store(b.lags())
		s.behind.Store(b.behind)
		switch {
		case b.behind && !was:
			s.log.log.Warn("this member is behind the cluster; if that lasts, check its disk, its processors and its network path to the other members",
				"committed", known.index, "applied", applied.index, "cluster_rev", known.revision, "rev", applied.revision)
		case was && !b.behind:
			s.log.log.Info("this member has caught up with the cluster")
		}
	}
}

// Lags reports whether this member lacks writes that are a second old. [Server.Filtered] then
// shows the past. A nil Server never lags.
func (s *Server) Lags() bool { return s != nil && s.lags.Load() }

// TimesLagged counts the lags that have ended. A watch of [Server.Filtered] may show the past for a
// while after each.
func (s *Server) TimesLagged() int64 {
	if s == nil {
		return 0
	}
	return s.timesLagged.Load()
}

// Behind reports whether this member has lagged by five seconds, and still lags. A nil Server
// is never behind.
func (s *Server) Behind() bool { return s != nil && s.behind.Load() }
