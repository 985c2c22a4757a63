package page

import "github.com/muster-io/muster/internal/inspect/groups"

// A plot is the lag of a group over the last half hour.
type plot struct {
	Points []point `json:"points"` // oldest first; each holds until the next
}

type point struct {
	Time int64  `json:"time"`
	Lag  *int64 `json:"lag"` // nil while it is unknown
}

// drawPlot returns nil if the lag was never known, as in a group whose topics have no logs.
func drawPlot(history []groups.LagPoint) *plot {
	p, known := &plot{}, false
	for _, h := range history {
		known = known || h.Lag != nil
		if known {
			p.Points = append(p.Points, point{millis(&h.Time), h.Lag})
		}
	}
	if !known {
		return nil
	}
	return p
}
