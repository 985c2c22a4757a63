package etcd

import (
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.uber.org/zap/zapcore"
)

// A leader that is deposed unawares finds all leases expired, as after a freeze, or when its disk has stalled
// behind a cut. etcd confirms its lead before it revokes them, but skips that check if Raft has ticked lately. The
// revocations then reach the new leader, and end sessions that have been renewed all along.
//
// etcd has no option for this. It logs that it skips the check, so a hook of its logger makes up for it. The hook
// checks each round, since no clock of a process shows each way to lose the lead.

const revokesExpired = "revokeExpiredLeases"

// expiryHook drops a round of revocations unless a quorum confirms the lead. Whoever
// leads revokes the leases that have really expired in a later round.
type expiryHook struct {
	zapcore.Core
	server atomic.Pointer[Server] // nil until etcd has started
	// aloneAt is when the member last saw that it has no peers. Enabled must not ask etcd, which logs under that lock.
	aloneAt atomic.Pointer[time.Time]
}

// aloneLasts is too short for a lone member to gain two peers and be deposed by them.
const aloneLasts = time.Second

func (h *expiryHook) wasAlone() bool {
	at := h.aloneAt.Load()
	return at != nil && time.Since(*at) < aloneLasts
}

// Enabled is true only within a round, because etcd's debug messages are costly.
func (h *expiryHook) Enabled(l zapcore.Level) bool {
	if l != zapcore.DebugLevel {
		return false
	}
	s := h.server.Load()
	return s != nil && !h.wasAlone() && calledToRevoke()
}

func (h *expiryHook) With([]zapcore.Field) zapcore.Core { return h }

func (h *expiryHook) Check(e zapcore.Entry, ce *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if e.Message != skipsLeadCheck || !h.Enabled(e.Level) { // a renewal logs the same message
		return ce
	}
	if s := h.server.Load(); !s.Alone() && !s.confirmLead() {
		s.log.log.Info("no quorum confirms this member's lead, so it revokes no leases")
		runtime.Goexit() // the round has a goroutine of its own, which holds no lock yet
	}
	return ce
}

// calledToRevoke reports whether this goroutine is a round of revocations. It runs several times for each
// write, so it looks only at the two frames in which the round can be: for zap's call of Enabled, and for that of Check.
func calledToRevoke() bool {
	const framesAboveRound = 7
	var callers [2]uintptr
	return slices.ContainsFunc(callers[:runtime.Callers(framesAboveRound, callers[:])], func(pc uintptr) bool {
		return strings.Contains(runtime.FuncForPC(pc-1).Name(), revokesExpired)
	})
}

// confirmLead reports whether this member still leads after it has heard from a quorum. It has no limit of its
// own, or an etcd that applies its log slowly would never revoke a lease.
func (s *Server) confirmLead() bool {
	before := s.raft.Status().GetTerm()
	after, err := s.readQuorum(s.ctx)
	return err == nil && s.IsLeader() && after == before
}
