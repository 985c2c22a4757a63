package groupkeys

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

// Missing returns what the members wait for, given the set of existing topics.
func (g *Group) Missing(exists map[string]bool) []Missing {
	found := map[string]Missing{}
	matches := map[filter]bool{} // most members of a group share one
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
			f := filter{k.Record.Pattern, text, k.Record.ExcludesInternal()}
			if _, known := matches[f]; !known {
				matches[f] = f.matchesAny(exists)
			}
			if !matches[f] {
				add(Missing{Text: fmt.Sprintf("pattern %s(%s) matches no topic", f.pattern, text), Member: id, Idle: true})
			}
		}
	}
	var list []Missing
	for _, text := range slices.Sorted(maps.Keys(found)) {
		list = append(list, found[text])
	}
	return list
}

type filter struct {
	pattern, text   string
	excludeInternal bool
}

// matchesAny follows the members: an invalid or too slow filter subscribes to nothing.
func (f filter) matchesAny(topics map[string]bool) bool {
	parsed, err := rebalance.ParseFilter(f.pattern, f.text, f.excludeInternal)
	if err != nil {
		return false
	}
	for topic := range topics {
		if allowed, err := parsed.Allows(topic); allowed || err != nil {
			return err == nil
		}
	}
	return false
}
