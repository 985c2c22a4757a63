package storage_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/bubble"
)

func TestWhenAppendsAreSynced(t *testing.T) {
	// Steps: a appends and announces it, 1 only appends, w waits for the sync, . lets 25 ms pass,
	// r ends the delay.
	for steps, want := range map[string]time.Duration{
		"1": 10, "aa": 100, "a1": 10, "1a": 10, "a1a": 10, "a.1": 30, "a.w": 25, "awa": 100, "1wa": 100, "aw1": 10,
		"ra": 10, "a.r": 30,
	} {
		bubble.Test(t, func(t *testing.T) {
			mem, began := storage.NewMemFS(), time.Now()
			l, _ := open(t, mem, storage.Options{})
			defer closeLog(t, l)
			resume := l.DelaySyncs()
			for _, step := range steps {
				switch step {
				case 'a':
					at := appendTo(t, l, plain(2, 0, 10))
					l.WillAwait(at.Base, at.Next)
				case '1':
					appendTo(t, l, plain(2, 0, 10))
				case 'r':
					resume()
				case 'w':
					await(t, l, l.End())
				case '.':
					time.Sleep(25 * time.Millisecond)
				}
			}
			for l.Durable() < l.End() && time.Since(began) < time.Second {
				time.Sleep(time.Millisecond)
				synctest.Wait()
			}
			if took := time.Since(began); took != want*time.Millisecond {
				t.Errorf("%s: synced after %s, want %d ms", steps, took, want)
			}
			after, _ := open(t, mem.CrashClone(1), storage.Options{})
			defer closeLog(t, after)
			if after.End() != l.End() {
				t.Errorf("%s: a power cut leaves %d of %d records", steps, after.End(), l.End())
			}
		})
	}
}
