package proxymember

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// record is the value of the key GroupPaths.Mixed.
type record struct {
	Version int32 `json:"version"`
	// Topics are those of the Kafka clients that members in the registry have subscribed to as well.
	Topics []string `json:"topics,omitempty"`
}

// memory is what the rounds of one term share. A new term can do without it.
type memory struct {
	root   registry.Root
	paths  registry.GroupPaths
	reader *rebalance.Reader

	lease   registry.LeaseID
	fence   int64                        // of the last write of the mixed key; 0 if a transaction may still apply
	aligned map[registry.Partition]int64 // the owner keys, by token, whose offsets both stores have got
	chronicle
}

// state is a group in the registry and at the coordinator, as one round sees it.
type state struct {
	*memory
	now    time.Time
	lineup group.Lineup
	held   map[registry.Partition]string // by the member of that stand-in

	revision                   int64
	protocol, mixed, migration registry.KV // zero if absent
	dual                       bool
	ids                        map[string]registry.KV
	owners                     map[registry.Partition]owner
	waiting, answered          []registry.KV // requests to join
	foreignIDs, foreignOwners  int           // keys that are not the stand-ins'

	cluster  registry.Snapshot
	topics   map[string]*topic
	snapshot rebalance.Snapshot
	shared   []string // see record.Topics
	outdated bool     // the mixed key has other topics

	due      map[registry.Partition]string // to that stand-in; nil until the group is steered
	flushed  map[registry.Partition]bool   // aligned in this round; nil until that was tried
	progress bool                          // a partition has become ready for its member

	maxPuts int // of keys with the stand-ins' lease in one transaction
}

type owner struct {
	token   int64
	standIn string // empty if a member in the registry has the key
}

type topic struct {
	registry.TopicRecord
	id      uuid.UUID
	created int64
}

// readOps returns the reads whose results newState takes.
func readOps(paths registry.GroupPaths) []registry.Op {
	ops := []registry.Op{registry.Get(paths.Protocol()), registry.Get(paths.Mixed()), registry.Get(paths.Migration())}
	for _, prefix := range []string{paths.IDs(), paths.Owners(), paths.Joinings()} {
		ops = append(ops, registry.Op{Kind: registry.OpGet, Key: prefix, Prefix: true})
	}
	return ops
}

// newState skips unreadable keys, as members do. The doctor reports them.
func newState(m *memory, lineup group.Lineup, res registry.TxnResult, cluster registry.Snapshot, now time.Time) *state {
	s := &state{memory: m, now: now, revision: res.Revision, cluster: cluster, topics: map[string]*topic{}}
	for i, kv := range []*registry.KV{&s.protocol, &s.mixed, &s.migration} {
		if found := res.Items[i].KVs; len(found) > 0 {
			*kv = found[0]
		}
	}
	s.dual = registry.InDual(res.Items[2].KVs)
	s.setLineup(lineup)
	s.readMembers(res.Items[3].KVs)
	s.readOwners(res.Items[4].KVs)
	for _, kv := range res.Items[5].KVs {
		switch _, registered := s.ids[s.root.Locate(kv.Key).Member]; {
		case registered || kv.Lease == 0:
			s.answered = append(s.answered, kv)
		case len(kv.Value) == 0 && s.dual:
			s.waiting = append(s.waiting, kv)
		}
	}
	registered := keys.Parse(s.root, s.root.Locate(s.paths.Mixed()).Group, res.Items[3].KVs)
	s.snapshot, _ = s.reader.Read(s.revision, res.Items[3].KVs, registered.TopicsIn(s.root, cluster, follower.RosterTopics), nil)
	s.observe(s.snapshot)
	s.findShared()
	return s
}

func (s *state) setLineup(l group.Lineup) {
	s.lineup, s.held = l, map[registry.Partition]string{}
	maps.Copy(s.departed, l.Departed)
	for id, member := range l.Members {
		for _, p := range member.Holds {
			if t := s.topic(p.Topic); t != nil && int(p.Number) < len(t.Partitions) {
				s.held[t.Partition(p.Topic, p.Number)] = id
			}
		}
	}
}

