package etcd

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/wait"
)

// startServers starts a cluster of three in this process, and returns its leader first.
func startServers(t *testing.T) []*Server {
	servers, _ := startServersWithOptions(t)
	return servers
}

func startServersWithOptions(t *testing.T) ([]*Server, []ServerOptions) {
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
		options[i] = o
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
	options[0], options[i] = options[i], options[0]
	return servers, options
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

// The followers start again with etcd's longest election timeout, so that only an early election
// gives them a leader in time. The one that is second in line starts it after the first one's turn.
func TestReplaceDeadLeader(t *testing.T) {
	t.Parallel()
	servers, options := startServersWithOptions(t)
	for i := 1; i < len(servers); i++ {
		crash(servers[i])
		options[i].electionMS = 50_000
		s, err := StartServer(within(t, longEnough), options[i])
		if err != nil {
			t.Fatal(err)
		}
		servers[i] = s
		defer crash(s)
	}
	survivors := servers[1:]
	slices.SortFunc(survivors, func(a, b *Server) int { return cmp.Compare(a.etcd.Server.MemberID(), b.etcd.Server.MemberID()) })
	wait.Until(t, "both followers have the whole log", func() bool {
		last := servers[0].etcd.Server.CommittedIndex()
		return survivors[0].etcd.Server.AppliedIndex() == last && survivors[1].etcd.Server.AppliedIndex() == last
	})
	crash(servers[0])
	// A process that another test is starting has a copy of the listener until its exec.
	wait.Until(t, "the leader's port is closed", func() bool { return refuses(t.Context(), options[0].ListenPeer) })
	began := time.Now()
	survivors[1].ReplaceDeadLeader(t.Context())
	if took := time.Since(began); took < electionTurn {
		t.Errorf("the second in line has waited for only %s", took)
	}
	wait.Until(t, "it leads", survivors[1].IsLeader)
}
