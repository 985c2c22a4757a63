//go:build integration

package tests

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// planMembers returns the settings of three daemons that form one etcd cluster.
func planMembers(t *testing.T) (nodes [3]broker.Config) {
	var members []string
	for i := range nodes {
		nodes[i] = config(t)
		nodes[i].ID = int32(i + 1)
		members = append(members, fmt.Sprintf("muster-%d=%s", i+1, nodes[i].EtcdListenPeer))
	}
	for i := range nodes {
		nodes[i].EtcdInitialCluster = strings.Join(members, ",")
	}
	return nodes
}

// removeMember stops a daemon, and takes its member out of etcd.
func removeMember(t *testing.T, d, other *broker.Daemon, cfg broker.Config) {
	must(t, d.Close())
	client := openStore(t, other).Client()
	wait.For(t, func() string {
		list, err := client.MemberList(t.Context())
		if err != nil {
			return err.Error()
		}
		for _, m := range list.Members {
			if m.PeerURLs[0] == cfg.EtcdListenPeer {
				_, err := client.MemberRemove(t.Context(), m.ID)
				return fmt.Sprint("the member is listed: ", err)
			}
		}
		return ""
	})
}

// A single daemon has run in the directory that a node of a new cluster gets.
func TestDirectoryOfATrialIsRefusedBeforeItJoins(t *testing.T) {
	t.Parallel()
	nodes := planMembers(t)
	first := nodes[0]
	must(t, daemontest.Start(t, configIn(t, first.DataDir)).Close())
	refused := func(when string, cfg broker.Config) {
		t.Helper()
		got := startError(t, cfg)
		if !strings.Contains(got, "holds another cluster") || !strings.Contains(got, "away whole") || strings.Contains(got, "rename") {
			t.Errorf("%s: %s", when, got)
		}
	}
	refused("while no other node runs", first)
	otherID, otherName := nodes[1], first
	otherID.DataDir = first.DataDir
	refused("with another broker id", otherID)
	otherName.EtcdName = "node1"
	otherName.EtcdInitialCluster = strings.Replace(first.EtcdInitialCluster, "muster-1=", "node1=", 1)
	refused("with another name", otherName)

	own := first
	own.DataDir = daemontest.Dir(t)
	daemons := daemontest.StartAll(t, []broker.Config{own, nodes[1], nodes[2]})
	second := daemons[1]
	removeMember(t, daemons[0], second, own)
	refused("while the others run", first)
	external := first
	external.EtcdInitialCluster, external.Etcd.Endpoints = "", second.EtcdEndpoints()
	refused("with their etcd as an external one", external)
	must(t, os.RemoveAll(filepath.Join(first.DataDir, "etcd", "member")))
	refused("without its etcd data", first)

	// A directory of their own cluster may join. If one of those starts had joined, the others would
	// now miss that member's data.
	first.DataDir = daemontest.Dir(t)
	external.DataDir = first.DataDir
	must(t, daemontest.Start(t, external).Close())
	daemontest.Start(t, first)
}

func TestReadinessNamesTheMembersThatAFounderWaitsFor(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	var starts sync.WaitGroup
	defer starts.Wait()
	defer cancel()
	nodes := planMembers(t)
	for i := range nodes {
		nodes[i].HTTP = daemontest.Address(t)
	}
	start := func(cfg broker.Config) {
		starts.Go(func() {
			if daemon, err := broker.Start(ctx, cfg); err == nil {
				t.Errorf("daemon %d has started without the third", cfg.ID)
				daemon.Close()
			}
		})
	}
	start(nodes[0])
	probed(t, nodes[0].HTTP, "/readyz", http.StatusServiceUnavailable, "this node waits for muster-2")
	start(nodes[1])
	for _, cfg := range nodes[:2] {
		probed(t, cfg.HTTP, "/readyz", http.StatusServiceUnavailable, "this node waits for muster-3")
		probed(t, cfg.HTTP, "/healthz", http.StatusOK, "")
	}
}

func TestWaitsForOtherMembersReachTheSupervisor(t *testing.T) {
	t.Parallel()
	for state, want := range map[string]string{"new": "this node waits for", "existing": "no other member runs", "all": "this node waits for"} {
		t.Run(state, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			cfg, told := planMembers(t)[0], ""
			cfg.EtcdInitialClusterState = state
			cfg.Waiting = func(reason error) {
				told = reason.Error()
				cancel()
			}
			if _, err := broker.Start(ctx, cfg); err == nil || !strings.Contains(told, want) {
				t.Errorf("the supervisor was told %q, want %q; the start ended with: %v", told, want, err)
			}
		})
	}
}
