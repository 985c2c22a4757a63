package registry_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// unguarded restores at once, and into any store.
var unguarded = registry.RestoreOptions{Wait: registry.RecoveryWait{For: registry.NoWait}, AllowLowerTokens: true}

func TestRestoreOutlastsAnySessionByDefault(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := memory.New()
		txn(t, st, registry.Put("/a/key", nil, 0))
		began := time.Now()
		if _, err := registry.Restore(t.Context(), st, "/b", strings.NewReader(backUp(t, st, "/a"))); err != nil || time.Since(began) < registry.MaxTTL {
			t.Errorf("the restore ended after %s, with the error %v", time.Since(began), err)
		}
	})
}

func TestRestoreRefusesToLowerTokens(t *testing.T) {
	source, st := memory.New(), memory.New()
	someKeys(t, source, "/a", 3)
	text := backUp(t, source, "/a")
	_, saved, _ := registry.GetKey(t.Context(), source, "/a")
	o := registry.RestoreOptions{Wait: unguarded.Wait}
	for {
		_, before, _ := registry.GetKey(t.Context(), st, "/b")
		began := time.Now()
		_, err := o.Restore(t.Context(), st, "/b", strings.NewReader(text))
		if before >= saved {
			if err != nil {
				t.Fatalf("at the backup's revision: %v", err)
			}
			return
		}
		if !errors.Is(err, registry.ErrLowerTokens) {
			t.Fatalf("at revision %d of %d: %v", before, saved, err)
		}
		// Only the clock puts a second restore of the same backup above the first.
		var bump int64
		_, advice, _ := strings.Cut(err.Error(), "--bump-revision ")
		if _, _ = fmt.Sscan(advice, &bump); before+bump < began.UnixMicro() || before+bump > time.Now().UnixMicro() {
			t.Fatalf("at %d, the advice is: %v", began.UnixMicro(), err)
		}
		if _, after, _ := registry.GetKey(t.Context(), st, "/b"); after != before {
			t.Fatalf("the refused restore has written: revision %d, then %d", before, after)
		}
		txn(t, st, registry.Put("/elsewhere", nil, 0))
	}
}

func TestRestoreToTheDefaultRoot(t *testing.T) {
	const root = registry.Root("")
	g := root.Group("g")
	source := memory.New()
	txn(t, source, registry.Put(root.ClusterID(), []byte("ours"), 0), registry.Put(g.Target(), []byte("old"), 0),
		registry.Put("/none/cluster/id", []byte("left by the last restore"), 0))
	text := backUp(t, source, root)
	beside := func() *memory.Store { // a temporary daemon, and a consumer that has kept running
		st := memory.New()
		lease, err := st.Grant(t.Context(), registry.MaxTTL)
		if err != nil {
			t.Fatal(err)
		}
		txn(t, st, registry.Put("/none/cluster/id", []byte("temporary"), 0), registry.Put("/none/brokers/ids/1", nil, lease.ID),
			registry.Put(g.ID("c"), nil, lease.ID), registry.Put(g.Storage("c"), nil, lease.ID), registry.Put(g.Target(), []byte("new"), 0))
		return st
	}
	st := beside()
	for range 2 {
		if _, err := unguarded.Restore(t.Context(), st, root, strings.NewReader(text)); err != nil {
			t.Fatal(err)
		}
	}
	if got := listed(t, st, root); got[root.ClusterID()] != "ours" || got["/none/cluster/id"] != "temporary" || got[root.Restored()] == "" {
		t.Errorf("restored %v", got)
	}
	if strings.Contains(backUp(t, st, root), root.Restored()) {
		t.Error("a backup has the time of the restore")
	}
	for _, key := range []string{root.ClusterID(), root.Topic("t"), root.Broker(1), g.Offsets() + "t/1-0", root.Coordination() + "access/x", "/zookeeper/nodes/x"} {
		st := beside()
		txn(t, st, registry.Put(key, []byte("1"), 0))
		if _, err := unguarded.Restore(t.Context(), st, root, strings.NewReader(text)); !errors.Is(err, registry.ErrNotEmpty) {
			t.Errorf("beside %s: %v", key, err)
		}
	}
	st = beside()
	if _, err := unguarded.Restore(t.Context(), st, root, strings.NewReader(backUp(t, st, "/none"))); !errors.Is(err, registry.ErrNotEmpty) {
		t.Errorf("to the root /, beside the cluster of the backup: %v", err)
	}
}

func TestRestoreOrdersRevisions(t *testing.T) {
	const root = registry.Root("/a")
	st, g := memory.New(), root.Group("g")
	last := g.Offsets() + "t/1-999"
	for i := range 200 {
		txn(t, st, registry.Put(fmt.Sprint(g.Offsets(), "t/1-", 800+i), []byte("1"), 0))
	}
	txn(t, st, registry.Put(g.Migration(), nil, 0), registry.Put(root.Topic("t"), nil, 0))
	to := memory.New()
	if _, err := unguarded.Restore(t.Context(), to, root, strings.NewReader(backUp(t, st, root))); err != nil {
		t.Fatal(err)
	}
	var before int64
	for _, key := range []string{last, g.Migration(), root.Topic("t")} {
		kv, _, err := registry.GetKey(t.Context(), to, key)
		if err != nil || kv.ModRevision <= before {
			t.Fatalf("%+v is not after revision %d; error %v", kv, before, err)
		}
		before = kv.ModRevision
	}
}

func TestRestoreWaitsBehindItsMarker(t *testing.T) {
	source, st := memory.New(), memory.New()
	someKeys(t, source, "/a", 3)
	text := backUp(t, source, "/a")
	waits := 0
	restore := func(ctx context.Context, root registry.Root, text string, during func()) error {
		o := unguarded
		o.Wait = registry.RecoveryWait{For: time.Nanosecond, Begins: func(time.Duration) {
			waits++
			during()
		}}
		_, err := o.Restore(ctx, st, root, strings.NewReader(text))
		return err
	}
	wantOnlyMarker := func() {
		keys := listed(t, st, "/b")
		if _, marked := keys["/restoring"]; !marked || len(keys) != 1 {
			t.Errorf("keys %v, want only the marker", keys)
		}
	}
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	if err := restore(ctx, "/b", text, interrupt); !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "run it again") {
		t.Errorf("an interrupted restore returns %v", err)
	}
	wantOnlyMarker()
	if err := restore(t.Context(), "/b", text, wantOnlyMarker); err != nil || waits != 2 {
		t.Errorf("the second try: %d waits, error %v", waits, err)
	}
	finished := restore(t.Context(), "/b", text, func() {})
	refused := restore(t.Context(), "/b", backUp(t, source, "/nothing"), func() {})
	if finished != nil || !errors.Is(refused, registry.ErrNotEmpty) || waits != 2 {
		t.Errorf("%d waits after a finished restore (%v) and a refused one (%v)", waits, finished, refused)
	}
}
