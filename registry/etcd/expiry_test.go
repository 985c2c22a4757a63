package etcd

import (
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/wait"
)

// revokeExpiredLeases logs as etcd's function of that name does.
func revokeExpiredLeases(s *Server) { s.etcd.Server.Logger().Debug(skipsLeadCheck) }

func TestAfterAFreezeOnlyAConfirmedLeaderRevokesLeases(t *testing.T) {
	t.Parallel()
	servers := startServers(t)
	goesOn := func(s *Server, step func(*Server)) (done bool) {
		s.expiry.thawed.Store(new(time.Now().Add(time.Hour)))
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
		if !goesOn(s, func(s *Server) { s.etcd.Server.Logger().Debug(skipsLeadCheck) }) {
			t.Error("a renewal was dropped")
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

// The hook depends on a round that checks its lead before it does anything else.
func TestEtcdRevokesLeasesAsTheHookExpects(t *testing.T) {
	t.Parallel()
	source := readSource(t, moduleDir(t, serverModule), "etcdserver", "server.go")
	round := regexp.MustCompile(revokesExpired + `\(.*{\s*s.GoAttach\(func\(\) {(\s*//.*)*\s*lg := s.Logger\(\)\s*if !s.ensureLeadership\(\)`)
	if !round.MatchString(source) {
		t.Error("etcd has changed; adapt expiryHook, or delete it if etcd always confirms its lead")
	}
}
