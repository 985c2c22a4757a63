// Package daemontest starts daemons in the process of a test.
package daemontest

import (
	"context"
	"errors"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/base/freeport"
	"github.com/muster-io/muster/internal/testkit/scratch"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// Timeout is that of sessions and commits in [Config]. It outlasts a stall of the machine or its
// disk, so a test that wants a session lost revokes the lease.
const Timeout = 30 * time.Second

// Defaults returns the settings of muster server, as edit changes them.
func Defaults(edit func(*broker.Config)) broker.Config {
	cfg := broker.DefaultConfig()
	edit(&cfg)
	return cfg
}

// Config returns the settings of daemon 1 with an embedded etcd, a new directory and free ports.
func Config(t testing.TB) broker.Config {
	cfg := broker.DefaultConfig()
	cfg.DataDir = Dir(t)
	cfg.Listen = "127.0.0.1:0"
	cfg.EtcdListenClient = "http://" + Address(t)
	cfg.EtcdListenPeer = "http://" + Address(t)
	cfg.SessionTimeout = Timeout
	cfg.OffsetsCommitTimeout = Timeout
	return cfg
}

// Dir returns a data directory. Benchmarks and the soak run get one on disk. The short run would
// mostly wait for syncs there.
func Dir(t testing.TB) string {
	if _, measures := t.(*testing.B); measures || soak.Enabled() {
		return t.TempDir()
	}
	return scratch.Dir(t)
}

// Address reserves a loopback address until the test ends. A reservation is an open file, so
// those of a whole package would exceed a limit of 1,024.
func Address(t testing.TB) string {
	address := freeport.Must()
	t.Cleanup(func() { freeport.Release(address) })
	return address
}

// Start starts a daemon, which is closed when the test ends. The test may close it earlier.
func Start(t testing.TB, cfg broker.Config) *broker.Daemon {
	t.Helper()
	d, err := TryStart(t, cfg)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// TryStart is [Start], but returns the error. Any goroutine may call it.
func TryStart(t testing.TB, cfg broker.Config) (*broker.Daemon, error) {
	ctx, cancel := context.WithTimeout(t.Context(), wait.Patience)
	defer cancel()
	d, err := broker.Start(ctx, cfg)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() {
		if err := d.Close(); err != nil {
			t.Errorf("close daemon %d: %v", cfg.ID, err)
		}
	})
	return d, nil
}

// StartAll starts daemons at the same time, as the members of a new etcd cluster need.
func StartAll(t testing.TB, configs []broker.Config) []*broker.Daemon {
	t.Helper()
	daemons, errs := make([]*broker.Daemon, len(configs)), make([]error, len(configs))
	var work sync.WaitGroup
	for i, cfg := range configs {
		work.Go(func() { daemons[i], errs[i] = TryStart(t, cfg) })
	}
	work.Wait()
	t.Cleanup(func() {
		for _, d := range daemons {
			if d != nil {
				work.Go(func() { _ = d.Close() }) // the last ones have no quorum to unregister with
			}
		}
		work.Wait()
	})
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	return daemons
}

// Share is for a TestMain whose tests share one daemon. It completes cfg with a directory and
// ports, and calls run while the daemon serves.
func Share(cfg broker.Config, run func(*broker.Daemon)) error {
	dir, err := os.MkdirTemp("", "muster-test")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	cfg.DataDir, cfg.Listen = dir, "127.0.0.1:0"
	cfg.EtcdListenClient, cfg.EtcdListenPeer = "http://"+freeport.Must(), "http://"+freeport.Must()
	ctx, cancel := context.WithTimeout(context.Background(), wait.Patience)
	defer cancel()
	d, err := broker.Start(ctx, cfg)
	if err != nil {
		return err
	}
	run(d)
	return d.Close()
}
