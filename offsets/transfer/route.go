package transfer

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// Route prepares lines for an Import that chooses no store. It sets an empty Store to the
// topic if the group keeps its offsets only there. The notes are for the user: they name
// those groups, and the groups that use a store which the import leaves unchanged.
func (s Stores) Route(ctx context.Context, lines []Line) (notes []string, err error) {
	byGroup := map[string][]*Line{}
	for i, l := range lines {
		byGroup[l.Group] = append(byGroup[l.Group], &lines[i])
	}
	names := slices.Sorted(maps.Keys(byGroup))
	listed, err := registryTarget{Stores: s}.keysByGroup(ctx, names)
	if err != nil {
		return nil, err
	}
	inKafka, err := s.inKafka(ctx)
	if err != nil {
		return nil, err
	}
	estate, err := cutover.ReadVisible(ctx, s.Registry, s.Root)
	if err != nil {
		return nil, err
	}
	topics, _, _, err := readTopics(ctx, s)
	if err != nil {
		return nil, err
	}
	topic := &export{Stores: s}
	found, _ := topic.fetch(ctx, names)
	if topic.topicErr != nil {
		notes = append(notes, fmt.Sprintf("cannot tell which groups keep their offsets in the topic: %v", topic.topicErr))
	}
	for _, name := range names {
		g := s.newGroupOffsets(name)
		g.topics = topics
		g.addCommits(found[name])
		g.addKeys(keys.Parse(s.Root, name, listed[name]))
		if note := g.route(byGroup[name], inKafka); note != "" && !g.classic && !g.mixed { // Import refuses these
			notes = append(notes, note)
		}
		if estate.Active() && estate.Group(name).Facts(name).InZooKeeper {
			notes = append(notes, fmt.Sprintf("group %s has not moved from ZooKeeper to Muster; larger offsets there will replace the imported ones", name))
		}
		if len(listed[name]) > 0 {
			if err := g.readUnregistered(ctx, s); err != nil {
				return nil, err
			}
			notes = append(notes, g.importNotes()...)
		}
	}
	if n := len(notes) - maxProblems; n > 0 {
		notes = append(notes[:maxProblems], fmt.Sprintf("and %d more such groups", n))
	}
	return notes, nil
}

func (g *groupOffsets) route(lines []*Line, inKafka bool) (note string) {
	lines = slices.DeleteFunc(lines, func(l *Line) bool {
		_, exists := g.topics[l.Topic]
		willHaveNoLog := l.NoLog && !exists
		return g.hasCheckpoints(l.Topic) || willHaveNoLog
	})
	if len(lines) == 0 {
		return ""
	}
	uses, written := g.uses(), Which{}
	for _, l := range lines {
		if l.Store == "" && !uses.Registry {
			l.Store = registry.StorageTopic
			note = fmt.Sprintf("the offsets of group %s go to the topic, where it keeps them", g.group)
		}
		written = written.and(Which{Registry: l.Store != registry.StorageTopic, Topic: l.Store == registry.StorageTopic})
	}
	// A group that has committed to both ZooKeeper and Kafka arrives with offsets in the topic.
	if inKafka && g.migration == nil && !written.Topic {
		return g.aheadInKafka(lines)
	}
	if missed := (Which{uses.Registry && !written.Registry, uses.Topic && !written.Topic}); missed != (Which{}) && !g.empty() {
		return fmt.Sprintf("group %s keeps offsets in the %s, which this import does not change; --store %s does", g.group, missed, uses)
	}
	return note
}
