package zookeeper_test

import (
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/testkit/wait"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcd"
	"github.com/muster-io/muster/registry/registrytest"
)

// relay returns an address that leads to an etcd, and a function that cuts all connections and leads it to another.
func relay(t *testing.T, to string) (address string, turn func(to string)) {
	l, err := forksafe.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	var open []net.Conn
	turn = func(next string) {
		mu.Lock()
		defer mu.Unlock()
		for _, c := range open {
			c.Close()
		}
		to, open = next, nil
	}
	var work sync.WaitGroup
	t.Cleanup(func() { l.Close(); turn(""); work.Wait() })
	work.Go(func() {
		for near, err := l.Accept(); err == nil; near, err = l.Accept() {
			mu.Lock()
			if far, err := net.Dial("tcp", strings.TrimPrefix(to, "http://")); err == nil {
				open = append(open, near, far)
				work.Go(func() { io.Copy(near, far) })
				work.Go(func() { io.Copy(far, near) })
			}
			mu.Unlock()
		}
	})
	return "http://" + l.Addr().String(), turn
}

// The restored etcd has passed the tree's revision, so no probe sees it go back.
func TestTreeIsLoadedAgainFromARestoredEtcd(t *testing.T) {
	t.Parallel()
	original, restored := registrytest.Start(t), registrytest.Start(t)
	for i := range 20 {
		if _, err := restored.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(fmt.Sprint("/restored", i), nil, 0)}}); err != nil {
			t.Fatal(err)
		}
	}
	address, turn := relay(t, original.Endpoint)
	st, err := etcd.Open(t.Context(), etcd.Options{Endpoints: []string{address}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { st.Close() })
	port := startServer(t, zookeeper.Options{Store: st})
	c := port.client()
	c.Must(zk.Mkdir("/original"))
	c.Want(zk.NoNode, zk.Exists("/later", true))
	turn(original.Endpoint)
	if _, err := original.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/later", nil, 0)}}); err != nil {
		t.Fatal(err)
	}
	if got := c.NextEvent(); got != "created /later" {
		t.Fatalf("after a cut without a restore the client gets %q", got)
	}
	c.Close()

	turn(restored.Endpoint)
	wait.Until(t, "the port shows the restored nodes", func() bool {
		c := zk.New(t, port.dial())
		defer c.Close()
		return c.Connect(zk.Session{}) == zk.OK && c.Do(zk.Exists("/restored0", false)).Err == zk.OK
	})
}
