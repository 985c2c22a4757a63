package etcd

import (
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
)

// compaction is how history is kept short.
type compaction struct {
	keep  int64         // revisions
	every time.Duration // between two looks
	// step is the least that a compaction must drop, since each walks over all keys.
	step int64
	// A database of which more than large bytes are in use keeps only the history of so
	// many looks. One revision may hold hundreds of a coordinator's records.
	large int64
	looks int
}

// usualCompaction keeps 25 s at 20,000 writes a second, and hours of what a registry
// is written to usually: longer than any watch should lag. etcd's own compaction by
// revision looks every five minutes, in which 20,000 writes a second make six million
// revisions: a file and an index of ten times the size, and a pause when they are
// dropped.
//
// What is dropped leaves free pages in the file, which etcd writes to before it makes
// the file larger; so the file stays at the size of the busiest time and needs no
// defragmentation, which would stop the member meanwhile.
func usualCompaction() compaction {
	return compaction{keep: 500_000, every: 10 * time.Second, step: 50_000, large: 64 << 20, looks: 6}
}

// to decides up to which revision history is dropped, given the first revision that is
// kept now and the newest; 0 if that is not worth while.
func (c compaction) to(first, newest int64) int64 {
	to := newest - c.keep
	if to-max(first, 1) < c.step {
		return 0
	}
	return to
}

// history is what a member remembers of its looks.
type history struct {
	compaction
	revisions []int64 // the newest revision at each recent look, oldest first
	least     int64   // the fewest bytes in use since the last compaction
}

// look returns up to which revision history is to be dropped, or 0. A large database must
// have grown by a quarter, because live keys alone may make it large.
func (h *history) look(first, newest, inUse int64) int64 {
	to := h.to(first, newest)
	h.least = min(h.least, inUse)
	h.revisions = append(h.revisions, newest)
	if len(h.revisions) > h.looks {
		if old := h.revisions[0]; old > first && inUse > max(h.large, h.least+h.least/4) {
			to = max(to, old)
		}
		h.revisions = h.revisions[1:]
	}
	if to != 0 {
		h.least = inUse
	}
	return to
}

// compact drops history as long as the server runs; of several members the leader
// does it for all.
func (s *Server) compact(c compaction) {
	tick := time.NewTicker(c.every)
	defer tick.Stop()
	h := history{compaction: c}
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-tick.C:
		}
		server := s.etcd.Server
		to := h.look(server.KV().FirstRev(), server.KV().Rev(), server.Backend().SizeInUse())
		if to == 0 || server.Leader() != server.MemberID() {
			continue
		}
		_, err := server.Compact(s.ctx, &pb.CompactionRequest{Revision: to})
		switch {
		case err == nil:
			s.log.log.Debug("compacted", "rev", to)
		case errors.Is(err, mvcc.ErrCompacted) || s.ctx.Err() != nil:
		default:
			s.log.log.Warn("cannot compact, trying again", "rev", to, "error", err)
		}
	}
}
