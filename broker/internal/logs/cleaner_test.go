package logs

import (
	"math"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/storage"
)

func TestWhenALogIsCompacted(t *testing.T) {
	const least = 3 << 20
	now := time.UnixMilli(1_000_000_000_000)
	ago := func(d time.Duration) int64 { return now.Add(-d).UnixMilli() }
	standard := cleanSettings{dirtyRatio: 0.5, maxLag: math.MaxInt64, grace: time.Hour, segmentAge: 24 * time.Hour}
	lagging := standard
	lagging.minLag = time.Hour
	prompt := standard
	prompt.maxLag = time.Hour
	for name, c := range map[string]struct {
		s             cleanSettings
		d             storage.Dirt
		roll, compact bool
	}{
		"an empty log":                           {standard, storage.Dirt{ActiveSince: -1, DirtySince: -1}, false, false},
		"a small active segment":                 {standard, storage.Dirt{ActiveBytes: least - 1, ActiveSince: ago(0)}, false, false},
		"a large one":                            {standard, storage.Dirt{ActiveBytes: least, ActiveSince: ago(0)}, true, false},
		"a large one after as much that lives":   {standard, storage.Dirt{CleanBytes: 2 * least, ActiveBytes: 2 * least, ActiveSince: ago(0)}, true, false},
		"a large one after more that lives":      {standard, storage.Dirt{CleanBytes: 3 * least, ActiveBytes: 2 * least, ActiveSince: ago(0)}, false, false},
		"an old one":                             {standard, storage.Dirt{ActiveBytes: 1, ActiveSince: ago(24 * time.Hour)}, true, false},
		"an old one with nothing in it":          {standard, storage.Dirt{ActiveSince: ago(25 * time.Hour)}, false, false},
		"one that waited too long":               {prompt, storage.Dirt{ActiveBytes: 1, ActiveSince: ago(time.Hour)}, true, false},
		"one that must wait":                     {lagging, storage.Dirt{DirtyBytes: 8 * least, ActiveBytes: least, ActiveSince: ago(0)}, false, true},
		"one that must wait, but has grown":      {lagging, storage.Dirt{DirtyBytes: 8 * least, ActiveBytes: 2 * least, ActiveSince: ago(0)}, true, true},
		"one behind an open transaction":         {standard, storage.Dirt{DirtyBytes: 8 * least, ActiveBytes: least, ActiveSince: ago(0), Held: true}, false, true},
		"half is dirty":                          {standard, storage.Dirt{CleanBytes: 10, DirtyBytes: 10, DirtySince: ago(0)}, false, true},
		"less than half is dirty":                {standard, storage.Dirt{CleanBytes: 11, DirtyBytes: 10, DirtySince: ago(0)}, false, false},
		"less than half, for too long":           {prompt, storage.Dirt{CleanBytes: 11, DirtyBytes: 10, DirtySince: ago(time.Hour)}, false, true},
		"a tombstone is due, but not for long":   {standard, storage.Dirt{CleanBytes: 11, TombstonesDue: ago(29 * time.Minute)}, false, false},
		"a tombstone is due":                     {standard, storage.Dirt{CleanBytes: 11, TombstonesDue: ago(30 * time.Minute)}, false, true},
		"a tombstone is not due":                 {standard, storage.Dirt{CleanBytes: 11, TombstonesDue: ago(-time.Minute)}, false, false},
		"records without a time":                 {standard, storage.Dirt{CleanBytes: 11, DirtyBytes: 1, DirtySince: -1}, false, false},
		"an active segment older than the clock": {standard, storage.Dirt{ActiveBytes: 1, ActiveSince: ago(-time.Hour)}, false, false},
	} {
		if roll, compact := c.s.wantsRoll(c.d, now), c.s.wantsCompaction(c.d, now); roll != c.roll || compact != c.compact {
			t.Errorf("%s: roll %v, compact %v", name, roll, compact)
		}
	}
}
