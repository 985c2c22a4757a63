package copier

import (
	"log/slog"
	"testing"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// The copier has read an offset key of 13, and Kafka's offset is 5. Others write before it reads the owners.
func TestClaimCountsUnlessItsKeyWasLoweredFirst(t *testing.T) {
	group, p := registry.Root("").Group("shop"), registry.Partition{Topic: "busy"}
	set := func(offset int64) registry.Op { return registry.Put(group.Offset(p), registry.FormatOffset(offset), 0) }
	claim := registry.Put(group.Owner(p), []byte("web-1-0"), 0)
	for name, c := range map[string]struct {
		before, after []registry.Op // the read of the offset key
		owned         bool
	}{
		"no claim":                      {after: []registry.Op{set(5)}},
		"claimed before the read":       {before: []registry.Op{claim}, after: []registry.Op{set(5)}, owned: true},
		"claimed":                       {after: []registry.Op{claim}, owned: true},
		"claimed, then lowered":         {after: []registry.Op{claim, set(5)}, owned: true},
		"lowered too little, claimed":   {after: []registry.Op{set(6), claim}, owned: true},
		"lowered, then claimed":         {after: []registry.Op{set(5), claim}},
		"lowered, claimed and advanced": {after: []registry.Op{set(5), claim, set(17)}},
	} {
		store := memory.New()
		write := func(ops ...registry.Op) {
			for _, op := range ops {
				if _, err := store.Txn(t.Context(), registry.Txn{Then: []registry.Op{op}}); err != nil {
					t.Fatal(err)
				}
			}
		}
		write(set(13))
		write(c.before...)
		f := &facts{name: "shop", revision: store.Revision()}
		f.rows = []row{{TopicPartition: registry.TopicPartition{Topic: p.Topic}, here: 13, inKafka: &holds.Offset{Offset: 5}}}
		write(c.after...)
		copier := &Copier{opts: Options{Store: store}}
		if err := copier.readOwners(t.Context(), f); err != nil || f.rows[0].owned != c.owned {
			t.Errorf("%s: owned %v, want %v; error %v", name, f.rows[0].owned, c.owned, err)
		}
	}
}

func TestAdoptedOffsetBringsItsEpoch(t *testing.T) {
	store, id := memory.New(), uuid.UUID{1}
	copier := &Copier{opts: Options{Store: store, Logger: slog.New(slog.DiscardHandler)}}
	r := row{TopicPartition: registry.TopicPartition{Topic: "orders"}, here: none, inKafka: &holds.Offset{Offset: 5, Epoch: 2, TopicID: id}}
	if err := copier.adoptOffsets(t.Context(), "shop", becauseLost, r); err != nil {
		t.Fatal(err)
	}
	kv, _, err := registry.GetKey(t.Context(), store, "/consumers/shop/epochs/orders/0-0")
	if err != nil || kv == nil || string(kv.Value) != "5 2 "+id.String() {
		t.Errorf("the epoch's key is %v: %v", kv, err)
	}
}
