package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Export reads the offsets of groups, or if none are named of all, from the stores, in
// order. If no store is chosen, each group's are those of the store that it goes by, of two
// the registry. After Kafka members, a key that was committed since can take the place of the
// topic's offset. Records that cannot be read are left out and returned. A group that has
// nothing in them is ErrNotFound. If a part of the topic cannot be read, the rest is
// returned with ErrIncomplete. If no store is chosen, a named group is ErrRefused while it is stopped
// and a ZooKeeper client has positions that differ from its offsets.
func (s Stores) Export(ctx context.Context, from Which, groups ...string) ([]Line, []error, error) {
	if from.Topic && s.Topic == nil && !from.Registry {
		return nil, nil, fmt.Errorf("export from the topic: %w: nothing was ever committed to it, or no broker is alive", ErrNotFound)
	}
	e := &export{Stores: s, from: from, all: len(groups) == 0}
	if !from.orEither().Topic {
		e.Topic = nil
	}
	if e.all {
		var err error
		if groups, err = e.listGroups(ctx); err != nil {
			return nil, nil, err
		}
	}
	for part := range slices.Chunk(groups, exportBatch) {
		if err := e.addGroups(ctx, part); err != nil {
			return nil, nil, err
		}
	}
	if e.topicErr != nil && ctx.Err() != nil {
		return nil, nil, e.topicErr
	}
	sortLines(e.lines)
	return e.lines, e.bad, incomplete(e.topicErr)
}

func sortLines(lines []Line) { slices.SortStableFunc(lines, CompareLines) }

// exportBatch is how many groups are held in memory and fetched together.
const exportBatch = 200

// export is one call of Export.
type export struct {
	Stores
	from Which
	all  bool

	lines    []Line
	bad      []error
	topicErr error // the first failure to read the topic
}

func (e *export) addGroups(ctx context.Context, names []string) error {
	// An unreadable topic record costs a line its broker, but not its offset.
	topics, mirrored, bad, err := readTopics(ctx, e.Stores)
	if err != nil {
		return err
	}
	estate, err := cutover.ReadVisible(ctx, e.Registry, e.Root)
	if err != nil {
		return err
	}
	var groups []*groupOffsets
	var ask []string
	for _, name := range names {
		if err := registry.ValidateGroupName(name); err != nil {
			return err
		}
		g := e.newGroupOffsets(name)
		g.topics, g.mirrored = topics, mirrored
		if e.from.orEither().Registry {
			kvs, _, err := registry.List(ctx, e.Registry, g.paths.Prefix(), 0)
			if err != nil {
				return fmt.Errorf("read group %s: %w", name, err)
			}
			g.bad, bad = bad, nil
			g.addKeys(keys.Parse(e.Root, name, kvs))
		}
		if e.from == (Which{}) {
			if err := g.readUnregistered(ctx, e.Stores); err != nil {
				return err
			}
		}
		groups = append(groups, g)
		mayUseTopic := !g.hasRegistryOffsets || g.memberStores == Which{Topic: true}
		unmigratedInTopic := g.migration == nil && mayUseTopic
		if e.from.Topic || g.unregistered.HasPositions() || g.switched() || !g.current().Registry || unmigratedInTopic {
			ask = append(ask, name)
		}
	}
	found, unknown := e.fetch(ctx, ask)
	for _, g := range groups {
		g.addCommits(found[g.group])
		if err := e.checkPositions(g); err != nil {
			return err
		}
		lines, side := g.lines(e.from), estate.Group(g.group)
		if side.OffsetsThere() && side.Record.Returned && e.from == (Which{}) {
			g.bad = append(g.bad, errors.New(outdatedText(g.group)))
		}
		if len(lines) == 0 && !e.all && !slices.Contains(unknown, g.group) {
			return fmt.Errorf("export group %s from %s: %w%s", g.group, e.from.orEither(), ErrNotFound, side.Absence())
		}
		e.lines, e.bad = append(e.lines, lines...), append(e.bad, g.bad...)
	}
	return nil
}

