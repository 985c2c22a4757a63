package storage_test

import (
	"bytes"
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/wait"
)

func change(t *testing.T, l *storage.Log, f func(*storage.Options)) {
	t.Helper()
	if err := l.Change(f); err != nil {
		t.Fatal(err)
	}
}

// Who waits for a sync is told, too, when the log gets a flush policy and is rolled meanwhile.
func TestAFlushPolicyAcknowledgesWhatWaits(t *testing.T) {
	g := newGate(storage.NewMemFS())
	l, _ := open(t, g, storage.Options{})
	g.closed.Store(true)
	before := g.syncs.Load()
	at := appendTo(t, l, plain(1, 0, 10))
	waits := l.DurablePast(at.Base)
	wait.Until(t, "the sync begins", func() bool { return g.syncs.Load() == before+1 })
	change(t, l, func(o *storage.Options) { o.FlushMessages = 1000 })
	if err := l.Roll(); err != nil {
		t.Fatal(err)
	}
	g.closed.Store(false)
	close(g.open)
	select {
	case <-waits:
	case <-time.After(deadline):
		t.Fatalf("offset %d is not acknowledged, and all is synced", at.Base)
	}
	closeLog(t, l)
}

// A shorter flush.ms holds for what was appended before it, and after.
func TestAShorterFlushTimeHoldsAtOnce(t *testing.T) {
	g := newGate(storage.NewMemFS())
	l, _ := open(t, g, storage.Options{FlushMessages: 1000, FlushAfter: time.Hour})
	appendTo(t, l, plain(1, 0, 10))
	before := g.syncs.Load()
	change(t, l, func(o *storage.Options) { o.FlushAfter = time.Millisecond })
	wait.Until(t, "what was there is synced", func() bool { return g.syncs.Load() > before })
	before = g.syncs.Load()
	appendTo(t, l, plain(1, 0, 10))
	wait.Until(t, "what came then is synced", func() bool { return g.syncs.Load() > before })
	closeLog(t, l)
}

// Records that were seen and are cut, since their sync failed, stay what they are for a
// client that is being sent them, also when others have their place in the log.
func TestRegionOfWhatIsCut(t *testing.T) {
	f := newFaults(storage.NewMemFS(), storage.OpSync, ".log")
	opts := storage.Options{FlushMessages: 1000}
	l, _ := open(t, f, opts)
	appendTo(t, l, plain(1, 0, 10))
	appendTo(t, l, plain(2, 5, 100))
	r, want := region(t, l, 0, 1000)
	f.set(syscall.EIO)
	if _, err := l.DeleteRecords(1); !errors.Is(err, syscall.EIO) { // it needs a sync
		t.Fatalf("the sync that failed: %v", err)
	}
	f.set(nil)
	if err := l.Close(); !errors.Is(err, syscall.EIO) {
		t.Fatalf("close: %v", err)
	}
	opts.After = l
	l, recovery := open(t, f, opts)
	if l.End() != 0 {
		t.Fatalf("what the sync has failed to keep is there: %s", recovery)
	}
	appendDurably(t, l, plain(9, 7, 100))
	if got := bytesOf(t, r); !bytes.Equal(got, want) {
		t.Errorf("%d bytes became others", len(want))
	}
	r.Release()
	closeLog(t, l)
}

// With a flush policy a failed sync takes what was acknowledged. Its producer does not send
// that again, and goes on with what was refused, in order.
func TestAProducerGoesOnAfterALostFlush(t *testing.T) {
	for _, kept := range []int32{0, 2} { // batches of it that are on the disk
		f := newFaults(storage.NewMemFS(), storage.OpSync, ".log")
		opts := storage.Options{FlushMessages: 1000}
		l, _ := open(t, f, opts)
		for i := range kept {
			appendTo(t, l, idempotent(7, 0, i, 1))
		}
		if _, err := l.DeleteRecords(int64(kept)); err != nil { // it syncs
			t.Fatal(err)
		}
		next := kept
		for ; next < kept+3; next++ {
			appendTo(t, l, idempotent(7, 0, next, 1))
		}
		f.set(syscall.EIO)
		if _, err := l.DeleteRecords(int64(next)); !errors.Is(err, syscall.EIO) {
			t.Fatalf("the sync that failed: %v", err)
		}
		if _, err := l.Append(idempotent(7, 0, next, 1), 0, 0); !errors.Is(err, syscall.EIO) {
			t.Fatalf("append to a log that has failed: %v", err)
		}
		f.set(nil)
		if err := l.Close(); !errors.Is(err, syscall.EIO) {
			t.Fatalf("close: %v", err)
		}
		opts.After = l
		l, _ = open(t, f, opts)
		if l.End() != int64(kept) {
			t.Errorf("%d are kept, it ends at %d", kept, l.End())
		}
		if _, err := l.Append(idempotent(7, 0, next+1, 1), 0, 0); !errors.Is(err, kerr.OutOfOrderSequenceNumber) {
			t.Errorf("%d kept: what follows the refused batch: %v", kept, err)
		}
		for i := range int32(2) {
			if _, err := l.Append(idempotent(7, 0, next+i, 1), 0, 0); err != nil {
				t.Errorf("%d kept, batch %d: %v", kept, next+i, err)
			}
		}
		closeLog(t, l)
	}
}
