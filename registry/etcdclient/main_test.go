package etcdclient

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/base/freeport"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

// The tests of a Store together with the embedded server are in registry/etcd.

func TestMain(m *testing.M) {
	soak.SetParallel(6) // most tests wait
	m.Run()
}

// longEnough bounds a wait for something that is sure to happen.
const longEnough = time.Minute

func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func openAt(t *testing.T, endpoints ...string) *Store {
	t.Helper()
	st, err := Open(t.Context(), Options{Endpoints: endpoints, DialTimeout: longEnough})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { st.Close() })
	return st
}

func put(t *testing.T, st registry.Store, key, value string) int64 {
	t.Helper()
	res, err := st.Txn(within(t, longEnough), registry.Txn{Then: []registry.Op{registry.Put(key, []byte(value), 0)}})
	if err != nil {
		t.Fatal(err)
	}
	return res.Revision
}

func openView(t *testing.T, st registry.Store, o registry.ViewOptions, prefixes ...string) *registry.View {
	t.Helper()
	v, err := registry.OpenView(within(t, longEnough), st, prefixes, o, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(v.Close)
	return v
}

func deadEndpoint() string { return "http://" + freeport.Must() }

// silentEndpoint takes connections and says nothing.
func silentEndpoint(t *testing.T) string {
	l, err := forksafe.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go io.Copy(io.Discard, c)
		}
	}()
	return "http://" + l.Addr().String()
}
