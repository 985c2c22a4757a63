package keys

import (
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// Missing is a subscribed topic that does not exist, or a pattern that matches none.
type Missing struct {
	Text   string
	Topic  string // empty for a pattern
	Member string // one of the subscribers
	Idle   bool   // Member has no other topic, and so does nothing
}

// Missing returns what the members wait for, given the set of existing topics, and the members as
// a rebalance.Reader has expanded their filters.
func (g *Group) Missing(exists map[string]bool, expanded []rebalance.MemberInfo) []Missing {
	found, unmatched := map[string]Missing{}, map[string]bool{}
	for _, m := range expanded {
		unmatched[m.ID] = len(m.Subscription) == 0 && (m.Filter != "" || len(g.Members[m.ID].Record.Subscription) > 1)
	}
	add := func(m Missing) {
		if old, ok := found[m.Text]; !ok || m.Idle && !old.Idle {
			found[m.Text] = m
		}
	}
	for _, id := range slices.Sorted(maps.Keys(g.Members)) {
		k := g.Members[id]
		if k.Err != nil || k.Lease == 0 {
			continue
		}
		names := slices.Collect(maps.Keys(k.Record.Subscription))
		if k.Record.Pattern == registry.PatternStatic {
			names = slices.DeleteFunc(names, func(topic string) bool { return exists[topic] })
			for _, topic := range names {
				add(Missing{"topic " + topic + " does not exist", topic, id, len(names) == len(k.Record.Subscription)})
			}
			continue
		}
		for _, text := range names {
			if unmatched[id] {
				add(Missing{Text: fmt.Sprintf("pattern %s(%s) matches no topic", k.Record.Pattern, text), Member: id, Idle: true})
			}
		}
	}
	var list []Missing
	for _, text := range slices.Sorted(maps.Keys(found)) {
		list = append(list, found[text])
	}
	return list
}
