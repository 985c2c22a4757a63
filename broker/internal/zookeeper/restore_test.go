package zookeeper_test

import (
	"fmt"
	"testing"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/testkit/relay"
	"github.com/muster-io/muster/internal/testkit/wait"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcd"
	"github.com/muster-io/muster/registry/registrytest"
)

// The restored etcd has passed the tree's revision, so no probe sees it go back.
func TestTreeIsLoadedAgainFromARestoredEtcd(t *testing.T) {
	t.Parallel()
	original, restored := registrytest.Start(t), registrytest.Start(t)
	for i := range 20 {
		if _, err := restored.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(fmt.Sprint("/restored", i), nil, 0)}}); err != nil {
			t.Fatal(err)
		}
	}
	way := relay.Start(t, relay.Options{To: original.Endpoint})
	st, err := etcd.Open(t.Context(), etcd.Options{Endpoints: []string{way.Endpoint}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { st.Close() })
	port := startServer(t, zookeeper.Options{Store: st})
	c := port.client()
	c.Must(zk.Mkdir("/original"))
	c.Want(zk.NoNode, zk.Exists("/later", true))
	way.Cut()
	if _, err := original.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/later", nil, 0)}}); err != nil {
		t.Fatal(err)
	}
	if got := c.NextEvent(); got != "created /later" {
		t.Fatalf("after a cut without a restore the client gets %q", got)
	}
	c.Close()

	way.Redirect(restored.Endpoint)
	wait.Until(t, "the port shows the restored nodes", func() bool {
		c := zk.New(t, port.dial())
		defer c.Close()
		return c.Connect(zk.Session{}) == zk.OK && c.Do(zk.Exists("/restored0", false)).Err == zk.OK
	})
}
