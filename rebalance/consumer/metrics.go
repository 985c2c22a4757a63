package consumer

import (
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// counters are the consumer's part of Config.Metrics.
type counters struct {
	records                *prometheus.CounterVec
	stored, fenced, failed prometheus.Counter
}

// Count implements membership.ReadingWork.
func (d *driver) Count(records, commits *prometheus.CounterVec) {
	d.counters.Store(&counters{
		records: records,
		stored:  commits.WithLabelValues("stored"),
		fenced:  commits.WithLabelValues("fenced"),
		failed:  commits.WithLabelValues("failed"),
	})
	d.work.Go(d.followEnds)
}

// countCommits counts an attempt to commit that many offsets.
func (d *driver) countCommits(sent int, outcomes []offsets.Outcome) {
	c := d.counters.Load()
	if c == nil {
		return
	}
	c.failed.Add(float64(sent - len(outcomes)))
	for _, out := range outcomes {
		switch {
		case out.Stored:
			c.stored.Inc()
		case out.Fenced:
			c.fenced.Inc()
		case out.Err != nil:
			c.failed.Inc()
		}
	}
}

// endsInterval is how often the brokers are asked where the logs end.
const endsInterval = 5 * time.Second

// followEnds keeps the lag current. Fetches do that too, but they stop when a handler hangs. A
// partition that is being fetched needs no request, and so no connection for one, unless a fetch has failed.
func (d *driver) followEnds() {
	var failures int64
	for pause.Sleep(d.ctx, endsInterval) {
		list := d.table.all()
		before := failures
		failures = d.fetch.links.Failures()
		if failures == before {
			list = slices.DeleteFunc(list, func(o *delivery) bool { return o.endFetched.Swap(false) || o.caughtUp() })
		}
		for i, end := range d.listOffsets(d.ctx, d.c.cfg.Isolation, list, slices.Repeat([]int64{timestampLatest}, len(list))) {
			if end.err != nil {
				end.offset = offsets.None
			}
			list[i].logEnd.Store(end.offset)
		}
	}
}

// caughtUp reports whether the delivery is known to have no lag.
func (o *delivery) caughtUp() bool {
	end := o.logEnd.Load()
	return end != offsets.None && o.next.Load() >= end
}

// Lags implements membership.ReadingWork.
func (d *driver) Lags(yield func(registry.Partition, int64) bool) {
	for _, o := range d.table.all() {
		end := o.logEnd.Load()
		if end >= 0 && o.begun() && !yield(o.Partition, max(end-o.next.Load(), 0)) {
			return
		}
	}
}