// fetch returns the offsets in the topic, and the groups that could not be read.
func (e *export) fetch(ctx context.Context, groups []string) (map[string]map[registry.TopicPartition]groupapi.Offset, []string) {
	if e.Topic == nil || len(groups) == 0 {
		return nil, nil
	}
	found, err := e.Topic.Fetch(ctx, groups...)
	if err == nil {
		return found, nil
	}
	e.topicErr = cmp.Or(e.topicErr, err)
	if partial, ok := errors.AsType[*groupapi.PartialError](err); ok {
		return found, partial.Groups
	}
	return nil, groups
}

// switched reports whether Kafka members have moved the group to the topic. A consumer with
// offsets.storage=registry may have committed some of its partitions since.
func (g *groupOffsets) switched() bool { return g.migration != nil && g.migration.Automatic }

// storeThatCounts returns the store from which the group goes on in the partition of l.
func (g *groupOffsets) storeThatCounts(l Line) string {
	p := g.named(registry.TopicPartition{Topic: l.Topic, Number: l.Partition})
	if l.Broker != nil && *l.Broker != p.Home {
		return "" // the key belongs to a former topic
	}
	if g.hasCheckpoints(l.Topic) {
		return registry.StorageRegistry
	}
	b := g.before(p)
	inTopic := position.Value(b.topic)
	_, store := g.positions.Rule(p, inTopic).Apply(position.Value(b.registry), inTopic)
	return store
}

func (g *groupOffsets) lines(from Which) []Line {
	if from == (Which{}) && g.switched() {
		return slices.DeleteFunc(g.lines(from.orEither()), func(l Line) bool { return l.Store != g.storeThatCounts(l) })
	}
	withCheckpoints := from.orEither().Registry
	if from == (Which{}) {
		from = g.current()
		from.Topic = !from.Registry
	}
	var lines []Line
	for p, pos := range g.registry {
		wantedCheckpoint := withCheckpoints && g.hasCheckpoints(p.Topic)
		if from.Registry || wantedCheckpoint {
			l := Line{Group: g.group, Topic: p.Topic, Partition: p.Number, Broker: &p.Home, Store: registry.StorageRegistry, Offset: pos.Offset,
				NoLog: g.hasCheckpoints(p.Topic)}
			id := g.topics[p.Topic].ID()
			lines = append(lines, l.WithEpoch(g.keys.EpochOf(p, pos.Offset, id), id))
		}
	}
	if from.Topic {
		for p, o := range g.topic {
			l := Line{Group: g.group, Topic: p.Topic, Partition: p.Number, Store: registry.StorageTopic, Offset: o.Offset, Metadata: o.Metadata}
			if p.Home != noHome {
				l.Broker = &p.Home
			}
			lines = append(lines, l.WithEpoch(o.Epoch.Number(), g.topics[p.Topic].ID()))
		}
	}
	return lines
}

// listGroups returns all groups that have anything in the stores.
func (e *export) listGroups(ctx context.Context) ([]string, error) {
	if err := e.Root.Check(ctx, e.Registry, nil); err != nil {
		return nil, err
	}
	found := map[string]bool{}
	inKafka, err := e.inKafka(ctx)
	if err != nil {
		return nil, err
	}
	// Daemons in front of Kafka do not list a group that clients of Kafka have, but the registry may know it.
	if e.from.orEither().Registry || inKafka {
		kvs, _, err := registry.List(ctx, e.Registry, e.Root.Groups(), 0)
		if err != nil {
			return nil, fmt.Errorf("list groups: %w", err)
		}
		for _, kv := range kvs {
			at := e.Root.Locate(kv.Key)
			if at.Problem != nil {
				e.bad = append(e.bad, at.Problem)
			} else if at.Kind == registry.KindOffset || inKafka && at.Group != "" {
				found[at.Group] = true
			}
		}
	}
	if e.Topic != nil {
		var list []groupapi.Group
		list, e.topicErr = e.Topic.Groups(ctx)
		for _, g := range list {
			if err := registry.ValidateGroupName(g.Name); err != nil {
				e.bad = append(e.bad, err)
			} else {
				found[g.Name] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(found)), nil
}
