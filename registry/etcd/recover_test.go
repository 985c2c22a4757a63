package etcd_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/freeport"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcd"
	"github.com/muster-io/muster/registry/etcdclient"
)

// luckless is three members whose disks a test takes away.
type luckless struct {
	t       *testing.T
	ctx     context.Context
	options [3]etcd.ServerOptions
	servers [3]*etcd.Server
}

func newLuckless(t *testing.T) *luckless {
	c := planLuckless(t)
	c.start(0, 1, 2)
	return c
}

func planLuckless(t *testing.T) *luckless {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	c := &luckless{t: t, ctx: ctx}
	t.Cleanup(func() { cancel(); c.stop(0, 1, 2) })
	var members []string
	for i := range c.options {
		o := etcd.ServerOptions{Name: fmt.Sprint("n", i), Dir: filepath.Join(t.TempDir(), "etcd"), ListenClient: "http://" + freeport.Must(), ListenPeer: "http://" + freeport.Must()}
		c.options[i], members = o, append(members, o.Name+"="+o.ListenPeer)
	}
	for i := range c.options {
		c.options[i].InitialCluster = strings.Join(members, ",")
	}
	return c
}

func (c *luckless) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *luckless) start(members ...int) {
	c.t.Helper()
	c.startBy(func(o etcd.ServerOptions) (*etcd.Server, error) {
		return etcd.Start(c.ctx, o, false, etcdclient.Options{})
	}, members...)
}

// startUnasked lets a majority found a cluster, as earlier releases do.
func (c *luckless) startUnasked(members ...int) {
	c.t.Helper()
	c.startBy(func(o etcd.ServerOptions) (*etcd.Server, error) { return etcd.StartServer(c.ctx, etcd.Unasked(o)) }, members...)
}

func (c *luckless) startBy(start func(etcd.ServerOptions) (*etcd.Server, error), members ...int) {
	c.t.Helper()
	var starting sync.WaitGroup
	for _, i := range members {
		starting.Go(func() {
			var err error
			c.servers[i], err = start(c.options[i])
			if err != nil {
				c.t.Errorf("member %d: %v", i, err)
			}
		})
	}
	if starting.Wait(); c.t.Failed() {
		c.t.FailNow()
	}
}

func (c *luckless) stop(members ...int) {
	for _, i := range members {
		if c.servers[i] != nil {
			c.servers[i].Close()
			c.servers[i] = nil
		}
	}
}

func (c *luckless) lose(members ...int) {
	c.stop(members...)
	for _, i := range members {
		c.must(os.RemoveAll(c.options[i].Dir))
	}
}

func (c *luckless) store(i int) *etcdclient.Store {
	st, err := etcd.OpenAsTool(c.ctx, etcdclient.Options{Endpoints: []string{c.servers[i].Endpoint}, DialTimeout: time.Minute})
	c.must(err)
	c.t.Cleanup(func() { st.Close() })
	return st
}

func (c *luckless) write(st registry.Store, ops ...registry.Op) int64 {
	c.t.Helper()
	for {
		res, err := st.Txn(c.ctx, registry.Txn{Then: ops})
		if err == nil || c.ctx.Err() != nil { // the leader may change
			c.must(err)
			return res.Revision
		}
	}
}

func (c *luckless) refused(err error, want ...string) {
	c.t.Helper()
	for _, text := range want {
		if err == nil || !strings.Contains(err.Error(), text) {
			c.t.Fatalf("error %v, want %q", err, text)
		}
	}
}

func (c *luckless) admit(i int, state string) error {
	o := c.options[i]
	o.InitialClusterState = state
	_, err := etcd.Admit(c.ctx, o, false, etcdclient.Options{})
	return err
}

func (c *luckless) recover(i int) error {
	_, err := etcd.Recover(c.ctx, c.options[i], ownData())
	return err
}

func TestRecoverFromALaggingSurvivor(t *testing.T) {
	t.Parallel()
	const root = registry.Root("")
	c := newLuckless(t)
	st := c.store(2)
	lease, err := st.Grant(c.ctx, time.Hour)
	c.must(err)
	state := root.PartitionState("__consumer_offsets", 0)
	c.write(st, registry.Put(root.ClusterID(), []byte("id"), 0), registry.Put("/owner", nil, lease.ID),
		registry.Put(state, []byte(`{"controller_epoch":0,"leader":1,"version":1,"leader_epoch":7,"isr":[1],"store":"etcd"}`), 0))
	c.stop(2)
	lost := c.write(c.store(0), registry.Put("/later", nil, 0))
	c.refused(c.recover(2), "runs, so a recovery would split the cluster")

	c.lose(0)
	for _, state := range []string{"new", "existing"} { // with the second, raft would panic
		c.refused(c.admit(0, state), "the data directory is empty", "muster cluster remove", "muster recover")
	}
	c.lose(1)
	c.refused(c.recover(1), "has no etcd data")
	// The first has seen the cluster, and founds no other while nobody answers.
	brief, cancel := context.WithTimeout(c.ctx, 300*time.Millisecond)
	defer cancel()
	if _, err := etcd.Admit(brief, c.options[0], false, etcdclient.Options{}); err == nil {
		t.Fatal("an empty member may found a cluster")
	}

	c.must(c.recover(2))
	c.refused(c.recover(2), "already the only member")
	c.start(2)
	c.start(0)
	for _, st := range []registry.Store{st, c.store(0)} { // a client from before, and the member that has joined
		written := c.write(st, registry.Put("/after", nil, 0))
		kvs, _, err := registry.List(c.ctx, st, "/", 0)
		c.must(err)
		var keys []string
		for _, kv := range kvs {
			keys = append(keys, kv.Key)
			if _, _, s, ok, _ := root.ParsePartitionState(kv); ok && (s.Leader != -1 || s.LeaderEpoch < 1007) {
				t.Errorf("state %+v", s)
			}
		}
		if got, want := fmt.Sprint(keys), fmt.Sprint([]string{"/after", state, root.ClusterID(), root.Restored()}); got != want || written < lost+1e9 {
			t.Errorf("keys %s at revision %d, want %s far above %d", got, written, want, lost)
		}
		if _, err := st.Remaining(c.ctx, lease.ID); err == nil {
			t.Error("a lease has survived")
		}
	}
}

