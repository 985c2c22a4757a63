// Package keys reads the registry's keys for the code that deals with groups. It parses the
// keys of one group, indexes the topic records, and names the keys below /zookeeper/, in which
// the ZooKeeper port keeps its sessions and nodes. The caller decides what an unreadable key means.
//
// Only a Committer, OpenViewWithSessions, the Read functions, ListForeign, DeleteForeign,
// ClearLostLogs, ClearLostLogsAt and DeleteLostLogs do I/O.
package keys

import (
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/registry"
)

// Key is a key with a valid name. Record is its parsed value, unless Err is set.
type Key[T any] struct {
	registry.KV
	Partition registry.Partition // of an owner key, an offset or a reset
	Record    T
	Err       error
}

// Valid returns the record, or nil if the key is absent or unreadable.
func (k Key[T]) Valid() *T {
	if k.Key == "" || k.Err != nil {
		return nil
	}
	return &k.Record
}

// Problem is a key whose name or value cannot be read.
type Problem struct {
	Key      string
	Kind     registry.Kind // KindUnknown if its path is too long or too short
	Misnamed bool          // the name is at fault, so there is no Key for it
	Err      error
}

// Group is the keys of one group. Slices keep the order in which the keys were added.
type Group struct {
	Paths     registry.GroupPaths
	Members   map[string]Key[registry.ConsumerRecord] // by consumer id
	Storages  map[string]Key[registry.StorageRecord]  // by consumer id
	Failing   []Key[registry.FailingRecord]
	Owners    []Key[string]
	Offsets   []Key[int64]
	Empty     []Key[int64] // offset keys without a value, which only a writer needs to know
	Resets    []Key[registry.ResetRecord]
	Migration Key[registry.MigrationRecord]
	LastReset Key[registry.LastReset]
	Protocol  Key[registry.ProtocolRecord] // it bars registrations even if it is unreadable
	Orders    Key[placement.Record]        // the pauses and drains
	Mixed     registry.KV                  // it exists while the group has stand-ins, and has their lease
	Problems  []Problem

	Superseded []Key[registry.SupersededRecord]
	LostLogs   []Key[LostLog]
	// Epochs has the keys of leader epochs; see EpochOf. An unreadable one is no Problem, because it stops
	// nobody, and the next commit replaces it.
	Epochs map[registry.Partition]registry.KV

	// Sessions marks the leases of ZooKeeper clients. Set it before adding their registrations.
	Sessions map[registry.LeaseID]registry.KV
	Clients  map[string]string // of ZooKeeper members, by consumer id

	// These stay unparsed. A rebalance.Reader takes IDs and Target as they are, and
	// few callers need the long history.
	IDs, History []registry.KV
	Target       *registry.KV
}

// Parse returns the group with those of the keys that belong to it. It recognizes the
// ZooKeeper members whose session records are among them.
func Parse(root registry.Root, name string, kvs []registry.KV) *Group {
	g := &Group{Paths: root.Group(name), Members: map[string]Key[registry.ConsumerRecord]{}, Storages: map[string]Key[registry.StorageRecord]{}}
	g.Sessions = FindZooKeeperSessions(root, kvs)
	for _, kv := range kvs {
		if at := root.Locate(kv.Key); at.Group == name {
			g.Add(at, kv) // the error is in Problems
		}
	}
	return g
}

