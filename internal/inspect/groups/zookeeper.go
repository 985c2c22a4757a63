package groups

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// ZooKeeper members do not register how they divide partitions. The JVM consumer uses
// range-numeric or roundrobin, which its owner keys reveal. Other clients have rules of their
// own, so any registered owner is right. So it is if the JVM's owners fit no known rule. Such a group is
// stable when every subscribed partition has a registered owner. If a member states no subscription, the
// topics in which it owns a partition count.
//
// One change may count as several rebalances, because the group can look stable before the last member has reacted.

// strategyOfClient is the strategy of a group whose rule Muster does not know.
const strategyOfClient = "client-defined"

var errClientPlan = errors.New("its members assign the partitions by their client's own rule: Muster cannot predict what would move")

// maxSessionReads is how many sessions readKeys reads one by one. For more it lists them all.
const maxSessionReads = 32

// readKeys lists a group's keys and the sessions of its ZooKeeper members. If it has no keys,
// it returns the group's directories, which show that it exists.
func readKeys(ctx context.Context, st registry.Store, root registry.Root, group string) ([]registry.KV, int64, error) {
	if err := root.Check(ctx, st, nil); err != nil {
		return nil, 0, err
	}
	paths := root.Group(group)
	kvs, revision, err := registry.List(ctx, st, paths.Prefix(), 0)
	if err != nil {
		return nil, 0, err
	}
	var more []registry.RangeRequest
	if dir := keys.ZooKeeperNode(root, paths.Prefix()); len(kvs) == 0 {
		more = []registry.RangeRequest{{Key: strings.TrimSuffix(dir, "/")}, {Key: dir, Prefix: true, Limit: 1}}
	}
	leases := map[registry.LeaseID]bool{}
	for _, kv := range kvs {
		if kv.Lease == 0 || !strings.HasPrefix(kv.Key, paths.IDs()) {
			continue
		}
		if rec, _ := registry.ParseConsumer(kv); len(rec.Strategy) == 0 { // Muster's members state one
			leases[kv.Lease] = true
		}
	}
	for lease := range leases {
		more = append(more, registry.RangeRequest{Key: keys.ZooKeeperSession(root, lease)})
	}
	if len(leases) > maxSessionReads {
		more = []registry.RangeRequest{{Key: keys.ZooKeeperSessionPrefix(root), Prefix: true}}
	}
	for _, r := range more {
		r.Revision = revision
		res, err := st.Range(ctx, r)
		if err != nil && !errors.Is(err, registry.ErrPermission) { // a role may be limited to the group
			return nil, 0, err
		}
		kvs = append(kvs, res.KVs...)
	}
	return kvs, revision, nil
}

// addDirectories adds the groups for which ZooKeeper clients have made directories.
func (l listing) addDirectories(ctx context.Context, st registry.Store, root registry.Root, revision int64) error {
	prefix := keys.ZooKeeperNode(root, root.Groups())
	kvs, _, err := registry.List(ctx, st, prefix, revision)
	if err != nil && !errors.Is(err, registry.ErrPermission) {
		return err
	}
	for _, kv := range kvs {
		element, _, _ := strings.Cut(strings.TrimPrefix(kv.Key, prefix), "/")
		if name, err := registry.UnescapeName(element); err == nil && name != "" {
			l.group(name)
		}
	}
	return nil
}

// registrations returns g.IDs with the values of ZooKeeper members in Muster's form.
func registrations(g *keys.Group) []registry.KV {
	if len(g.Clients) == 0 {
		return g.IDs
	}
	var list []registry.KV
	for _, kv := range g.IDs {
		if id, _ := g.Paths.ParseID(kv.Key); g.Clients[id] == "" {
			list = append(list, kv)
		} else if !g.Registering(id) {
			list = append(list, keys.WithRecord(kv, g.Members[id].Record))
		}
	}
	return list
}

// inferStrategy corrects the strategy and assignment of a group with ZooKeeper members.
func (pr *Painter) inferStrategy(p *Picture, g *keys.Group, topics []registry.KV) {
	allJVM := p.Due != nil
	for id := range p.Members {
		switch p.clients[id] {
		case "":
			allJVM = false
		case keys.ClientJVM:
		default:
			p.inferred, p.Due, p.Refusal = strategyOfClient, nil, nil
			pr.addOwnedTopics(p, topics)
			return
		}
	}
	if !allJVM {
		return
	}
	// The JVM claims everything anew after a join, so older keys say nothing.
	var joined int64
	for _, kv := range g.IDs {
		joined = max(joined, kv.CreateRevision)
	}
	earlier := p.divide(pr.rule)
	best, total := p.matches(earlier, joined)
	rule, due := pr.rule, earlier
	for _, other := range []jvmRule{{}, {naming: namingBefore1}, {naming: namingSince1}} {
		if best == total {
			break
		}
		a := p.divide(other)
		if n, _ := p.matches(a, joined); n > best {
			best, rule, due = n, other, a
		}
	}
	switch {
	case best == total:
	case p.claimedSince(joined) == total:
		rule = jvmRule{unknown: true}
	case pr.painted: // half a rebalance may fit the wrong rule, so only a whole one changes an earlier answer
		rule, due = pr.rule, earlier
	}
	pr.rule, p.rule = rule, rule
	switch {
	case rule.unknown || due == nil:
		p.inferred, p.Due = strategyOfClient, nil
	case rule.naming != "":
		p.inferred, p.Due = rebalance.StrategyRoundRobin, due
	}
}

