package transfer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Errors that callers branch on.
var (
	ErrNotFound = errors.New("nothing is committed")
	ErrLive     = errors.New("group has registered members")
	ErrRefused  = errors.New("refused")
	ErrNoTopic  = errors.New("offsets in the topic cannot be reached: no broker is alive")
	// ErrIncomplete comes with a result that lacks offsets in the topic.
	ErrIncomplete = errors.New("the result is incomplete")
)

// Which are stores that something is done to.
type Which struct{ Registry, Topic bool }

// ParseWhich reads registry, topic or both.
func ParseWhich(text string) (Which, error) {
	switch text {
	case "registry":
		return Which{Registry: true}, nil
	case "topic":
		return Which{Topic: true}, nil
	case "both":
		return Which{Registry: true, Topic: true}, nil
	}
	return Which{}, fmt.Errorf("store %q: want registry, topic or both", text)
}

func (w Which) String() string {
	switch w {
	case Which{Registry: true}:
		return "registry"
	case Which{Topic: true}:
		return "topic"
	case Which{Registry: true, Topic: true}:
		return "both"
	}
	return "none"
}

// orEither is both stores where none was chosen.
func (w Which) orEither() Which {
	if w == (Which{}) {
		return Which{Registry: true, Topic: true}
	}
	return w
}

// Stores are the two places that hold offsets.
type Stores struct {
	Registry registry.Store
	Root     registry.Root
	// Topic asks the daemons. Nil is no topic: nothing was ever committed to it, or
	// nobody can be asked.
	Topic Topic
	// Unborn tells that Topic is nil because the topic is not there, which asking would
	// create: nothing is in it.
	Unborn bool
}

// Topic is the topic of offsets, of our daemons or of a Kafka; *groupapi.Client is one.
type Topic interface {
	Asker
	Groups(ctx context.Context) ([]groupapi.Group, error)
	CheckUnused(ctx context.Context, group string) error
	Fetch(ctx context.Context, groups ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, error)
	FetchStable(ctx context.Context, groups ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, error)
	DescribeClassic(ctx context.Context, groups ...string) map[string]groupapi.Classic
	Commit(ctx context.Context, group string, list map[registry.TopicPartition]groupapi.Offset) error
	Replace(ctx context.Context, group string, list map[registry.TopicPartition]groupapi.Offset, seen map[registry.TopicPartition]int64) (changed []registry.TopicPartition, err error)
	FetchFromKafka(ctx context.Context, group string) (groupapi.KafkaOffsets, error)
	kafkagroup.Deleter
	Topics(ctx context.Context, names ...string) (map[string]int32, error)
	TopicIDs(ctx context.Context) (map[string]uuid.UUID, error)
}

// noHome is the home of a partition that only the topic knows, of a topic that is gone.
const noHome = -1

// Owner is who owns a partition.
type Owner struct {
	Thread string
	Token  int64 // create-revision of the owner key
}

// groupOffsets is a group as both stores have it. The registry's part is of one revision.
type groupOffsets struct {
	group    string
	paths    registry.GroupPaths
	revision int64
	registry map[registry.Partition]offsets.Position
	topic    map[registry.Partition]groupapi.Offset
	// unreadable are the revisions of keys in the registry that hold no offset.
	unreadable map[registry.Partition]int64
	emptyKeys  map[registry.Partition]int64    // likewise, of those without a value
	topics     map[string]registry.TopicRecord // from readTopics, or those that addTopics was given
	mirrored   map[string]int64                // likewise; addKeys needs it for positions
	members    []string
	classic    bool            // it has members of Kafka's group protocol
	consumer   bool            // they form a consumer group (KIP-848)
	share      bool            // topic has the start offsets of a share group; classic is set if that exists
	mixed      bool            // it has such members beside registry members; classic is then unset
	wanted     map[string]bool // topics that a member subscribes to
	owners     map[registry.Partition]Owner
	leases     map[registry.Partition]registry.LeaseID // of the owners
	migration  *registry.MigrationRecord
	movedAt    int64            // revision of the migration record, 0 if there is none
	storages   map[string]Which // that members tell of, by id
	own        string           // the store that all of them commit to, or empty
	positions  *keys.Positions
	keys       *keys.Group // nil if the registry was not read
	last       *registry.LastReset
	inKafka    bool  // the daemons run with --kafka; only a reset sets it
	lastAt     int64 // revision of that
	lostLogs   []keys.Key[keys.LostLog]
	bad        []error
	topicErr   error // why the offsets in the topic are unknown

	// addKeys sums these up once, because a plan asks for them in each of its rows.
	memberStores       Which                             // all of storages
	hasRegistryOffsets bool                              // checkpoints do not count, because they do not tell which store the group uses
	formerHomes        map[registry.TopicPartition]int32 // the highest home in registry of each partition that does not exist
	marks              map[registry.Partition]keys.LostLog

	askedTopics  map[string]bool // by addTopics
	unregistered keys.Unregistered
	side         *cutover.Group // only tryTopic sets it
	// Only load sets these.
	facts     authority.Facts
	permitted []registry.Cond
}

