package consumer

import (
	"cmp"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/kafka/private"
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
			list = slices.DeleteFunc(list, func(o *delivery) bool {
				lag, known := o.lag()
				fetched := o.endFetched.Swap(false)
				return known && (fetched || lag == 0)
			})
		}
		for i, end := range d.listOffsets(d.ctx, d.c.cfg.Isolation, list, slices.Repeat([]int64{timestampLatest}, len(list))) {
			if end.err != nil {
				end.offset = offsets.None
			} else {
				list[i].listed.Store(&end)
			}
			list[i].logEnd.Store(end.offset)
		}
	}
}

// lag returns how many records the log has from the next one on. A fetch does not tell of the gap in a log that
// replaces a lost one, so the lag is unknown from a jump of the log's end until followEnds has asked.
func (o *delivery) lag() (_ int64, known bool) {
	end, listed := o.logEnd.Load(), cmp.Or(o.listed.Load(), &logOffset{})
	lag := max(end-max(o.next.Load(), listed.gapEnd), 0)
	mayHaveGap := lag >= private.MinGap && end-listed.offset >= private.MinGap
	return lag, end >= 0 && !mayHaveGap
}

// Lags implements membership.ReadingWork.
func (d *driver) Lags(yield func(registry.Partition, int64) bool) {
	for _, o := range d.table.all() {
		if lag, known := o.lag(); known && o.begun() && !yield(o.Partition, lag) {
			return
		}
	}
}