// Add adds a key of the group. If it is unreadable, Add notes and returns the error.
func (g *Group) Add(at registry.Location, kv registry.KV) (err error) {
	if strings.HasPrefix(kv.Key, g.Paths.IDs()) {
		g.IDs = append(g.IDs, kv)
	}
	misnamed := at.Problem != nil || at.Kind == registry.KindUnknown
	switch {
	case strings.HasPrefix(kv.Key, g.Paths.History()):
		g.History = append(g.History, kv)
	case misnamed:
		err = g.nameError(kv.Key)
	case at.Kind == registry.KindTarget:
		g.Target = new(kv)
	case at.Kind == registry.KindMember && g.Sessions[kv.Lease].Key != "":
		g.addZooKeeperMember(at.Member, kv)
	case at.Kind == registry.KindMember:
		g.Members[at.Member] = parseKey(at, kv, registry.ParseConsumer, &err)
	case at.Kind == registry.KindStorage:
		g.Storages[at.Member] = parseKey(at, kv, registry.ParseStorage, &err)
	case at.Kind == registry.KindFailing:
		g.Failing = append(g.Failing, parseKey(at, kv, registry.ParseFailing, &err))
	case at.Kind == registry.KindOwner:
		g.Owners = append(g.Owners, Key[string]{KV: kv, Partition: at.Partition, Record: string(kv.Value)})
	case at.Kind == registry.KindOffset && registry.IsEmptyOffset(kv):
		g.Empty = append(g.Empty, Key[int64]{KV: kv, Partition: at.Partition})
	case at.Kind == registry.KindOffset:
		g.Offsets = append(g.Offsets, parseKey(at, kv, registry.ParseOffset, &err))
	case at.Kind == registry.KindReset:
		g.Resets = append(g.Resets, parseKey(at, kv, registry.ParseReset, &err))
	case at.Kind == registry.KindSuperseded:
		g.Superseded = append(g.Superseded, parseKey(at, kv, registry.ParseSuperseded, &err))
	case at.Kind == registry.KindLostLog:
		g.LostLogs = append(g.LostLogs, parseKey(at, kv, ParseLostLog, &err))
	case at.Kind == registry.KindEpoch:
		if g.Epochs == nil {
			g.Epochs = map[registry.Partition]registry.KV{}
		}
		g.Epochs[at.Partition] = kv
	case at.Kind == registry.KindMigration:
		g.Migration = parseKey(at, kv, registry.ParseMigration, &err)
	case at.Kind == registry.KindLastReset:
		g.LastReset = parseKey(at, kv, registry.ParseLastReset, &err)
	case at.Kind == registry.KindProtocol:
		g.Protocol = parseKey(at, kv, registry.ParseProtocol, &err)
	case at.Kind == registry.KindPaused:
		g.Orders = parseKey(at, kv, func(kv registry.KV) (placement.Record, error) { return placement.Parse(&kv) }, &err)
	case at.Kind == registry.KindMixed:
		g.Mixed = kv
	}
	if err != nil {
		g.Problems = append(g.Problems, Problem{kv.Key, at.Kind, misnamed, err})
	}
	return err
}

func parseKey[T any](at registry.Location, kv registry.KV, parse func(registry.KV) (T, error), err *error) Key[T] {
	k := Key[T]{KV: kv, Partition: at.Partition}
	k.Record, k.Err = parse(kv)
	*err = k.Err
	return k
}

func (g *Group) nameError(key string) (err error) {
	switch {
	case strings.HasPrefix(key, g.Paths.IDs()):
		_, err = g.Paths.ParseID(key)
	case strings.HasPrefix(key, g.Paths.Storages()):
		_, err = g.Paths.ParseStorage(key)
	default:
		_, err = g.Paths.ParsePartition(key)
	}
	return err
}

// Membership returns the keys that decide who owns what: the registrations with their
// ZooKeeper sessions, the owner keys, the target and the pauses.
func (g *Group) Membership() []registry.KV {
	kvs := slices.Clone(g.IDs)
	for id := range g.Clients {
		kvs = append(kvs, g.Sessions[g.Members[id].Lease])
	}
	for _, o := range g.Owners {
		kvs = append(kvs, o.KV)
	}
	if g.Target != nil {
		kvs = append(kvs, *g.Target)
	}
	if g.Orders.Key != "" {
		kvs = append(kvs, g.Orders.KV)
	}
	return kvs
}

// Errors returns the errors of the Problems below a prefix.
func (g *Group) Errors(prefix string) (errs []error) {
	for _, p := range g.Problems {
		if strings.HasPrefix(p.Key, prefix) {
			errs = append(errs, p.Err)
		}
	}
	return errs
}

// None returns the condition that no key has the prefix.
func None(prefix string) registry.Cond {
	return registry.Cond{Key: prefix, Prefix: true, Field: registry.FieldCreateRevision}
}
