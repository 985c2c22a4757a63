package pausedrain

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// group is what an order depends on, at one revision.
type group struct {
	name     string
	paths    registry.GroupPaths
	revision int64
	exists   bool
	isKafka  bool // it has members of Kafka's group protocol only

	record    placement.Record
	recordAt  int64 // the mod-revision of its key, or 0
	recordErr error
	pruned    bool // record lacks orders that its key still has

	members []member // sorted by id
	owners  []keys.Key[string]
	topics  map[string]registry.TopicRecord // all that exist
}

// member is one registration.
type member struct {
	registry.KV
	id, host string
	record   registry.ConsumerRecord
	// topics has the existing topics that the member would read without a drain. It is nil if that
	// is unknown, as for some clients of ZooKeeper.
	topics map[string]int32
}

func (m member) isReserved() bool { return m.record.Reserved != "" }

// describe names a member that does not obey, with the reason.
func (m member) describe() string {
	kind := "an earlier release of Muster"
	switch {
	case m.record.StandIn != nil:
		kind = "a Kafka client"
	case len(m.record.Strategy) == 0:
		kind = "a ZooKeeper client"
	}
	return fmt.Sprintf("%s (%s)", safetext.Name(m.id), kind)
}

// readGroup reads a group's registrations, owner keys and orders. It leaves out the topics.
func (s Operator) readGroup(ctx context.Context, name string) (*group, error) {
	g := &group{name: name, paths: s.Root.Group(name)}
	first, err := s.Store.Range(ctx, registry.RangeRequest{Key: g.paths.Prefix(), Prefix: true, KeysOnly: true, Limit: 1})
	if err != nil {
		return nil, fmt.Errorf("read group %s: %w", safetext.Name(name), err)
	}
	g.revision, g.exists = first.Revision, len(first.KVs) > 0
	var all []registry.KV
	for _, prefix := range prefixesOf(g.paths) {
		kvs, _, err := registry.List(ctx, s.Store, prefix, g.revision)
		if err != nil {
			return nil, fmt.Errorf("read group %s: %w", safetext.Name(name), err)
		}
		all = append(all, kvs...)
	}
	g.parse(s.Root, all)
	return g, nil
}

// prefixesOf returns the keys of a group on which an order depends.
func prefixesOf(paths registry.GroupPaths) []string {
	return []string{paths.IDs(), paths.Owners(), paths.Paused(), paths.Protocol()}
}

// eachGroup calls f for each group, with the topics added. One request reads many groups.
func (s Operator) eachGroup(ctx context.Context, t topics, f func(*group)) error {
	names, err := s.listGroups(ctx)
	if err != nil {
		return err
	}
	each := len(prefixesOf(s.Root.Group("")))
	for part := range slices.Chunk(names, registry.MaxTxnOps/each) {
		var read registry.Txn
		for _, name := range part {
			for _, prefix := range prefixesOf(s.Root.Group(name)) {
				read.Then = append(read.Then, registry.Op{Kind: registry.OpGet, Key: prefix, Prefix: true})
			}
		}
		res, err := s.Store.Txn(ctx, read)
		if err != nil {
			return fmt.Errorf("read the groups: %w", err)
		}
		for i, name := range part {
			g := &group{name: name, paths: s.Root.Group(name), revision: res.Revision}
			var kvs []registry.KV
			for _, item := range res.Items[i*each:][:each] {
				kvs = append(kvs, item.KVs...)
			}
			g.parse(s.Root, kvs)
			g.addTopics(s.Root, t)
			f(g)
		}
	}
	return nil
}

func (g *group) parse(root registry.Root, kvs []registry.KV) {
	parsed := keys.Parse(root, g.name, kvs)
	g.owners, g.isKafka = parsed.Owners, parsed.Protocol.Key != ""
	if i := slices.IndexFunc(kvs, func(kv registry.KV) bool { return kv.Key == g.paths.Paused() }); i >= 0 {
		g.recordAt = kvs[i].ModRevision
		g.record, g.recordErr = placement.Parse(&kvs[i])
	}
	for _, id := range slices.Sorted(maps.Keys(parsed.Members)) {
		// The members ignore a registration without a lease.
		if k := parsed.Members[id]; k.Lease != 0 {
			g.members = append(g.members, member{KV: k.KV, id: id, host: placement.HostOf(id, k.Record), record: k.Record})
		}
	}
}

// addTopics adds the topic records, and with them each member's topics.
func (g *group) addTopics(root registry.Root, t topics) {
	g.topics = t.records
	var ids []registry.KV
	for _, m := range g.members {
		ids = append(ids, keys.WithRecord(m.KV, placement.Undrained(m.record)))
	}
	slices.SortFunc(ids, func(a, b registry.KV) int { return strings.Compare(a.Key, b.Key) })
	snapshot, _ := rebalance.ReadSnapshot(root, g.paths, "", g.revision, ids, t.kvs)
	subscriptions := map[string]map[string]int32{}
	for _, info := range snapshot.Members {
		subscriptions[info.ID] = info.Subscription
	}
	for i, m := range g.members {
		if subscription, known := subscriptions[m.id]; known && len(m.record.Strategy) > 0 {
			g.members[i].topics = map[string]int32{}
			maps.Copy(g.members[i].topics, subscription)
			maps.DeleteFunc(g.members[i].topics, func(topic string, _ int32) bool { return snapshot.Topology[topic] == nil })
		}
	}
}

// mayRead reports whether the member reads the topic, or may do so. An empty topic stands for any.
func (m member) mayRead(topic string) bool {
	return topic == "" || m.topics == nil || m.topics[topic] > 0
}

// member returns the member with that id, or nil.
func (g *group) member(id string) *member {
	if i := slices.IndexFunc(g.members, func(m member) bool { return m.id == id }); i >= 0 {
		return &g.members[i]
	}
	return nil
}

// topics is the records of the existing topics, as keys and parsed.
type topics struct {
	kvs     []registry.KV
	records map[string]registry.TopicRecord
}

func (s Operator) readTopics(ctx context.Context) (topics, error) {
	kvs, _, err := registry.List(ctx, s.Store, s.Root.Topics(), 0)
	if err != nil {
		return topics{}, fmt.Errorf("list the topics: %w", err)
	}
	t := topics{kvs, map[string]registry.TopicRecord{}}
	for _, kv := range kvs {
		if name, rec, ok, _ := s.Root.ParseTopic(kv); ok && rec.Gone == "" {
			t.records[name] = rec
		}
	}
	return t, nil
}

// only returns t without the other topics, so that a look at each group does not parse them all.
func (t topics) only(key, topic string) topics {
	kvs := slices.DeleteFunc(slices.Clone(t.kvs), func(kv registry.KV) bool { return kv.Key != key })
	return topics{kvs, map[string]registry.TopicRecord{topic: t.records[topic]}}
}

// listGroups returns the names of all groups that have keys. It reads one key of each.
func (s Operator) listGroups(ctx context.Context) (names []string, err error) {
	req := registry.RangeRequest{Key: s.Root.Groups(), Prefix: true, KeysOnly: true, Limit: 1}
	for {
		res, err := s.Store.Range(ctx, req)
		if err != nil {
			return nil, fmt.Errorf("list the groups: %w", err)
		}
		if len(res.KVs) == 0 {
			return names, nil
		}
		req.After = res.KVs[0].Key
		name := s.Root.Locate(req.After).Group
		if prefix := s.Root.Group(name).Prefix(); name != "" && strings.HasPrefix(req.After, prefix) {
			names = append(names, name)
			req.After = max(req.After, prefix+"\xff")
		}
	}
}