// readMembers also finds the stand-ins' lease, even if somebody has deleted the mixed key.
func (s *state) readMembers(kvs []registry.KV) {
	s.ids, s.lease = map[string]registry.KV{}, cmp.Or(s.mixed.Lease, s.lease)
	for _, kv := range kvs {
		id := s.root.Locate(kv.Key).Member
		s.ids[id] = kv
		if _, isMember := s.lineup.Members[id]; isMember && s.lease == 0 {
			if rec, _ := registry.ParseConsumer(kv); rec.StandIn != nil {
				s.lease = kv.Lease
			}
		}
	}
	s.foreignIDs = len(slices.DeleteFunc(slices.Clone(kvs), s.isOwn))
}

func (s *state) readOwners(kvs []registry.KV) {
	s.owners = map[registry.Partition]owner{}
	for _, kv := range kvs {
		p, err := s.paths.ParsePartition(kv.Key)
		switch {
		case err != nil:
		case s.isOwn(kv):
			s.owners[p] = owner{kv.CreateRevision, strings.TrimSuffix(string(kv.Value), rebalance.ThreadID("", 0))}
		default:
			s.owners[p] = owner{token: kv.CreateRevision}
			s.foreignOwners++
		}
	}
	maps.DeleteFunc(s.aligned, func(p registry.Partition, token int64) bool { return s.owners[p].token != token })
}

func (s *state) findShared() {
	var stored record
	_ = json.Unmarshal(s.mixed.Value, &stored) // the next write repairs it
	ofKafka, ofRegistry := map[string]bool{}, map[string]bool{}
	for _, name := range stored.Topics {
		ofKafka[name], ofRegistry[name] = true, true
	}
	for p, o := range s.owners {
		ofKafka[p.Topic] = ofKafka[p.Topic] || o.standIn != ""
	}
	// Do not wait for the registrations: members in the registry act on them before the next round.
	for _, member := range s.lineup.Members {
		for _, name := range member.Topics {
			ofKafka[name] = true
		}
	}
	for _, member := range s.snapshot.Members {
		kind := ofRegistry
		if s.isOwn(s.ids[member.ID]) {
			kind = ofKafka
		}
		for name := range member.Subscription {
			kind[name] = true
		}
	}
	s.shared = slices.DeleteFunc(slices.Sorted(maps.Keys(ofRegistry)), func(name string) bool { return !ofKafka[name] || s.topic(name) == nil })
	s.outdated = !slices.Equal(s.shared, stored.Topics)
}

// isOwn reports whether a key is one of the stand-ins'.
func (s *state) isOwn(kv registry.KV) bool { return kv.Lease != 0 && kv.Lease == s.lease }

// topic returns nil for a topic that nobody can read.
func (s *state) topic(name string) *topic {
	t, known := s.topics[name]
	if !known {
		kv, _ := s.cluster.Get(follower.RosterTopics, s.root.Topic(name))
		if _, rec, ok, _ := s.root.ParseTopic(kv); ok && rec.Gone == "" {
			t = &topic{rec, rec.ID(), kv.CreateRevision}
		}
		s.topics[name] = t
	}
	return t
}

// outlived reports whether the owner key of p belongs to a deleted topic.
func (s *state) outlived(p registry.Partition) bool {
	t := s.topic(p.Topic)
	return t == nil || s.owners[p].token < t.created
}

// ready reports whether a stand-in owns p, and both stores have got its offset.
func (s *state) ready(p registry.Partition) bool { return s.aligned[p] != 0 && !s.outlived(p) }

// owned returns the partitions of all stand-ins, in order.
func (s *state) owned() []registry.Partition {
	return slices.DeleteFunc(sorted(s.owners), func(p registry.Partition) bool { return s.owners[p].standIn == "" })
}

func sorted[V any](m map[registry.Partition]V) []registry.Partition {
	return slices.SortedFunc(maps.Keys(m), registry.ComparePartitions)
}
