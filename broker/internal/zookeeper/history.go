package zookeeper

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/zkport/zkpath"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

const (
	// pruneEvery is how many claims share one trimming of the history, on average.
	pruneEvery = 50
	// maxReaction is how long after a change a release is attributed to it. A claim may have
	// waited longer, for the previous owner.
	maxReaction = time.Minute
	// maxCheckedRegistration bounds the bytes that mayRead parses.
	maxCheckedRegistration = 1 << 10
)

// A trigger is a change that makes members rebalance. They never say which one they react to.
type trigger struct {
	causes         []history.Cause
	revision, atMs int64
}

// recordOwnership adds the history entry for a node, if it is an owner key of a member.
func (p *plan) recordOwnership(s *session, z znode, action string) {
	t := p.tree
	g := t.inGroup(z.path)
	if p.lean || g.dir != "owners" || !g.isPartition() || z.lease != s.id || t.member(g.group, s.id) == "" {
		return
	}
	why := t.latestCause(s, g.group)
	if action == registry.ActionReleased && p.nowMs-why.atMs > maxReaction.Milliseconds() {
		why.causes = history.About(history.ClientChose)
	}
	p.ops = append(p.ops, t.historyEntry(s, g.group, action, why.causes, "", map[string][]string{g.name: {g.rest}}, p.nowMs))
}

// latestCause returns the latest change to which a member may be reacting.
func (t *tree) latestCause(s *session, group string) trigger {
	ids := t.nodes[t.ids(group)]
	// A member with a filter watches all topics.
	if c := s.topicChange; c.revision > ids.pzxid && mayRead(ids.children[t.member(group, s.id)].kv, c.causes[0].Names[0]) {
		s.topicCause = c
	}
	s.topicChange = trigger{}
	if s.topicCause.revision > ids.pzxid {
		return s.topicCause
	}
	member, event := ids.lastChild, history.Joined
	if last := ids.children[member]; last == nil {
		event = history.Gone
	} else if last.kv.Lease == s.id {
		member = t.member(group, s.id) // a session may have several registrations
	}
	return trigger{history.Of(zkpath.WireName(member), event), ids.pzxid, ids.lastChildMs}
}

// mayRead reports whether a member subscribes to a topic. It runs under the replica's lock, so it
// says yes where the answer could take long.
func mayRead(registration registry.KV, topic string) bool {
	if len(registration.Value) > maxCheckedRegistration {
		return true
	}
	rec, _ := keys.ParseZooKeeperMember(registration)
	if rec.Pattern == registry.PatternStatic {
		return len(rec.Subscription) == 0 || rec.Subscription[topic] > 0
	}
	if topic == registry.ShareStateTopic && rec.ExcludesInternal() {
		return false
	}
	for text := range rec.Subscription {
		filter, err := rebalance.ParseFilter(rec.Pattern, text, rec.ExcludesInternal())
		if err != nil || filter.Backtracks() {
			return true
		}
		if allowed, _ := filter.Allows(topic); allowed {
			return true
		}
	}
	return false
}

// topicCauses returns the cause for a change of a topic's record.
func topicCauses(topic string, had, has int) []history.Cause {
	switch {
	case had == 0:
		return history.About(history.TopicCreated, topic)
	case has == 0:
		return history.About(history.TopicDeleted, topic)
	case has == had:
		return history.About(history.TopicChanged, topic)
	}
	return []history.Cause{{Event: history.TopicResized, Names: []string{topic}, Partitions: has, Had: had}}
}

// departures returns the history entries for a session that ends as how says, and their
// groups. Closing a session releases its partitions; an expiry does not.
func (t *tree) departures(s *session, how string, now time.Time) (ops []registry.Op, groups []string) {
	owned, members := map[string]map[string][]string{}, map[string]bool{}
	for path := range t.ephemerals[s.id] {
		if g := t.inGroup(path); g.dir == "ids" {
			members[g.group] = true
		} else if g.dir == "owners" && g.isPartition() {
			setNested(owned, g.group, g.name, append(owned[g.group][g.name], g.rest))
		}
	}
	for group := range members {
		member := t.member(group, s.id)
		if member == "" || len(ops) == registry.MaxNested {
			continue
		}
		name, _ := registry.UnescapeName(group)
		op := history.Departure(t.root.Group(name), zkpath.WireName(member), how, now)
		if partitions := owned[group]; how == history.Left && len(partitions) > 0 {
			for _, names := range partitions {
				slices.Sort(names)
			}
			op = t.historyEntry(s, group, registry.ActionReleased, history.Of(zkpath.WireName(member), how), how, partitions, now.UnixMilli())
		}
		ops, groups = append(ops, op), append(groups, name)
	}
	return ops, groups
}

func (t *tree) historyEntry(s *session, group, action string, causes []history.Cause, departure string, partitions map[string][]string, nowMs int64) registry.Op {
	name, _ := registry.UnescapeName(group)
	member := zkpath.WireName(t.member(group, s.id))
	s.entries++
	return history.Put(t.root.Group(name), registry.HistoryRecord{Member: member, Action: action, Partitions: partitions,
		Reason: history.ZooKeeperReason(member, causes), Causes: causes, Departure: departure, Snapshot: t.revision, ZooKeeper: true}, nowMs, s.entries)
}

// deleteHistory removes the history of the group at path, which clients cannot see.
func (p *plan) deleteHistory(path string) {
	prefix := path + "/history/"
	p.ops = slices.DeleteFunc(slices.Clone(p.ops), func(op registry.Op) bool { return strings.HasPrefix(op.Key, prefix) })
	p.ops = append(p.ops, registry.Op{Kind: registry.OpDelete, Key: prefix, Prefix: true})
}

// pruneHistory is called after each claim. It draws lots, because a session may make only one claim, and
// a list at each first claim would slow the start of many groups.
func (c *conn) pruneHistory(group string) {
	if rand.N(pruneEvery) == 0 {
		_ = c.call(func(ctx context.Context) error { c.prune(ctx, group); return nil })
	}
}

// pruneSometimes is called after a departure, which may be a session's only entry.
func (c *conn) pruneSometimes(ctx context.Context, groups []string) {
	for _, group := range groups {
		if rand.N(pruneEvery) == 0 {
			c.prune(ctx, group)
		}
	}
}

func (c *conn) prune(ctx context.Context, group string) {
	if err := history.Prune(ctx, c.server.opts.Store, c.server.opts.Root.Group(group), 0); err != nil {
		c.warn("history cannot be trimmed", "group", group, "error", err)
	}
}