// In earlier releases, two empty members that cannot reach the third found a cluster with the same ids.
func TestSurvivorAvoidsANewCluster(t *testing.T) {
	t.Parallel()
	c := newLuckless(t)
	c.stop(2)
	c.lose(0, 1)
	c.startUnasked(0, 1)
	err := c.admit(2, "new")
	for err == nil { // a start does not wait for slow answers; the context ends this
		err = c.admit(2, "new")
	}
	c.refused(err, "does not know the data in "+c.options[2].Dir, "muster recover")
}

func TestStartWithAnotherMembersSettings(t *testing.T) {
	t.Parallel()
	c := planLuckless(t)
	wrong := c.options[0]
	wrong.Dir = c.options[1].Dir
	var err error
	for limit := 100 * time.Millisecond; err == nil || strings.Contains(err.Error(), "read its log"); limit *= 2 { // a busy machine does not get further
		c.must(c.ctx.Err())
		brief, cancel := context.WithTimeout(c.ctx, limit)
		_, err = etcd.StartServer(brief, etcd.Unasked(wrong))
		cancel()
	}
	c.refused(err, "timed out waiting")
	c.start(0, 1, 2)

	wrong.Dir = t.TempDir()
	for err = nil; err == nil || strings.Contains(err.Error(), "is in use"); c.must(c.ctx.Err()) { // a start does not wait for slow answers
		_, err = etcd.Admit(c.ctx, wrong, false, etcdclient.Options{})
	}
	c.refused(err, "those of member n0, which runs")

	c.stop(0, 1)
	c.options[1].Dir = c.options[0].Dir
	c.must(os.Remove(filepath.Join(c.options[0].Dir, "muster.json")))
	c.refused(c.admit(1, "new"), "belong to member n0")
}

// Recoveries in quick succession put the revision ahead of the clock. Neither the old backup nor the clock
// then knows how far it has come, and a node that has only joined knows it from its own start.
func TestTokensRiseThroughRecoveriesOnAnyNode(t *testing.T) {
	t.Parallel()
	c := planLuckless(t)
	for i := range c.options {
		c.options[i].RevisionFile = filepath.Join(t.TempDir(), "revision")
	}
	var token int64
	ahead := time.Now().Add(24 * time.Hour).UnixMicro()
	for _, step := range []struct {
		node   int
		backup int64
		joins  []int
	}{{0, ahead, nil}, {0, 5, []int{1}}, {1, 5, nil}} {
		c.lose(0, 1, 2)
		r, err := etcd.Recover(c.ctx, c.options[step.node], backupOf("id", step.backup))
		c.must(err)
		if r.Revision <= token {
			t.Fatalf("%+v: revision %d follows the token %d", step, r.Revision, token)
		}
		c.start(step.node)
		c.start(step.joins...)
		token = c.write(c.store(step.node), registry.Put("/owner", nil, 0))
	}
	c.lose(0, 1, 2)
	c.must(os.WriteFile(c.options[1].RevisionFile, []byte("?"), 0o600))
	_, err := etcd.Recover(c.ctx, c.options[1], backupOf("id", 5))
	c.refused(err, c.options[1].RevisionFile+" has no revision")
}

func TestSettingsThatOverlookVoters(t *testing.T) {
	t.Parallel()
	c := newLuckless(t)
	entries := strings.Split(c.options[0].InitialCluster, ",")
	for _, want := range []struct{ list, state, names string }{
		{c.options[0].InitialCluster, "new", ""},
		{"", "", "n1 n2"},
		{entries[0], "all", "n1 n2"},
		{entries[0] + "," + entries[2], "new", "n1"},
		{entries[0] + "," + entries[2], "existing", ""},
		{entries[0] + ",moved=http://127.0.0.1:1", "new", ""},
	} {
		o := c.options[0]
		o.InitialCluster, o.InitialClusterState = want.list, want.state
		wait.For(t, func() string {
			if got := strings.Join(c.servers[0].Overlooked(o), " "); got != want.names {
				return fmt.Sprintf("%+v: got %q", want, got)
			}
			return ""
		})
	}
}

func TestUsersOfASurvivorAwaitAConfirmation(t *testing.T) {
	t.Parallel()
	c := newLuckless(t)
	st := c.store(2)
	c.write(st, registry.Put(registry.Root("").ClusterID(), []byte("id"), 0), registry.Put(access.UsersPrefix("")+"ex", []byte(`{"version":1}`), 0))
	c.stop(2)
	c.lose(0)
	c.lose(1)
	c.must(c.recover(2))
	c.start(2)
	if kv, _, err := registry.GetKey(c.ctx, c.store(2), access.UnconfirmedPath("")); kv == nil || err != nil {
		t.Errorf("the survivor may have missed a revocation, and nothing says so: %v", err)
	}
}
