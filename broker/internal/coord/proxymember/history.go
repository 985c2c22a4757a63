package proxymember

import (
	"cmp"
	"maps"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// pruneEvery is how many entries share one trimming of the history.
const pruneEvery = 100

// chronicle is what the stand-ins need to write the history, as other members do.
type chronicle struct {
	last     *rebalance.Snapshot
	causes   []history.Cause   // of the latest change
	departed map[string]string // see group.Lineup
	entries  uint64
}

// observe notes what has changed since the last round.
func (s *state) observe(now rebalance.Snapshot) {
	if s.last != nil {
		if causes := rebalance.Changes(*s.last, now); len(causes) > 0 {
			s.causes = causes
		}
	}
	s.last = &now
	maps.DeleteFunc(s.departed, func(id, _ string) bool {
		_, isMember := s.lineup.Members[id]
		return isMember || !s.isOwn(s.ids[id]) && !s.ownsAny(id)
	})
}

// ownsAny reports whether a stand-in has an owner key. Its last one may outlast its registration.
func (s *state) ownsAny(id string) bool {
	for _, o := range s.owners {
		if o.standIn == id {
			return true
		}
	}
	return false
}

// entry returns the write of the entry for a claim or release.
func (s *state) entry(id, action string, list []registry.Partition) []registry.Op {
	causes, departure := s.causes, ""
	if _, isMember := s.lineup.Members[id]; !isMember {
		departure = s.departed[id]
		causes = history.Of(id, cmp.Or(departure, history.Gone))
	}
	partitions := map[string][]string{}
	for _, p := range list {
		if action == registry.ActionReleased || s.held[p] != id { // otherwise only the key is new
			partitions[p.Topic] = append(partitions[p.Topic], p.Name())
		}
	}
	if len(partitions) == 0 {
		return nil
	}
	s.entries++
	return []registry.Op{history.Put(s.paths, registry.HistoryRecord{Member: id, Action: action, Partitions: partitions, Causes: causes,
		Reason: history.Reason(id, causes), Strategy: rebalance.StrategyRangeNumeric, Snapshot: s.revision,
		StandIn: true, Departure: departure}, s.now.UnixMilli(), s.entries)}
}

// departure returns the write of the entry which says how a member has gone, if that is known
// and no release will say so.
func (s *state) departure(id string) []registry.Op {
	if s.departed[id] == "" || s.ownsAny(id) {
		return nil
	}
	s.entries++
	return []registry.Op{history.Departure(s.paths, id, s.departed[id], s.now)}
}
