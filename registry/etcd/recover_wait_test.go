package etcd_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcd"
	"github.com/muster-io/muster/registry/etcdclient"
)

// killedInItsWait recovers the first member, and returns its options with a copy of what a kill in the
// wait would have left. It then interrupts the recovery itself.
func (c *luckless) killedInItsWait(r etcd.Recovery) etcd.ServerOptions {
	c.t.Helper()
	killed := c.options[0]
	killed.Dir = c.t.TempDir()
	ctx, interrupt := context.WithCancel(c.ctx)
	defer interrupt()
	r.Wait = registry.RecoveryWait{Begins: func(length time.Duration) {
		if length != registry.MaxTTL {
			c.t.Errorf("by default a recovery waits for %s", length)
		}
		if err := os.CopyFS(killed.Dir, os.DirFS(c.options[0].Dir)); err != nil {
			c.t.Error(err)
		}
		interrupt()
	}}
	_, err := etcd.Recover(ctx, c.options[0], r)
	if !errors.Is(err, context.Canceled) {
		c.t.Fatalf("the interrupted recovery returns %v", err)
	}
	return killed
}

func TestInterruptedRecoveryLeavesTheSurvivorAsItWas(t *testing.T) {
	t.Parallel()
	c := planLuckless(t)
	c.startUnasked(0, 1)
	c.write(c.store(0), registry.Put(registry.Root("").ClusterID(), []byte("id"), 0))
	c.stop(0, 1)
	before := contents(t, c.options[0].Dir)
	for _, o := range []etcd.ServerOptions{c.killedInItsWait(etcd.Recovery{}), c.options[0]} {
		_, err := etcd.Admit(c.ctx, o, true, etcdclient.Options{})
		c.must(err)
		if after := contents(t, o.Dir); !slices.Equal(before, after) {
			t.Errorf("a start finds the files %v, want %v", after, before)
		}
	}
}

func TestInterruptedRestoreFoundsNoCluster(t *testing.T) {
	t.Parallel()
	c := planLuckless(t)
	for _, o := range []etcd.ServerOptions{c.killedInItsWait(backupOf("id", 5)), c.options[0]} {
		ctx, cancel := context.WithCancel(c.ctx)
		o.WaitsToJoin = func(string) { cancel() }
		_, err := etcd.Admit(ctx, o, false, etcdclient.Options{})
		c.refused(err, "has not joined", "a recovery of this node was interrupted")
		o.InitialCluster = ""
		_, err = etcd.Admit(c.ctx, o, false, etcdclient.Options{})
		c.refused(err, "run muster recover again", "delete "+filepath.Join(o.Dir, "restoring"))
	}
	_, err := etcd.Recover(c.ctx, c.options[0], backupOf("id", 5))
	c.must(err)
	if _, err := os.Stat(filepath.Join(c.options[0].Dir, "restoring")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the mark is left behind: %v", err)
	}
	c.start(0)
	c.wantID(c.store(0), "id")
}

func TestRecoveryAsksThePeersAgainAfterItsWait(t *testing.T) {
	t.Parallel()
	c := planLuckless(t)
	r := backupOf("id", 5)
	r.Wait = registry.RecoveryWait{For: time.Nanosecond, Begins: func(time.Duration) {
		peer, err := forksafe.Listen("tcp", strings.TrimPrefix(c.options[2].ListenPeer, "http://"))
		c.must(err)
		t.Cleanup(func() { peer.Close() })
	}}
	_, err := etcd.Recover(c.ctx, c.options[0], r)
	c.refused(err, c.options[2].ListenPeer+" runs")
	if left := contents(t, c.options[0].Dir); len(left) > 0 {
		t.Errorf("the refused recovery has left %d files", len(left))
	}
}

func TestRecoveryRefusesWithoutAWait(t *testing.T) {
	t.Parallel()
	c := planLuckless(t)
	wait := registry.RecoveryWait{For: time.Nanosecond, Begins: func(time.Duration) { t.Error("it waits") }}
	_, err := etcd.Recover(c.ctx, c.options[0], etcd.Recovery{Wait: wait})
	c.refused(err, "has no etcd data")
	_, err = etcd.Recover(c.ctx, c.options[0], etcd.Recovery{Wait: wait, Root: "/other", Keys: backupOf("id", 5).Keys})
	c.refused(err, "--registry-root")
}
