package proxymember

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strconv"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// This file builds the changes of the registry. Each is small, and applies whole or not at all.

// maxMoved is how many partitions one change claims or releases. Each has up to two conditions.
const maxMoved = registry.MaxNested/2 - 1

func unchanged(kv registry.KV, key string) registry.Cond {
	return registry.ModifiedAt(key, kv.ModRevision)
}

func (s *state) samePhase() registry.Cond { return unchanged(s.migration, s.paths.Migration()) }

func change(cond registry.Cond, ops ...registry.Op) registry.Txn {
	return registry.Txn{If: []registry.Cond{cond}, Then: ops}
}

// register returns the changes that give each member its registration.
func (s *state) register() (changes []registry.Txn) {
	for _, id := range slices.Sorted(maps.Keys(s.lineup.Members)) {
		member, kv, key := s.lineup.Members[id], s.ids[id], s.paths.ID(id)
		stored, _ := registry.ParseConsumer(kv)
		rec := registry.ConsumerRecord{Version: 1, Subscription: map[string]int32{}, Pattern: registry.PatternStatic, Host: member.Host,
			Timestamp: cmp.Or(stored.Timestamp, strconv.FormatInt(s.now.UnixMilli(), 10)), StandIn: &member.Client}
		for _, name := range member.Topics {
			if registry.ValidateTopicName(name) == nil {
				rec.Subscription[name] = 1
			}
		}
		switch value := keys.WithRecord(kv, rec).Value; {
		case kv.Lease != 0 && !s.isOwn(kv): // a member in the registry has that id
		case kv.Key != "" && !maps.Equal(stored.Subscription, rec.Subscription):
			// The consumer of Kafka 0.8 watches only the list of members. The next round registers again.
			changes = append(changes, change(unchanged(kv, key), registry.Delete(key)))
		case !s.isOwn(kv) || !bytes.Equal(value, kv.Value):
			changes = append(changes, change(unchanged(kv, key), registry.Put(key, value, s.lease)))
		}
	}
	return changes
}

// strays returns the stand-ins that have no member.
func (s *state) strays() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.ids)), func(id string) bool {
		_, isMember := s.lineup.Members[id]
		return isMember || !s.isOwn(s.ids[id])
	})
}

func (s *state) unregister() (changes []registry.Txn) {
	for _, id := range s.strays() {
		key := s.paths.ID(id)
		changes = append(changes, change(unchanged(s.ids[id], key), append(s.departure(id), registry.Delete(key))...))
	}
	return changes
}

func (s *state) release() []registry.Txn {
	moves := map[string][]registry.Partition{}
	for _, p := range s.owned() {
		if id := s.owners[p].standIn; s.outlived(p) || s.givenBack(p) && s.flushed[p] {
			moves[id] = append(moves[id], p)
		}
	}
	return s.move(moves, maxMoved, registry.ActionReleased, func(t *registry.Txn, _ string, p registry.Partition) {
		t.Then = append(t.Then, registry.Delete(s.paths.Owner(p)))
	})
}

// claim returns the changes that create the owner keys of what members hold or are due. A key that
// names another stand-in than the holder's, as after a member has become static, is corrected.
func (s *state) claim() []registry.Txn {
	wanted, moves := maps.Clone(s.due), map[string][]registry.Partition{}
	maps.Copy(wanted, s.held)
	for _, p := range sorted(wanted) {
		o, owned := s.owners[p]
		_, isMember := s.lineup.Members[wanted[p]]
		if misnamed := o.standIn != "" && s.held[p] != "" && o.standIn != s.held[p] && !s.outlived(p); isMember && !owned || misnamed {
			moves[wanted[p]] = append(moves[wanted[p]], p)
		}
	}
	changes := s.move(moves, min(maxMoved, s.maxPuts), registry.ActionClaimed, func(t *registry.Txn, id string, p registry.Partition) {
		t.If = append(t.If, registry.CreatedAt(s.root.Topic(p.Topic), s.topic(p.Topic).created))
		t.Then = append(t.Then, registry.Put(s.paths.Owner(p), []byte(rebalance.ThreadID(id, 0)), s.lease))
	})
	for i := range changes {
		changes[i].If = append(changes[i].If, registry.UnmodifiedSince(s.paths.IDs(), s.revision))
	}
	return changes
}

// move returns changes of up to size owner keys, each with its entry in the history.
func (s *state) move(moves map[string][]registry.Partition, size int, action string, add func(*registry.Txn, string, registry.Partition)) (changes []registry.Txn) {
	for _, id := range slices.Sorted(maps.Keys(moves)) {
		for part := range slices.Chunk(moves[id], size) {
			t := registry.Txn{Then: s.entry(id, action, part)}
			for _, p := range part {
				t.If = append(t.If, registry.CreatedAt(s.paths.Owner(p), s.owners[p].token))
				add(&t, id, p)
			}
			changes = append(changes, t)
		}
	}
	return changes
}

// open lets members register, once the stand-ins own all that their members hold.
func (s *state) open() []registry.Txn {
	return []registry.Txn{change(s.samePhase(), registry.Delete(s.paths.Protocol()))}
}

// dismantle returns the change that removes the stand-ins. With takeOver, the protocol key takes their place.
func (s *state) dismantle(takeOver bool) []registry.Txn {
	t := change(unchanged(s.protocol, s.paths.Protocol()))
	if takeOver {
		t.Then = append(t.Then, registry.Put(s.paths.Protocol(), keys.ProtocolValue(), 0))
	}
	if s.foreignIDs+s.foreignOwners == 0 { // otherwise any that are left go with their lease
		for _, prefix := range []string{s.paths.IDs(), s.paths.Owners()} {
			t.If = append(t.If, registry.UnmodifiedSince(prefix, s.revision))
			t.Then = append(t.Then, registry.Op{Kind: registry.OpDelete, Key: prefix, Prefix: true})
		}
	}
	return []registry.Txn{t}
}

func (s *state) dropRequests() (changes []registry.Txn) {
	for _, kv := range s.answered {
		changes = append(changes, change(unchanged(kv, kv.Key), registry.Delete(kv.Key)))
	}
	return changes
}

func (s *state) refuseRequests(why error) (changes []registry.Txn) {
	for _, kv := range s.waiting {
		changes = append(changes, change(unchanged(kv, kv.Key), registry.Put(kv.Key, []byte(why.Error()), kv.Lease)))
	}
	return changes
}

// maxTxnBytes bounds the keys and values of a transaction; etcd accepts 1.5 MiB.
const maxTxnBytes = 512 << 10

// pack joins as many of the first changes as fit into a transaction with up to maxPuts puts of keys with a lease.
func pack(changes []registry.Txn, maxPuts int) (t registry.Txn, rest []registry.Txn) {
	size, puts := 0, 0
	for i, c := range changes {
		for _, op := range c.Then {
			size += 2*len(op.Key) + len(op.Value)
			if op.Lease != 0 {
				puts++
			}
		}
		if i > 0 && (size > maxTxnBytes || puts > maxPuts || max(len(t.If)+len(c.If), len(t.Then)+len(c.Then)) > registry.MaxNested) {
			return t, changes[i:]
		}
		t.If, t.Then = append(t.If, c.If...), append(t.Then, c.Then...)
	}
	return t, nil
}
