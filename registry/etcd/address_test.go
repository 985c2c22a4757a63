package etcd_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/freeport"
	"github.com/muster-io/muster/internal/testkit/certs"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcd"
	"github.com/muster-io/muster/registry/etcdclient"
)

// moved returns the options of a member with a new peer address. Only its own settings have that.
func (c *luckless) moved(i int) etcd.ServerOptions {
	o := c.options[i]
	o.ListenPeer = "http://" + freeport.Must()
	o.InitialCluster = strings.Replace(o.InitialCluster, c.options[i].ListenPeer, o.ListenPeer, 1)
	return o
}

func (c *luckless) quorum(st *etcdclient.Store) (q registry.Quorum) {
	wait.Until(c.t, "etcd has a leader", func() bool {
		var err error
		q, err = st.Quorum(c.ctx)
		return err == nil
	})
	return q
}

func TestMembersFollowTheirAddresses(t *testing.T) {
	t.Parallel()
	c := newLuckless(t)
	st := c.store(0)
	_, err := etcd.Admit(c.ctx, c.moved(1), true, etcdclient.Options{})
	c.refused(err, "member n1, which still runs at "+c.options[1].ListenPeer)

	c.stop(1)
	c.must(os.WriteFile(filepath.Join(c.options[1].Dir, "muster.json"), []byte(`{"version":1,"etcd":"3.6.0","name":"n1"}`), 0o600)) // of an earlier release
	for _, i := range []int{1, 2} {
		c.stop(i)
		c.options[i] = c.moved(i)
		c.start(i)
		wait.Until(t, "the others have the address", func() bool { return c.quorum(st).Members[i].PeerURLs[0] == c.options[i].ListenPeer })
	}

	// Those two find each other only at their new addresses.
	c.stop(0)
	st = c.store(1)
	c.write(st, registry.Put("/after", nil, 0))
	wait.Until(t, "only the first is silent", func() bool { return slices.Equal(c.servers[1].SilentVoters(), []string{"n0"}) })

	members := c.quorum(st).Members
	if soak.Enabled() { // a refusal takes 8 s
		if err := st.RemoveMember(c.ctx, members[2].ID); !errors.Is(err, etcdclient.ErrNeededForQuorum) {
			t.Errorf("the removal of one of the two that run: %v", err)
		}
	}
	c.must(st.RemoveMember(c.ctx, members[0].ID))
	if silent, left := c.servers[1].SilentVoters(), c.quorum(st).Members; len(silent) > 0 || len(left) != 2 {
		t.Errorf("members %+v, of which %q are silent", left, silent)
	}
}

func TestClusterGetsTLSNodeByNode(t *testing.T) {
	t.Parallel()
	c := newLuckless(t)
	ca := certs.New(t, "ca")
	node := ca.Issue(t, "node", nil)
	secure := func(urls string) string { return strings.ReplaceAll(urls, "http://", "https://") }
	var st *etcdclient.Store
	for i := range c.options {
		c.stop(i)
		o := &c.options[i]
		o.ListenClient, o.ListenPeer, o.InitialCluster = secure(o.ListenClient), secure(o.ListenPeer), secure(o.InitialCluster)
		o.CACert, o.Cert, o.Key = ca.Cert, node.Cert, node.Key
		c.start(i)
		var err error
		st, err = etcd.OpenAsTool(c.ctx, etcdclient.Options{Endpoints: []string{o.ListenClient}, CACert: o.CACert, Cert: o.Cert, Key: o.Key, DialTimeout: time.Minute})
		c.must(err)
		defer st.Close()
		c.write(st, registry.Put(fmt.Sprint("/step/", i), nil, 0))
	}
	for i, m := range c.quorum(st).Members {
		if m.PeerURLs[0] != c.options[i].ListenPeer {
			t.Errorf("member %d is stored with %s", i, m.PeerURLs)
		}
		wait.Until(t, "the members reach each other", func() bool { return len(c.servers[i].SilentVoters()) == 0 })
	}
	if kvs, _, err := registry.List(c.ctx, st, "/step/", 0); err != nil || len(kvs) != 3 {
		t.Errorf("%d of 3 keys: %v", len(kvs), err)
	}
}
