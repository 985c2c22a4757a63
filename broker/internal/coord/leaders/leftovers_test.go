package leaders_test

import (
	"slices"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

// coordinatorKeys writes the keys that a coordinator leaves for a group.
func (w *world) coordinatorKeys(group string) {
	paths := root.Group(group)
	w.write(registry.Put(paths.Migration(), keys.AutomaticMigration(time.Now()), 0), registry.Put(paths.Since(), []byte("1"), 0),
		registry.Put(paths.History()+"c1", []byte("{}"), 0))
}

func (w *world) keyNames(prefix string) (names []string) {
	for _, kv := range w.keys(prefix) {
		names = append(names, kv.Key)
	}
	return names
}

func TestLeftoversOfDeletedGroupsAreRemoved(t *testing.T) {
	put := func(key, value string) registry.Op { return registry.Put(key, []byte(value), 0) }
	first := registry.Partition{Topic: "t", Home: 9}
	for _, store := range []string{registry.StoreEtcd, registry.StoreDisk} {
		inWorld(t, 1, 1, store, func(w *world) {
			for _, group := range []string{"committed", "joined", "registered", "with offsets", "reset", "configured", "migrated"} {
				w.coordinatorKeys(group)
			}
			w.must(w.leader(0).commit("committed", 1, 1, ""))
			w.must(w.syncLarge("joined", 1))
			w.write(put(root.Group("registered").ID("a"), "{}"), put(root.Group("with offsets").Offset(first), "1"), put(root.Group("reset").Reset(first), "{}"),
				put(root.GroupConfig("configured"), `{"version":1,"config":{}}`), put(root.Group("migrated").Migration(), `{"version":1,"phase":"topic"}`),
				put(root.Group("once registered").HistoryEntry(1, "a", 1), "{}"), put(root.Group("once registered").Since(), "1"))
			time.Sleep(time.Second)
			want := w.keyNames(root.Groups())

			w.coordinatorKeys("expired")
			w.coordinatorKeys("claimed")
			w.write(put(root.Group("claimed").Protocol(), `{"version":1,"type":"classic"}`), put(root.Group("once registered").History()+"c1", "{}"),
				put(root.Group("only a record").Migration(), string(keys.AutomaticMigration(time.Now()))))
			w.restartLeader()
			if got := w.keyNames(root.Groups()); !slices.Equal(got, want) {
				t.Fatalf("in %s, a load leaves the keys\n%q, want\n%q", store, got, want)
			}

			// Its registry offsets have kept the record, and go with their topic.
			_, err := registry.DeleteTopic(w.ctx, w.etcd, root, "t", registry.DeleteOptions{})
			w.must(err)
			w.restartLeader()
			if left := w.keyNames(root.Group("with offsets").Prefix()); len(left) > 0 {
				t.Errorf("in %s, the deletion of a topic leaves %q", store, left)
			}
		})
	}
}

func TestKeysStayUntilTheDeletionIsDurable(t *testing.T) {
	soak.Only(t, "an hour of virtual time")
	if testing.Short() {
		t.Skip("an hour of virtual time")
	}
	inWorld(t, 1, 2, registry.StoreEtcd, func(w *world) {
		group, n := w.groupIn(0, 0), w.leader(0)
		w.must(n.commit(group, 1, 7, ""))
		w.coordinatorKeys(group)
		n.link.full.Store(true)
		if n.deleteGroup(group) == nil {
			t.Fatal("a full etcd has stored the deletion")
		}
		time.Sleep(61 * time.Minute) // past the periodic check
		if left := w.keyNames(root.Group(group).Prefix()); len(left) != 3 {
			t.Errorf("the group has the keys %q", left)
		}
	})
}

func TestSecondRequestFinishesADeletion(t *testing.T) {
	inWorld(t, 1, 1, registry.StoreEtcd, func(w *world) {
		w.coordinatorKeys("g")
		w.write(registry.Put(root.Group("g").Offset(registry.Partition{Topic: "t", Home: 9}), []byte("1"), 0))
		w.must(w.leader(0).offsets.DeleteGroup(w.ctx, api.CallerKafkaClient, "g"))
		w.restartLeader()
		if left := w.keyNames(root.Groups()); len(left) > 0 {
			t.Errorf("the group has the keys %q", left)
		}
	})
}
