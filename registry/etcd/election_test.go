package etcd

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// startServers starts a cluster of three in this process, and returns its leader first.
func startServers(t *testing.T) []*Server {
	options, servers := make([]ServerOptions, 3), make([]*Server, 3)
	var initial []string
	for i := range options {
		options[i] = freePorts(t, filepath.Join(t.TempDir(), "etcd"))
		options[i].Name = fmt.Sprint("m", i)
		initial = append(initial, options[i].Name+"="+options[i].ListenPeer)
	}
	var wg sync.WaitGroup
	for i, o := range options {
		o.InitialCluster = strings.Join(initial, ",")
		wg.Go(func() {
			s, err := StartServer(within(t, longEnough), o)
			if servers[i] = s; err != nil {
				t.Error(err)
			}
		})
	}
	if wg.Wait(); t.Failed() {
		t.FailNow()
	}
	i := awaitLeader(t, servers)
	servers[0], servers[i] = servers[i], servers[0]
	return servers
}

func awaitLeader(t *testing.T, servers []*Server) int {
	for ctx := within(t, longEnough); ; {
		elected := servers[0].etcd.Server.LeaderChangedNotify()
		leader := servers[0].etcd.Server.Leader()
		if i := slices.IndexFunc(servers, func(s *Server) bool { return s.etcd.Server.MemberID() == leader }); i >= 0 {
			return i
		}
		select {
		case <-elected:
		case <-ctx.Done():
			t.Fatal("no leader")
		}
	}
}

// crash ends a server without a transfer of its leadership.
func crash(s *Server) {
	s.log.mute()
	s.etcd.Server.HardStop()
	s.Close()
}

// Only an early election can end before the election timeout. A machine that stands still can
// hide that, so the test has several attempts.
func TestReplaceDeadLeader(t *testing.T) {
	t.Parallel()
	early := func() bool {
		servers := startServers(t)
		survivors := servers[1:]
		defer crash(survivors[0])
		defer crash(survivors[1])
		began := time.Now()
		crash(servers[0])
		var wg sync.WaitGroup
		defer wg.Wait()
		for _, s := range survivors {
			wg.Go(func() { s.ReplaceDeadLeader(t.Context()) })
		}
		awaitLeader(t, survivors)
		return time.Since(began) < (electionMS-3*tickMS)*time.Millisecond
	}
	for range 8 {
		if early() {
			return
		}
	}
	t.Error("each election has waited for the timeout")
}
