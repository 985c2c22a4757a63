package etcd

import (
	"regexp"
	"slices"
	"sync"
	"testing"

	"go.uber.org/zap/zapcore"

	"github.com/muster-io/muster/internal/testkit/wait"
)

// revokeExpiredLeases logs as etcd's function of that name does.
func revokeExpiredLeases(s *Server) { ensureLeadership(s) }

func ensureLeadership(s *Server) { s.etcd.Server.Logger().Debug(skipsLeadCheck) }

func TestOnlyAConfirmedLeaderRevokesLeases(t *testing.T) {
	t.Parallel()
	servers := startServers(t)
	goesOn := func(s *Server, step func(*Server)) (done bool) {
		var round sync.WaitGroup
		round.Go(func() {
			step(s)
			done = true
		})
		round.Wait()
		return done
	}
	for _, s := range servers {
		defer crash(s)
		if !goesOn(s, ensureLeadership) {
			t.Error("a renewal was dropped")
		}
		if s.expiry.Enabled(zapcore.DebugLevel) {
			t.Error("etcd's costly debug messages are on")
		}
	}
	var leader *Server
	wait.Until(t, "the leader revokes", func() bool {
		return slices.ContainsFunc(servers, func(s *Server) bool {
			leader = s
			return s.IsLeader() && goesOn(s, revokeExpiredLeases)
		})
	})
	for _, s := range servers {
		s.etcd.Server.CutPeer(leader.etcd.Server.MemberID())
		leader.etcd.Server.CutPeer(s.etcd.Server.MemberID())
	}
	if goesOn(leader, revokeExpiredLeases) {
		t.Error("a leader without a quorum revokes")
	}
}

// The hook depends on a round that checks its lead before it does anything else, one call away from the logger.
func TestEtcdRevokesLeasesAsTheHookExpects(t *testing.T) {
	t.Parallel()
	source := readSource(t, moduleDir(t, serverModule), "etcdserver", "server.go")
	round := regexp.MustCompile(revokesExpired + `\(.*{\s*s.GoAttach\(func\(\) {(\s*//.*)*\s*lg := s.Logger\(\)\s*if !s.ensureLeadership\(\)`)
	check := regexp.MustCompile(`ensureLeadership\(\) bool {[^}]*lg.Debug\("` + skipsLeadCheck)
	if !round.MatchString(source) || !check.MatchString(source) {
		t.Error("etcd has changed; adapt expiryHook, or delete it if etcd always confirms its lead")
	}
}
