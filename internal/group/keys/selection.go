package keys

import (
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// A rebalance.Reader remembers every topic that it is given. A daemon has thousands of groups beside
// thousands of topics, so it gives each Reader only the records that this file selects.

// namedTopics returns the topics that the members subscribe to by name or own, and whether a
// member has a filter. A drained member counts with its former subscription.
func (g *Group) namedTopics() (names map[string]bool, filtered bool) {
	names = map[string]bool{}
	for _, m := range g.Members {
		rec := placement.Undrained(m.Record)
		filtered = filtered || rec.Pattern != registry.PatternStatic
		for topic := range rec.Subscription {
			names[topic] = true
		}
	}
	for _, o := range g.Owners {
		names[o.Partition.Topic] = true
	}
	return names, filtered
}

// lookUp returns the records that get finds for the names, in byte order.
func lookUp(names map[string]bool, get func(name string) (registry.KV, bool)) []registry.KV {
	records := make([]registry.KV, 0, len(names))
	for name := range names {
		if kv, ok := get(name); ok {
			records = append(records, kv)
		}
	}
	slices.SortFunc(records, func(a, b registry.KV) int { return strings.Compare(a.Key, b.Key) })
	return records
}

// TopicsIn is like Topics.UsedBy for the topics below the i-th prefix of a snapshot.
func (g *Group) TopicsIn(root registry.Root, s registry.Snapshot, i int) []registry.KV {
	names, filtered := g.namedTopics()
	if filtered {
		return s.Under(i)
	}
	return lookUp(names, func(name string) (registry.KV, bool) { return s.Get(i, root.Topic(name)) })
}

// A Selection finds the topics that one group reads. It matches each topic against the group's
// filters once, and remembers only those that match. The zero value has seen nothing.
type Selection struct {
	filters  map[cutover.TopicFilter]bool
	revision int64           // of the group
	newest   int64           // the last change of the topics that have been matched, which may be older than the group
	keys     int             // their number
	matches  map[string]bool // by name
}

// Select returns the records of the topics that g subscribes to or owns, in byte order. ids are its
// registrations in Muster's form at the revision, and topics the keys of all topics, in byte order.
// If the error is not nil, it is a rebalance.ErrTooCostly, and the filters have selected nothing.
func (s *Selection) Select(root registry.Root, g *Group, revision int64, ids, topics []registry.KV) ([]registry.KV, error) {
	get := func(name string) (registry.KV, bool) {
		i, found := slices.BinarySearchFunc(topics, root.Topic(name), func(kv registry.KV, key string) int { return strings.Compare(kv.Key, key) })
		if !found {
			return registry.KV{}, false
		}
		return topics[i], true
	}
	err := s.match(root, g, revision, ids, topics)
	names, _ := g.namedTopics()
	maps.DeleteFunc(s.matches, func(name string, _ bool) bool { _, exists := get(name); return !exists })
	maps.Copy(names, s.matches)
	return lookUp(names, get), err
}

// match adds the topics that are new since the last call, as far as a filter selects them.
func (s *Selection) match(root registry.Root, g *Group, revision int64, ids, topics []registry.KV) error {
	filters, samples := distinctFilters(g, ids)
	if len(filters) == 0 {
		*s = Selection{}
		return nil
	}
	var fresh []registry.KV
	var newest int64
	known := s.newest > 0 && revision >= s.revision && maps.Equal(filters, s.filters)
	for i := range topics {
		newest = max(newest, topics[i].ModRevision)
		if known && topics[i].ModRevision > s.newest {
			fresh = append(fresh, topics[i])
		}
	}
	if !known || len(topics)-len(fresh) > s.keys { // old keys appear only with a restore
		*s, fresh = Selection{filters: filters, matches: map[string]bool{}}, topics
	}
	s.revision, s.newest, s.keys = revision, newest, len(topics)
	if len(fresh) == 0 {
		return nil
	}
	expanded, _, err := rebalance.NewReader(root, g.Paths, "").ReadInTime(revision, samples, fresh, nil) // the group's Reader reports bad records
	if err != nil {
		*s = Selection{}
		return err
	}
	for _, m := range expanded.Members {
		for name := range m.Subscription {
			s.matches[name] = true
		}
	}
	return nil
}

// distinctFilters returns the filters of the registrations, and one registration with each.
func distinctFilters(g *Group, ids []registry.KV) (filters map[cutover.TopicFilter]bool, samples []registry.KV) {
	filters = map[cutover.TopicFilter]bool{}
	for _, kv := range ids {
		id, _ := g.Paths.ParseID(kv.Key)
		m := g.Members[id].Valid()
		if m == nil || kv.Lease == 0 || m.Pattern == registry.PatternStatic || len(m.Subscription) != 1 {
			continue
		}
		for text := range m.Subscription {
			if f := filterOf(m, text); !filters[f] {
				filters[f], samples = true, append(samples, kv)
			}
		}
	}
	return filters, samples
}
