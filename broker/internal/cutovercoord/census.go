package cutovercoord

import (
	"context"
	"errors"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/pause"
)

// censusEvery is how often the old ZooKeeper is asked for the names of its groups.
const censusEvery = 15 * time.Second

// keepCensus exports how many groups each side has, until ctx ends. Unknown counts have no series.
func (t *term) keepCensus(ctx context.Context, session ZooKeeper) {
	defer t.census.Reset()
	for ok := true; ok; ok = pause.Sleep(ctx, censusEvery) {
		names, err := session.Children("/consumers")
		if err != nil && !errors.Is(err, zk.ErrNoNode) {
			t.census.Reset()
			continue
		}
		records := t.paths.Parse(t.view.Snapshot().WithPrefix(t.paths.Records())).Records
		counts := map[cutover.State]int{}
		for _, name := range names {
			if _, recorded := records[name]; !recorded {
				counts[cutover.There]++
			}
		}
		for _, r := range records {
			counts[r.State]++
		}
		for _, state := range []cutover.State{cutover.There, cutover.Taking, cutover.Here, cutover.Returning} {
			t.census.WithLabelValues(string(state)).Set(float64(counts[state]))
		}
	}
}
