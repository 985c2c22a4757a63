package etcd

import (
	"errors"
	"sync"
	"testing"

	"github.com/muster-io/muster/internal/testkit/storetest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// directly is a Direct whose history can be cut.
type directly struct{ *Direct }

func (d directly) Compact(revision int64) { (&testStore{d.Store}).Compact(revision) }

// Transactions that go to the server directly do what others do.
func TestContractOfDirect(t *testing.T) {
	t.Parallel()
	server, st := ownServer(t)
	storetest.Run(t, func(*testing.T) registry.Store { return directly{server.Direct(st.Store)} })
}

func openDirect(t *testing.T, s *Server) *Direct {
	st, err := OpenAsTool(within(t, longEnough), s.Reach(etcdclient.Options{}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { st.Close() })
	return s.Direct(st)
}

// The member learns of the election before it can apply the transaction.
func TestDirectTransactionThatANewLeaderKeepsSucceeds(t *testing.T) {
	t.Parallel()
	servers := startServers(t)
	for _, s := range servers {
		defer crash(s)
	}
	leader, own, next := servers[0].etcd.Server, servers[1].etcd.Server, servers[2].etcd.Server
	direct, before := openDirect(t, servers[1]), next.KV().Rev()
	database := own.Backend().BatchTx()
	database.LockOutsideApply()
	unlock := sync.OnceFunc(database.Unlock)
	defer unlock()
	result := make(chan error, 1)
	go func() {
		_, err := direct.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/kept", nil, 0)}})
		result <- err
	}()
	wait.Until(t, "the next leader has the transaction", func() bool { return next.KV().Rev() > before })
	wait.Until(t, "the member follows the next leader", func() bool {
		_ = leader.MoveLeader(within(t, handOverLimit), uint64(leader.Leader()), uint64(next.MemberID())) // it is repeated
		return own.Leader() == next.MemberID()
	})
	unlock()
	if err := <-result; err != nil {
		t.Error(err)
	}
}

func TestDirectTransactionThatALostLeaderHadFails(t *testing.T) {
	t.Parallel()
	servers := startServers(t)
	defer crash(servers[1])
	defer crash(servers[2])
	direct := openDirect(t, servers[1])
	crash(servers[0])
	_, err := direct.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/lost", nil, 0)}})
	// After a stall of the machine, the election may be over before the transaction begins.
	endedByElection := errors.Is(err, etcdclient.ErrUnknown) && !errors.Is(err, etcdclient.ErrNoQuorum)
	if err != nil && !endedByElection {
		t.Errorf("got %v, want an unknown outcome without etcd's timeout", err)
	}
}