func (s Stores) newGroupOffsets(group string) *groupOffsets {
	return &groupOffsets{group: group, paths: s.Root.Group(group), registry: map[registry.Partition]offsets.Position{},
		topic: map[registry.Partition]groupapi.Offset{}, unreadable: map[registry.Partition]int64{}, wanted: map[string]bool{}, owners: map[registry.Partition]Owner{},
		storages: map[string]Which{}, leases: map[registry.Partition]registry.LeaseID{}, emptyKeys: map[registry.Partition]int64{},
		formerHomes: map[registry.TopicPartition]int32{}, marks: map[registry.Partition]keys.LostLog{},
		topics: map[string]registry.TopicRecord{}, mirrored: map[string]int64{}, askedTopics: map[string]bool{}}
}

// load reads a group from both stores, in order to change its offsets.
func (s Stores) load(ctx context.Context, group string, op authority.Op, ignored ...authority.Cause) (*groupOffsets, error) {
	g, err := s.loadRegistry(ctx, group)
	if err != nil {
		return nil, err
	}
	if g.facts, err = keys.ReadAuthority(ctx, s.Registry, s.Root, group, op); err != nil {
		return nil, err
	}
	if g.permitted, err = permit(g.facts, op, ignored...); err != nil {
		return nil, err
	}
	return g, g.readTopic(ctx, s)
}

func (s Stores) loadRegistry(ctx context.Context, group string) (*groupOffsets, error) {
	if err := registry.ValidateGroupName(group); err != nil {
		return nil, err
	}
	if err := s.Root.Check(ctx, s.Registry, nil); err != nil {
		return nil, err
	}
	g := s.newGroupOffsets(group)
	kvs, revision, err := registry.List(ctx, s.Registry, g.paths.Prefix(), 0)
	if err != nil {
		return nil, fmt.Errorf("read group %s: %w", group, err)
	}
	g.revision = revision
	parsed := keys.Parse(s.Root, group, kvs)
	if err := g.addTopics(ctx, s, topicsOfKeys(parsed)); err != nil {
		return nil, err
	}
	g.addKeys(parsed)
	g.consumer = g.classic && kafkagroup.ReadTraces(s.Root, kvs).LastKafkaKind() == groupkind.Consumer
	if err := g.readUnregistered(ctx, s); err != nil {
		return nil, err
	}
	others := slices.Collect(maps.Keys(g.wanted))
	for p := range g.unregistered.Nodes {
		others = append(others, p.Topic)
	}
	return g, g.addTopics(ctx, s, others)
}

// readTopic reads the offsets in the topic, if it can be asked.
func (g *groupOffsets) readTopic(ctx context.Context, s Stores) error {
	if s.Topic == nil {
		return nil
	}
	found, err := s.Topic.Fetch(ctx, g.group)
	if err != nil {
		return err
	}
	if err := g.addTopics(ctx, s, topicsOf(found[g.group])); err != nil {
		return err
	}
	g.addCommits(found[g.group])
	return nil
}

func (g *groupOffsets) addCommits(list map[registry.TopicPartition]groupapi.Offset) {
	for p, o := range list {
		g.topic[g.named(p)] = o
	}
}

func (g *groupOffsets) addKeys(keys *keys.Group) {
	g.migration, g.movedAt = keys.Migration.Valid(), keys.Migration.ModRevision
	g.mixed = keys.Mixed.Key != ""
	g.classic = keys.Protocol.Key != "" && !g.mixed
	g.own, g.positions = keys.MemberStore(), keys.Positions(g.classic, g.mirrored)
	g.keys, g.lostLogs = keys, keys.LostLogs
	g.last, g.lastAt = keys.LastReset.Valid(), keys.LastReset.ModRevision
	g.members = slices.SortedFunc(maps.Keys(keys.Members), func(a, b string) int { return strings.Compare(keys.Members[a].Key, keys.Members[b].Key) })
	for _, k := range keys.Offsets {
		if k.Err != nil {
			g.unreadable[k.Partition] = k.ModRevision
		} else {
			g.addOffset(k.Partition, offsets.Position{Offset: k.Record, Revision: k.ModRevision})
		}
	}
	for _, k := range keys.LostLogs {
		g.marks[k.Partition] = k.Record
	}
	for _, k := range keys.Empty {
		g.emptyKeys[k.Partition] = k.ModRevision
	}
	for _, k := range keys.Owners {
		g.owners[k.Partition], g.leases[k.Partition] = Owner{k.Record, k.CreateRevision}, k.Lease
	}
	for _, k := range keys.Members {
		if rec := placement.Undrained(k.Record); k.Err == nil && rec.Pattern == registry.PatternStatic {
			for topic := range rec.Subscription {
				g.wanted[topic] = true
			}
		}
	}
	for id, k := range keys.Storages {
		if k.Err == nil {
			g.storages[id] = whichOf(k.Record.Offsets)
			g.memberStores = g.memberStores.and(g.storages[id])
		}
	}
	for _, p := range keys.Problems {
		// Unknown keys and the values of pending resets are not used here.
		// Nor is a registration in the form of a ZooKeeper client a fault.
		if p.Kind != registry.KindUnknown && (p.Kind != registry.KindReset || p.Misnamed) && !isZooKeeperForm(keys, p) {
			g.bad = append(g.bad, p.Err)
		}
	}
}

