package etcd

import (
	"context"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.uber.org/zap"

	"github.com/muster-io/muster/registry/etcdclient"
)

// kindsOfEtcd has memberOptions.External for both kinds.
var kindsOfEtcd = map[string]bool{"embedded": false, "external": true}

type memberOptions struct {
	ServerOptions
	External bool // it is a plain etcd, without any of Muster's hooks
	// These hide the functions of ServerOptions, which JSON cannot carry to the process.
	CheckCluster, WaitsToJoin struct{}
}

// A testMember is a member of either kind, with the means to inject faults.
type testMember struct {
	*embed.Etcd
	server *Server // nil if it is external
	o      memberOptions
}

func startMember(ctx context.Context, o memberOptions) (*testMember, error) {
	if !o.External {
		var s *Server
		var err error
		if o.InitialClusterState != "" {
			s, err = Start(ctx, o.ServerOptions, false, etcdclient.Options{})
		} else {
			s, err = StartServer(ctx, Unasked(o.ServerOptions))
		}
		if err != nil {
			return nil, err
		}
		return &testMember{s.etcd, s, o}, nil
	}
	cfg, err := serverConfig(o.ServerOptions)
	if err != nil {
		return nil, err
	}
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	e, err := embed.StartEtcd(cfg)
	if err != nil {
		return nil, err
	}
	select {
	case <-e.Server.ReadyNotify():
		return &testMember{e, nil, o}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// startMembers starts a cluster within the test's process.
func startMembers(t *testing.T, options []memberOptions) []*testMember {
	members := make([]*testMember, len(options))
	var starting sync.WaitGroup
	for i, o := range options {
		starting.Go(func() {
			var err error
			if members[i], err = startMember(within(t, longEnough), o); err != nil {
				t.Error(err)
			}
		})
	}
	if starting.Wait(); t.Failed() {
		t.FailNow()
	}
	t.Cleanup(func() {
		var closing sync.WaitGroup
		for _, m := range members {
			closing.Go(func() {
				m.Server.HardStop() // or it would wait for a successor
				m.close()
			})
		}
		closing.Wait()
	})
	return members
}

func (m *testMember) close() {
	if m.server != nil {
		m.server.Close()
	} else {
		m.Close()
	}
}

// obey injects a fault. "cut NAME" drops all messages of Raft from and to that member, until "mend NAME".
// "stall" blocks all writes to the write-ahead log, as a disk that hangs does, until "resume".
func (m *testMember) obey(order string) {
	verb, name, _ := strings.Cut(order, " ")
	switch verb {
	case "cut":
		m.Server.CutPeer(m.idOf(name))
	case "mend":
		m.Server.MendPeer(m.idOf(name))
	case "stall":
		m.logLock().Lock()
	case "resume":
		m.logLock().Unlock()
	default:
		panic(order)
	}
}

func (m *testMember) idOf(name string) types.ID {
	members := m.Server.Cluster().Members()
	return members[slices.IndexFunc(members, func(m *membership.Member) bool { return m.Name == name })].ID
}

func (m *testMember) logLock() *sync.RWMutex {
	storage := reflect.ValueOf(m.Server).Elem().FieldByName("r").FieldByName("storage").Elem().Elem()
	return (*sync.RWMutex)(storage.FieldByName("mux").Addr().UnsafePointer())
}
