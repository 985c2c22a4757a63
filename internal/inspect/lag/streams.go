package lag

import (
	"maps"
	"time"

	"github.com/muster-io/muster/registry"
)

// A stream of Muster's consumer has one handler for all its partitions. With a slow handler, a round of turns
// has about one run for each partition. With a faster one, each turn lasts a fraction of a second; see package turns.
const (
	runsPerRound = 3
	usualTurn    = time.Second / 2
)

// streams has the streams of the latest sample, by Partition.Stream.
type streams map[string]*stream

type stream struct {
	partitions  int
	commits     int // in the latest sample
	committedAt time.Time
}

// follow precedes the steps of the partitions.
func (all *streams) follow(now time.Time, s *Sample, paces map[registry.Partition]*pace) {
	for _, st := range *all {
		st.partitions = 0
		st.commits = 0
	}
	for i := range s.Partitions {
		r := &s.Partitions[i]
		if r.Stream == "" {
			continue
		}
		if *all == nil {
			*all = streams{}
		}
		st := (*all)[r.Stream]
		if st == nil {
			st = &stream{}
			(*all)[r.Stream] = st
		}
		st.partitions++
		if p := paces[r.ID]; p != nil && p.hasMoved(r) {
			st.commits++
			st.committedAt = now
		}
	}
	maps.DeleteFunc(*all, func(_ string, st *stream) bool { return st.partitions == 0 })
}

// awaitsStream reports whether the partition's stream is busy with others, and may not have finished a round
// yet. s is nil if the partition has no stream.
func (p *pace) awaitsStream(r *Partition, c *cadence, s *stream) bool {
	if s == nil || r.Failing {
		return false
	}
	isBusy := p.seenAt.Sub(s.committedAt) < max(StallAfter, p.patience(c))
	roundLasts := p.overtaken <= runsPerRound*s.partitions || p.waited < time.Duration(s.partitions)*usualTurn
	return isBusy && roundLasts
}