func (g *groupOffsets) addOffset(p registry.Partition, at offsets.Position) {
	g.registry[p] = at
	g.hasRegistryOffsets = g.hasRegistryOffsets || !g.hasCheckpoints(p.Topic)
	if _, exists := homeOf(g.topics, p.Topic, p.Number); !exists {
		g.formerHomes[onTopic(p)] = max(g.formerHomes[onTopic(p)], p.Home)
	}
}

func isZooKeeperForm(g *keys.Group, p keys.Problem) bool {
	id, err := g.Paths.ParseID(p.Key)
	if err != nil || g.Members[id].Lease == 0 {
		return false
	}
	_, client := keys.ParseZooKeeperMember(g.Members[id].KV)
	return client != keys.ClientUnknown
}

// named gives a partition of the topic the home that the registry knows it by: that of
// the topic record, or for a topic that is gone the highest under which it has an offset.
func (g *groupOffsets) named(p registry.TopicPartition) registry.Partition {
	if home, ok := homeOf(g.topics, p.Topic, p.Number); ok {
		return home
	}
	home, known := g.formerHomes[p]
	if !known {
		home = noHome
	}
	return registry.Partition{Topic: p.Topic, Home: home, Number: p.Number}
}

// partitions are those that the group has an offset of, owns or subscribes to, and the
// other ones of the topics of those, in order.
func (g *groupOffsets) partitions() []registry.Partition {
	all := map[registry.Partition]bool{}
	topics := maps.Clone(g.wanted)
	for _, list := range [][]registry.Partition{slices.Collect(maps.Keys(g.registry)), slices.Collect(maps.Keys(g.topic)), slices.Collect(maps.Keys(g.unreadable)), slices.Collect(maps.Keys(g.owners))} {
		for _, p := range list {
			all[p], topics[p.Topic] = true, true
		}
	}
	for p, node := range g.unregistered.Nodes {
		if node.Position != nil {
			all[p], topics[p.Topic] = true, true
		}
	}
	for topic := range topics {
		for _, p := range g.topics[topic].List(topic) {
			all[p] = true
		}
	}
	return slices.SortedFunc(maps.Keys(all), registry.ComparePartitions)
}

// empty tells whether neither store has anything of the group.
func (g *groupOffsets) empty() bool {
	return len(g.registry) == 0 && len(g.unreadable) == 0 && len(g.topic) == 0 && len(g.members) == 0 && len(g.owners) == 0 && g.migration == nil && !g.classic &&
		!g.unregistered.HasPositions()
}

// uses are the stores that the group keeps its offsets in: as its migration says, else
// the topic for classic members, else those that have any.
func (g *groupOffsets) uses() Which {
	if g.migration != nil {
		return whichOf(g.migration.Phase)
	}
	if g.classic {
		return Which{Topic: true}
	}
	w := Which{Registry: g.hasRegistryOffsets, Topic: len(g.topic) > 0}
	if w == (Which{}) {
		w.Registry = true
	}
	return w
}

// keysFollowTopic reports whether the coordinator copies a tool's commits to the offset keys that exist.
func (g *groupOffsets) keysFollowTopic() bool {
	if g.migration == nil || len(g.members) > 0 {
		return false
	}
	return position.Route(position.ByTool, position.Facts{Phase: g.migration.Phase, Automatic: g.migration.Automatic}).OldKey
}

// whichOf are the stores of a phase.
func whichOf(phase string) Which {
	return Which{Registry: phase != registry.StorageTopic, Topic: phase != registry.StorageRegistry}
}

func (w Which) and(o Which) Which { return Which{w.Registry || o.Registry, w.Topic || o.Topic} }

// inUse are the stores that the group, or a member by its own settings, commits to.
func (g *groupOffsets) inUse() Which { return g.uses().and(g.memberStores) }

// current returns the stores that the group goes on from: that of its members, unless only the
// other one has offsets, or else those that it uses.
func (g *groupOffsets) current() Which {
	if w := g.uses(); g.own == "" || g.migration == nil && w.Registry != w.Topic {
		return w
	}
	return whichOf(g.own)
}

func onTopic(p registry.Partition) registry.TopicPartition {
	return p.TopicPartition()
}
