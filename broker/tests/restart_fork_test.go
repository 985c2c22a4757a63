//go:build integration

package tests

import (
	"os/exec"
	"sync"
	"testing"

	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry/registrytest"
)

// Between fork and exec a child process holds copies of its parent's listeners and file
// locks, so those can outlive Close.
func TestRestartWhileProcessesStart(t *testing.T) {
	var starters sync.WaitGroup
	t.Cleanup(starters.Wait)
	for range soak.Choose(2, 8) {
		starters.Go(func() {
			for t.Context().Err() == nil {
				if err := exec.Command("true").Run(); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	rounds := soak.Rounds(2, 50)
	t.Run("daemon", func(t *testing.T) {
		cfg := config(t)
		cfg.Listen, cfg.HTTP = daemontest.Address(t), daemontest.Address(t)
		for range rounds {
			must(t, daemontest.Start(t, cfg).Close())
		}
	})
	t.Run("etcd", func(t *testing.T) {
		st := registrytest.Start(t)
		for range rounds {
			st.StopServer()
			must(t, st.StartServer(t.Context()))
		}
	})
}
