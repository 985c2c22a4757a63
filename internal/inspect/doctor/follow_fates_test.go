package doctor

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
)

// Lines about a death wait for the daemon's record, but not for ever.
func TestLinesWaitForTheRecordOfADeath(t *testing.T) {
	for delay, how := range map[time.Duration]string{recordDelay / 2: history.DiedWatched, 2 * recordDelay: history.Died} {
		bubble.Test(t, func(t *testing.T) {
			st, _ := watchable(t, 1)
			paths := registry.Root("").Group(watchedGroup)
			lease, err := st.Grant(t.Context(), time.Hour)
			if err != nil {
				t.Fatal(err)
			}
			put(t, st, paths.ID("A"), `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1","strategy":["range"],"notice":"x"}`, lease.ID)
			put(t, st, paths.Owner(registry.Partition{Topic: "t", Home: 1}), "A-0", lease.ID)
			record := history.Departure(paths, "A", history.DiedWatched, time.Now())
			f := GroupFollower{Store: st, Group: watchedGroup, Started: func(int64) {
				if err := st.Revoke(t.Context(), lease.ID); err != nil {
					t.Error(err)
				}
				time.AfterFunc(delay, func() { put(t, st, record.Key, string(record.Value), 0) })
			}}
			ctx, cancel := context.WithTimeout(t.Context(), 3*recordDelay)
			defer cancel()
			var got string
			err = f.Follow(ctx, func(_ time.Time, l Line) bool {
				got += l.Text + "\n"
				return true
			})
			for _, before := range []string{"member=", "lost by A-0: ", "rebalancing: "} {
				if err != nil || !strings.Contains(got, before+"A "+how) {
					t.Errorf("no %q, error %v:\n%s", before+"A "+how, err, got)
				}
			}
		})
	}
}

func TestClosedZooKeeperSessionReadsLeft(t *testing.T) {
	var f fates
	f.learnEntry("g", registry.HistoryRecord{Member: "a", Reason: "leaving", Departure: history.Left, ZooKeeper: true}, 5)
	l := Line{Revision: 6, Kind: KindReleased, Group: new("g"), Member: new("a"), draft: &draft{before: "released by a-0", optional: true}}
	if got := f.complete(t.Context(), queued{line: l}).Text; got != "released by a-0: a left" {
		t.Error(got)
	}
}
