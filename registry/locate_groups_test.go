package registry_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestWhatBecomesOfEachKeyOfAGroup(t *testing.T) {
	for key, want := range map[string]struct {
		kind                             registry.Kind
		leased, allowsRestore, withTopic bool // withTopic means that the deletion of topic t deletes it
	}{
		"ids/m":            {kind: registry.KindMember, leased: true, allowsRestore: true},
		"owners/t/1-0":     {kind: registry.KindOwner, leased: true, allowsRestore: true, withTopic: true},
		"storage/m":        {kind: registry.KindStorage, leased: true, allowsRestore: true},
		"joining/m":        {kind: registry.KindJoining, leased: true, allowsRestore: true},
		"failing/m":        {kind: registry.KindFailing, leased: true, allowsRestore: true},
		"mixed":            {kind: registry.KindMixed, leased: true},
		"ids/left":         {kind: registry.KindMember},
		"offsets/t/1-0":    {kind: registry.KindOffset, withTopic: true},
		"offsets/u/1-0":    {kind: registry.KindOffset},
		"resets/t/1-0":     {kind: registry.KindReset, withTopic: true},
		"superseded/t/1-0": {kind: registry.KindSuperseded, withTopic: true},
		"lost_logs/t/1-0":  {kind: registry.KindLostLog, withTopic: true},
		"epochs/t/1-0":     {kind: registry.KindEpoch, withTopic: true},
		"history/1":        {kind: registry.KindHistory, allowsRestore: true},
		"target":           {kind: registry.KindTarget, allowsRestore: true},
		"target/paused":    {kind: registry.KindPaused},
		"migration":        {kind: registry.KindMigration},
		"last_reset":       {kind: registry.KindLastReset},
		"since":            {kind: registry.KindSince, allowsRestore: true},
		"protocol":         {kind: registry.KindProtocol},
		"ids":              {kind: registry.KindUnknown},
		"ids/m/more":       {kind: registry.KindUnknown},
		"offsets/t":        {kind: registry.KindUnknown},
		"target/other":     {kind: registry.KindUnknown},
		"tar":              {kind: registry.KindUnknown},
	} {
		t.Run(key, func(t *testing.T) {
			const root = registry.Root("/a")
			ctx, key := t.Context(), root.Group("g").Prefix()+key
			st, source, got := memory.New(), memory.New(), want
			got.kind = root.Locate(key).Kind

			var lease registry.Lease
			if want.leased {
				lease, _ = st.Grant(ctx, registry.MaxTTL)
			}
			txn(t, st, registry.Put(key, []byte("1"), lease.ID))
			txn(t, source, registry.Put(root.Key("/other"), nil, 0))
			_, err := unguarded.Restore(ctx, st, root, strings.NewReader(backUp(t, source, root)))
			if err != nil && !errors.Is(err, registry.ErrNotEmpty) {
				t.Fatal(err)
			}
			got.allowsRestore = err == nil

			txn(t, st, registry.Put(root.Topic("t"), []byte(`{"version":1,"partitions":{"0":[1]}}`), 0))
			if _, err := registry.DeleteTopic(ctx, st, root, "t", registry.DeleteOptions{}); err != nil {
				t.Fatal(err)
			}
			left, _, err := registry.GetKey(ctx, st, key)
			got.withTopic = left == nil
			if got != want || err != nil {
				t.Errorf("got %+v and the error %v, want %+v", got, err, want)
			}
		})
	}
}
