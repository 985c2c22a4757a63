package etcd

import (
	"testing"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/storetest"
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
