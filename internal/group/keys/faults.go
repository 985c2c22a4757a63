package keys

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// This file has the checks that need only one group's keys, so that the doctor and a daemon's
// observer judge alike. A change under way can fail some of them for a moment. The doctor therefore
// looks twice, and the observer waits.

// A Fault is a key that is wrong.
type Fault struct {
	registry.KV
	Member string // whom the key belongs to, if it is a member's
	Text   string // what is wrong, for a reader who sees the key
}

// MembersInOtherStore returns the storage keys of the members that leave out a store from which
// others may read, sorted.
func (g *Group) MembersInOtherStore() (list []Fault) {
	ids := slices.Sorted(maps.Keys(g.Storages))
	inRegistry := slices.IndexFunc(ids, func(id string) bool {
		return g.Storages[id].Err == nil && g.Storages[id].Record.Offsets == registry.StorageRegistry
	})
	// The phase that a Kafka group leaves behind binds nobody: the next join carries the offsets.
	bound := g.Migration.Valid() != nil && !g.Migration.Record.Automatic
	for _, id := range ids {
		switch s, phase := g.Storages[id], g.Migration.Record.Phase; {
		case s.Err != nil, s.Record.Offsets == registry.StorageDual: // both stores at once always fit
		case bound && s.Record.Offsets != phase:
			list = append(list, Fault{s.KV, id, fmt.Sprintf("it commits to the %s; the group is in phase %s", s.Record.Offsets, phase)})
		case !bound && s.Record.Offsets != registry.StorageRegistry && inRegistry >= 0:
			list = append(list, Fault{s.KV, id, fmt.Sprintf("it commits to the topic alone, and %s to the registry alone", ids[inRegistry])})
		}
	}
	return list
}

// Intruders returns the registrations in a group of Kafka clients, sorted. No change under way looks
// like that, because the protocol key is created only while nobody is registered. Stand-ins are the
// exception: they must exist before the key goes.
func (g *Group) Intruders() (list []Fault) {
	if g.Protocol.Key == "" {
		return nil
	}
	for _, id := range slices.Sorted(maps.Keys(g.Members)) {
		if m := g.Members[id]; m.Record.StandIn == nil || g.Mixed.Key == "" {
			list = append(list, Fault{m.KV, id, IntruderText(id, m.Record)})
		}
	}
	return list
}

// IntruderText describes a registration in a group of Kafka clients.
func IntruderText(id string, rec registry.ConsumerRecord) string {
	if rec.Host != "" {
		id += " on host " + rec.Host
	}
	return "consumer " + id + " is registered in a group that uses Kafka's group protocol"
}

// MembersWithoutLease returns the registrations that would outlive their processes, sorted.
func (g *Group) MembersWithoutLease() (list []Fault) {
	for id, m := range g.Members {
		if m.Lease == 0 {
			list = append(list, Fault{m.KV, id, "the registration of " + id + " has no lease"})
		}
	}
	slices.SortFunc(list, func(a, b Fault) int { return strings.Compare(a.Member, b.Member) })
	return list
}

// InBothStores reports whether the group's migration has it commit to both stores.
func (g *Group) InBothStores() bool {
	return g.Migration.Valid() != nil && g.Migration.Record.Phase == registry.StorageDual
}

// MixedOutsideDual describes a mixed group whose kinds of members do not see each other's commits,
// or returns "".
func (g *Group) MixedOutsideDual() string {
	if g.Mixed.Key == "" || g.InBothStores() {
		return ""
	}
	return "the group has proxy members in phase " + cmp.Or(g.Migration.Record.Phase, registry.StorageRegistry)
}

// OwnerFault is what is wrong between an owner key and the registrations.
type OwnerFault int

// The faults of an owner key. It has the first that applies.
const (
	OwnerFits OwnerFault = iota
	OwnerWithoutLease
	OwnerWithoutMember
	OwnerUnderOtherLease
)

// JudgeOwner compares an owner key with the registration that it names. member has no Key if there is none.
func (g *Group) JudgeOwner(o Key[string]) (_ OwnerFault, member registry.KV, text string) {
	id, _, registered := rebalance.ParseThread(o.Record, func(id string) bool { return g.Members[id].Lease != 0 })
	if registered {
		member = g.Members[id].KV
	}
	switch {
	case o.Lease == 0:
		return OwnerWithoutLease, member, fmt.Sprintf("owned by %q without a lease", o.Record)
	case !registered:
		return OwnerWithoutMember, member, fmt.Sprintf("owned by %q, who is not registered", o.Record)
	case member.Lease != o.Lease:
		return OwnerUnderOtherLease, member, fmt.Sprintf("owned by %q under lease %s; that member is registered under lease %s",
			o.Record, registry.LeaseText(o.Lease), registry.LeaseText(member.Lease))
	}
	return OwnerFits, member, ""
}

// BelowZero describes an offset key whose value is a negative number, or returns "".
func BelowZero(kv registry.KV) string {
	if n, err := strconv.ParseInt(strings.TrimSpace(string(kv.Value)), 10, 64); err == nil && n < 0 {
		return fmt.Sprintf("the offset is %d", n)
	}
	return ""
}
