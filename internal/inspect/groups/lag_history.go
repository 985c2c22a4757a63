package groups

import (
	"time"

	"github.com/muster-io/muster/internal/inspect/lag"
)

const (
	// The history of a group's lag has at most maxLagPoints, and reaches back historySpan.
	maxLagPoints = 60
	historySpan  = 30 * time.Minute
)

// withLag returns the history after a look. It does not change history, which earlier Facts share.
func withLag(history []LagPoint, now time.Time, f *Facts) []LagPoint {
	known := f.Lag
	if f.LagPartial {
		known = nil
	}
	if n := len(history); n > 0 && equal(history[n-1].Lag, known) {
		return history
	}
	for len(history) > 1 && now.Sub(history[1].Time) > historySpan {
		history = history[1:]
	}
	next := append(make([]LagPoint, 0, min(len(history)+1, maxLagPoints)), history...)
	return lag.AppendThinned(next, LagPoint{now, known}, maxLagPoints, func(p LagPoint) int64 { return p.Time.UnixMilli() })
}
