package lag

import "github.com/muster-io/muster/registry"

// habitAfter is how many commits in a row must leave a lag of 1 to outweigh an offset at the end. That
// offset may be from a reset, or from other clients.
const habitAfter = 3

// habit tells whether a group's clients commit the offset of the last record that they have read, as
// Spark's receiver and old clients of Ruby, C# and Rust do. Their lag is never below 1. Other clients
// that hang on a log's last record look the same only if none of their partitions has been seen without
// lag, and only until another record arrives.
type habit struct {
	sawEnd   bool // an owned partition has had no lag
	oneShort int  // the commits that have left a lag of 1, since the last that has left none
}

// step reports whether the group may have such clients. It precedes the steps of the partitions.
func (h *habit) step(s *Sample, partitions map[registry.Partition]*pace) bool {
	for i := range s.Partitions {
		r := &s.Partitions[i]
		if !r.Owned || r.Offset == nil || r.Lag == nil {
			continue
		}
		if *r.Lag <= 0 && *r.Offset > 0 {
			h.sawEnd = true
		}
		switch p := partitions[r.ID]; {
		case p == nil || !p.hasMoved(r):
		case *r.Lag <= 0:
			h.oneShort = 0
		case *r.Lag == 1:
			h.oneShort++
		}
	}
	commitsNextOffset := h.sawEnd && h.oneShort < habitAfter
	return !s.Share && !commitsNextOffset
}
