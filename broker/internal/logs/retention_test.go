package logs

import (
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

func TestWhatRetentionDeletes(t *testing.T) {
	now := time.UnixMilli(1_000_000_000_000)
	segment := func(bytes int64, age time.Duration) storage.SegmentInfo {
		return storage.SegmentInfo{Bytes: bytes, Newest: now.Add(-age).UnixMilli()}
	}
	old, young, empty := segment(100, 2*time.Hour), segment(100, 0), segment(0, 9*time.Hour)
	gap := segment(recordbatch.HeaderSize, 9*time.Hour)
	byAge, bySize := retention{age: time.Hour, bytes: -1}, retention{age: -1, bytes: 250}
	for name, c := range map[string]struct {
		retention
		segments []storage.SegmentInfo
		want     int
	}{
		"no limits":                              {retention{age: -1, bytes: -1}, []storage.SegmentInfo{old, old, young}, 0},
		"a gap before young records":             {byAge, []storage.SegmentInfo{gap, young}, 0},
		"a gap before records that must stay":    {bySize, []storage.SegmentInfo{gap, old, old, young}, 0},
		"a gap before old records":               {byAge, []storage.SegmentInfo{gap, old, young}, 2},
		"two are old":                            {byAge, []storage.SegmentInfo{old, old, young}, 2},
		"an old one after a young one stays":     {byAge, []storage.SegmentInfo{old, young, old, young}, 1},
		"the active one is old, too":             {byAge, []storage.SegmentInfo{old, old}, 2},
		"nothing is in the active one":           {byAge, []storage.SegmentInfo{old, empty}, 1},
		"an empty log":                           {byAge, []storage.SegmentInfo{empty}, 0},
		"exactly as old as may be":               {byAge, []storage.SegmentInfo{segment(1, time.Hour), young}, 0},
		"records from the future":                {byAge, []storage.SegmentInfo{segment(1, -time.Hour), old}, 0},
		"less than the limit":                    {bySize, []storage.SegmentInfo{old, old}, 0},
		"more, but less without the oldest":      {bySize, []storage.SegmentInfo{old, old, young}, 0},
		"enough without the oldest":              {bySize, []storage.SegmentInfo{old, old, old, young}, 1},
		"enough without the oldest two":          {bySize, []storage.SegmentInfo{old, old, old, young, young, empty}, 2},
		"nothing may stay":                       {retention{age: -1}, []storage.SegmentInfo{old, young}, 2},
		"nothing may stay, and nothing is there": {retention{}, []storage.SegmentInfo{empty}, 0},
		"both, the age is stricter":              {retention{age: time.Hour, bytes: 300}, []storage.SegmentInfo{old, old, old, young}, 3},
		"both, the size is stricter":             {retention{age: time.Hour, bytes: 100}, []storage.SegmentInfo{old, young, young, young}, 3},
	} {
		if got := c.expired(c.segments, now); got != c.want {
			t.Errorf("%s: %d go, want %d", name, got, c.want)
		}
	}
}