// A jvmRule is how JVM consumers divide a group. The zero value is range-numeric.
type jvmRule struct {
	naming  jvmNaming // of roundrobin
	unknown bool      // such as that of a patched consumer
}

// divide returns the assignment by a rule, or nil. Due must still be that of range-numeric.
func (p *Picture) divide(rule jvmRule) *rebalance.Assignment {
	switch {
	case rule.unknown:
		return nil
	case rule.naming == "":
		return p.Due
	}
	return jvmRoundRobin(p.Due, p.Snapshot.Members, rule.naming)
}

// claimedSince counts the subscribed partitions that members have claimed after a revision.
func (p *Picture) claimedSince(revision int64) (n int) {
	for partition := range p.Due.All() {
		if o := p.Owners[partition]; o.Token > revision && o.Member != "" {
			n++
		}
	}
	return n
}

// matches counts the partitions that were claimed after a revision as a says, and all that are subscribed.
func (p *Picture) matches(a *rebalance.Assignment, after int64) (n, total int) {
	for partition := range p.Due.All() {
		total++
		if o := p.Owners[partition]; a != nil && o.Token > after {
			if thread, _ := a.Owner(partition); o.Value == thread {
				n++
			}
		}
	}
	return n, total
}

// withStrategy returns s with members that all state the strategy.
func withStrategy(s rebalance.Snapshot, strategy string) rebalance.Snapshot {
	s.Members = slices.Clone(s.Members)
	for i := range s.Members {
		s.Members[i].Strategies = []string{strategy}
	}
	return s
}

// addOwnedTopics counts a topic as subscribed if a member that states no subscription owns a
// part of it.
func (pr *Painter) addOwnedTopics(p *Picture, topics []registry.KV) {
	owned := map[string]bool{}
	for partition, o := range p.Owners {
		if o.Member != "" && len(p.Members[o.Member].Subscription) == 0 {
			owned[pr.root.Topic(partition.Topic)] = true
		}
	}
	p.Snapshot.Topology = maps.Clone(p.Snapshot.Topology)
	for _, kv := range topics {
		if !owned[kv.Key] {
			continue
		}
		if name, rec, ok, _ := pr.root.ParseTopic(kv); ok && rec.Gone == "" {
			p.Snapshot.Topology[name] = rec.List(name)
		}
	}
}

// incompatible returns a sentence if the group's clients cannot share it.
func incompatible(g *keys.Group) []string {
	if text := g.Incompatible(); text != "" {
		return []string{"Consumers " + text + "; give each kind of client its own group"}
	}
	return nil
}

// mergeSingles joins the entries of a ZooKeeper member, which claims and releases one
// partition at a time. It keeps the order of each member's and each partition's entries.
func mergeSingles(entries []Entry) []Entry {
	if !slices.ContainsFunc(entries, func(e Entry) bool { return e.single }) {
		return entries
	}
	merged := []Entry{}
	ofMember, ofPartition := map[string]int{}, map[PartitionName]int{} // their last places in merged
	for _, e := range entries {
		i, seen := ofMember[e.Member]
		overtakes := func(p PartitionName) bool { j, ok := ofPartition[p]; return ok && j >= i }
		if seen && e.continues(merged[i]) && !slices.ContainsFunc(e.Partitions, overtakes) {
			merged[i].Partitions = append(merged[i].Partitions, e.Partitions...)
		} else {
			i, merged = len(merged), append(merged, e)
		}
		ofMember[e.Member] = i
		for _, p := range e.Partitions {
			ofPartition[p] = i
		}
	}
	for _, e := range merged {
		slices.SortFunc(e.Partitions, func(a, b PartitionName) int { return registry.ComparePartitions(a.partition(), b.partition()) })
	}
	return merged
}

func (e Entry) continues(last Entry) bool {
	return e.single && e.Action == last.Action && e.Reason != nil && last.Reason != nil && *e.Reason == *last.Reason
}
