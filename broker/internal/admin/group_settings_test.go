package admin

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/groupsettings"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// racedStore lets another writer in before the first conditional transaction, and calls written
// after one that succeeds.
type racedStore struct {
	registry.Store
	rival   []registry.Op
	written func()
}

func (s *racedStore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if len(t.If) > 0 && s.rival != nil {
		if _, err := s.Store.Txn(ctx, registry.Txn{Then: s.rival}); err != nil {
			return registry.TxnResult{}, err
		}
		s.rival = nil
	}
	res, err := s.Store.Txn(ctx, t)
	if len(t.If) > 0 && res.Succeeded {
		s.written()
	}
	return res, err
}

func TestAlterGroupKeepsAConcurrentChangeAndWaitsForTheTable(t *testing.T) {
	const key = "/config/groups/g"
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	st := &racedStore{memory.New(), []registry.Op{registry.Put(key, []byte(`{"version":1,"config":{"offsets.dual.commit":"true"}}`), 0)}, cancel}
	log := slog.New(slog.DiscardHandler)
	unwatched := groupsettings.NewTable(groupsettings.Standard(), "", log)
	a := &Service{Store: st, Groups: unwatched, CheckSession: func() error { return nil }, Logger: log}
	err := a.AlterGroup(ctx, "g", []api.SettingChange{{Name: groupsettings.SessionTimeout, Value: "50000"}}, true, false)
	if !errors.Is(err, kerr.RequestTimedOut) {
		t.Errorf("the table never got the change, and the error is %v", err)
	}
	kv, _, err := registry.GetKey(t.Context(), st, key)
	if want := `{"version":1,"config":{"consumer.session.timeout.ms":"50000","offsets.dual.commit":"true"}}`; err != nil || string(kv.Value) != want {
		t.Errorf("got %+v, %v; want %s", kv, err, want)
	}
}
