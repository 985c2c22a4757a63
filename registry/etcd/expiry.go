package etcd

import (
	"context"
	"runtime"
	"strings"
	"sync/atomic"
	"time"

	"go.uber.org/zap/zapcore"

	"github.com/muster-io/muster/internal/base/pause"
)

// A leader that wakes from a freeze finds all leases expired. etcd confirms its lead before it revokes
// them, but skips that check if Raft has ticked lately, and after a freeze the tick may come first. The
// revocations then reach the new leader, and end sessions that have been renewed all along.
//
// etcd has no option for this. It logs that it skips the check, so a hook of its logger makes up for it.

const (
	revokesExpired = "revokeExpiredLeases"

	// A gap of minFreeze between two ticks is long enough for an election.
	freezeTick = 250 * time.Millisecond
	minFreeze  = electionMS * time.Millisecond
	// A former leader has stepped down within thawTime, even if it hears from nobody.
	thawTime = 5 * time.Second
)

// expiryHook drops a round of revocations after a freeze, unless a quorum confirms the lead. Whoever
// leads revokes the leases that have really expired in a later round.
type expiryHook struct {
	zapcore.Core
	server         atomic.Pointer[Server]
	ticked, thawed atomic.Pointer[time.Time] // nil until watchFreezes runs
}

// watchFreezes notes when the process has stood still, until the server closes.
func (h *expiryHook) watchFreezes(s *Server) {
	h.server.Store(s)
	h.thawed.Store(&time.Time{})
	h.ticked.Store(new(time.Now()))
	for pause.UntilTick(s.ctx, freezeTick) {
		now := time.Now()
		if now.Sub(*h.ticked.Load()) >= minFreeze {
			h.thawed.Store(&now)
		}
		h.ticked.Store(&now)
	}
}

// Enabled is true only after a freeze, because etcd's debug messages are costly.
func (h *expiryHook) Enabled(l zapcore.Level) bool {
	ticked := h.ticked.Load()
	if l != zapcore.DebugLevel || ticked == nil {
		return false
	}
	return time.Since(*ticked) >= minFreeze || time.Since(*h.thawed.Load()) < thawTime
}

func (h *expiryHook) With([]zapcore.Field) zapcore.Core { return h }

func (h *expiryHook) Check(e zapcore.Entry, ce *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if e.Message != skipsLeadCheck || !h.Enabled(e.Level) {
		return ce
	}
	// A renewal logs the same message.
	if s := h.server.Load(); !s.Alone() && calledToRevoke() && !s.confirmLead() {
		s.log.log.Info("this member has stood still and lost the lead, so it revokes no leases")
		runtime.Goexit() // the round has a goroutine of its own, which holds no lock yet
	}
	return ce
}

// calledToRevoke reports whether this goroutine is a round of revocations.
func calledToRevoke() bool {
	var callers [10]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(2, callers[:])])
	for {
		frame, more := frames.Next()
		if found := strings.Contains(frame.Function, revokesExpired); found || !more {
			return found
		}
	}
}

// confirmLead reports whether this member still leads after it has heard from a quorum.
func (s *Server) confirmLead() bool {
	ctx, cancel := context.WithTimeout(s.ctx, thawTime)
	defer cancel()
	before := s.etcd.Server.Term()
	after, err := s.readQuorum(ctx)
	return err == nil && s.IsLeader() && after == before
}
