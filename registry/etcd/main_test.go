package etcd

import (
	"context"
	"os"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/storage/wal"

	"github.com/muster-io/muster/internal/base/freeport"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/storetest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// shared is one server for all tests of the package that do not stop it.
var shared struct {
	once   sync.Once
	server *Server
	store  *testStore
	err    error
}

func TestMain(m *testing.M) {
	if options := os.Getenv(memberVariable); options != "" {
		os.Exit(serveMember(options))
	}
	// Most tests wait for leases and timeouts, but under the race detector even an
	// idle etcd is expensive.
	if race.Enabled {
		soak.SetParallel(4)
	} else {
		soak.SetParallel(soak.Choose(20, 10))
		soak.CollectLess()
	}
	wal.SegmentSizeBytes = 8_000_000 // as in a daemon
	dir, err := os.MkdirTemp("", "muster-etcd-")
	if err != nil {
		panic(err)
	}
	sharedDir = dir
	code := m.Run()
	if shared.store != nil {
		shared.store.Close()
	}
	if shared.server != nil {
		shared.server.Close()
	}
	os.RemoveAll(dir)
	os.Exit(code)
}

var sharedDir string

// testStore is the Store with what storetest wants besides.
type testStore struct{ *etcdclient.Store }

func (s *testStore) Compact(revision int64) {
	if _, err := s.Client().Compact(context.Background(), revision); err != nil {
		panic(err)
	}
}

func open(t *testing.T) *testStore {
	t.Helper()
	shared.once.Do(func() {
		shared.server, shared.err = StartServer(t.Context(), freePorts(t, sharedDir))
		if shared.err != nil {
			return
		}
		var st *etcdclient.Store
		st, shared.err = OpenAsTool(t.Context(), etcdclient.Options{Endpoints: []string{shared.server.Endpoint}})
		shared.store = &testStore{st}
	})
	if shared.err != nil {
		t.Fatal(shared.err)
	}
	return shared.store
}

func freePorts(t testing.TB, dir string) ServerOptions {
	t.Helper()
	return ServerOptions{Name: "test", Dir: dir, ListenClient: "http://" + freeport.Must(), ListenPeer: "http://" + freeport.Must(),
		admitted: true} // only the tests of founding need to ask the other members
}

// deadAddress is a URL at which nothing listens.
func deadAddress() string { return "http://" + freeport.Must() }

// longEnough bounds a wait for what is sure to come, on a machine that stands still for
// seconds too.
const longEnough = time.Minute

// callLimit is the limit that a Store puts on a call without a deadline.
const callLimit = 30 * time.Second

func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

// awaitRenewal waits until etcd has answered a renewal sent after this call.
func awaitRenewal(t *testing.T, s *registry.Session) {
	t.Helper()
	for began := time.Now(); time.Since(began) <= s.Renewed(); {
		select {
		case <-s.Done():
			t.Fatalf("session: %v", s.Err())
		case <-time.After(10 * time.Millisecond):
		}
	}
}

func TestContract(t *testing.T) {
	t.Parallel()
	_, st := ownServer(t) // the contract compacts the history
	storetest.Run(t, func(*testing.T) registry.Store { return st })
}
