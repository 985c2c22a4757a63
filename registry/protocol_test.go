package registry_test

import (
	"errors"
	"maps"
	"strings"
	"testing"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestProtocolKeyBarsRegistrations(t *testing.T) {
	for _, root := range []registry.Root{"", "/consumers/x/ids"} {
		ctx, st, g := t.Context(), memory.New(), root.Group("a/b")
		s, err := registry.OpenSession(ctx, st, registry.SessionOptions{TTL: registry.MaxTTL})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close(ctx)
		puts := []registry.Op{registry.Put(g.Protocol(), nil, 0), registry.Put(root.Key("/brokers/protocol"), nil, 0)}
		if _, err := st.Txn(ctx, registry.Txn{Then: puts}); err != nil {
			t.Fatal(err)
		}
		_, register := registry.Register(ctx, st, s, g.ID("m"), nil)
		_, own := registry.Own(ctx, s, g.ID("m"), []byte("v"))
		_, announce := registry.Announce(ctx, st, registry.AnnounceOptions{Key: g.ID("m"), TTL: registry.MaxTTL})
		for name, err := range map[string]error{"Register": register, "Own": own, "Announce": announce} {
			if !errors.Is(err, registry.ErrGroupProtocol) {
				t.Errorf("root %s: %s: %v", root, name, err)
			}
		}
		for _, key := range []string{root.Group("a").ID("m"), root.Broker(1), g.Storage("m"), "ids/m"} {
			if _, err := registry.Register(ctx, st, s, key, nil); err != nil {
				t.Error(err)
			}
		}
	}
}

// A restored protocol key would bar consumers from a group that has no members.
func TestBackupOmitsProtocolKeys(t *testing.T) {
	st, g := memory.New(), registry.Root("/a").Group("g")
	puts := []registry.Op{registry.Put(g.Protocol(), nil, 0), registry.Put(g.Since(), []byte("1"), 0)}
	if _, err := st.Txn(t.Context(), registry.Txn{Then: puts}); err != nil {
		t.Fatal(err)
	}
	if _, err := unguarded.Restore(t.Context(), st, "/b", strings.NewReader(backUp(t, st, "/a"))); err != nil {
		t.Fatal(err)
	}
	if got := listed(t, st, "/b"); !maps.Equal(got, map[string]string{"/consumers/g/since": "1"}) {
		t.Errorf("restored %v", got)
	}
}
