package keys_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// earlierDaemon refuses the keys of epochs, as Muster 0.9 does to a profile.
type earlierDaemon struct{ registry.Store }

func (d earlierDaemon) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	for _, op := range t.Then {
		if op.Txn != nil && strings.Contains(fmt.Sprint(*op.Txn), "/epochs/") || strings.Contains(op.Key, "/epochs/") {
			return registry.TxnResult{}, registry.ErrPermission
		}
	}
	return d.Store.Txn(ctx, t)
}

func TestOffsetsAreWrittenWhereTheirEpochsAreRefused(t *testing.T) {
	paths, id := registry.Root("").Group("g"), uuid.UUID{1}
	write := func(number int32) []registry.Op {
		p := registry.Partition{Topic: "t", Home: 1, Number: number}
		return []registry.Op{registry.Put(paths.Offset(p), []byte("7"), 0), paths.SetEpoch(p, 7, 2, id)}
	}
	for st, want := range map[registry.Store]int32{memory.New(): 2, earlierDaemon{memory.New()}: -1} {
		if _, err := keys.WriteWithEpochs(t.Context(), st, "", registry.Txn{Then: append(write(0), registry.Nested(registry.Txn{Then: write(1)}))}); err != nil {
			t.Fatal(err)
		}
		kvs, _, err := registry.List(t.Context(), st, paths.Prefix(), 0)
		g := keys.Parse("", "g", kvs)
		if err != nil || len(g.Offsets) != 2 {
			t.Fatalf("the group has the offsets %v: %v", g.Offsets, err)
		}
		for _, o := range g.Offsets {
			if got := g.EpochOf(o.Partition, o.Record, id); got != want {
				t.Errorf("%s has epoch %d, want %d", o.Key, got, want)
			}
		}
	}
}
