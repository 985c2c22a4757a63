package zookeeper

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/registry"
)

const (
	historyKept = 1000
	// pruneEvery is how many claims of a connection share one trimming of the history.
	pruneEvery = 50
	// maxReaction is how long after a change a release is attributed to it. A claim may have
	// waited longer, for the previous owner.
	maxReaction = time.Minute
)

// A trigger is a change that makes members rebalance. They never say which one they react to.
type trigger struct {
	reason         string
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
		why.reason = "its client chose to"
	}
	p.ops = append(p.ops, t.historyEntry(s, g.group, action, why.reason, "", map[string][]string{g.name: {g.rest}}, p.nowMs))
}

// latestCause returns the latest change to which a member may be reacting.
func (t *tree) latestCause(s *session, group string) trigger {
	ids := t.nodes[t.ids(group)]
	if s.topicChange.revision > ids.pzxid {
		return s.topicChange
	}
	reason := wireName(ids.lastChild) + " " + history.Joined
	if last := ids.children[ids.lastChild]; last == nil {
		reason = wireName(ids.lastChild) + " " + history.Gone
	} else if last.kv.Lease == s.id {
		reason = history.Joined
	}
	return trigger{reason, ids.pzxid, ids.lastChildMs}
}

// topicReason describes a change of a topic's record in the words of Muster's own members.
func topicReason(topic string, had, has int) string {
	switch {
	case had == 0:
		return "topic " + topic + " was created"
	case has == 0:
		return "topic " + topic + " was deleted"
	case has == had:
		return "topic " + topic + " has changed"
	}
	return fmt.Sprintf("topic %s has %d partitions, had %d", topic, has, had)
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
		op := history.Departure(t.root.Group(name), wireName(member), how, now)
		if partitions := owned[group]; how == history.Left && len(partitions) > 0 {
			for _, names := range partitions {
				slices.Sort(names)
			}
			op = t.historyEntry(s, group, registry.ActionReleased, history.Leaving, how, partitions, now.UnixMilli())
		}
		ops, groups = append(ops, op), append(groups, name)
	}
	return ops, groups
}

func (t *tree) historyEntry(s *session, group, action, reason, departure string, partitions map[string][]string, nowMs int64) registry.Op {
	name, _ := registry.UnescapeName(group)
	member := wireName(t.member(group, s.id))
	value, _ := registry.Encode(registry.HistoryRecord{Version: 1, Time: strconv.FormatInt(nowMs, 10), Member: member,
		Action: action, Partitions: partitions, Reason: reason, Departure: departure, Snapshot: t.revision, ZooKeeper: true}) // cannot fail
	s.entries++
	return registry.Put(t.root.Group(name).HistoryEntry(nowMs, member, s.entries), value, 0)
}

// deleteHistory removes the history of the group at path, which clients cannot see.
func (p *plan) deleteHistory(path string) {
	prefix := path + "/history/"
	p.ops = slices.DeleteFunc(slices.Clone(p.ops), func(op registry.Op) bool { return strings.HasPrefix(op.Key, prefix) })
	p.ops = append(p.ops, registry.Op{Kind: registry.OpDelete, Key: prefix, Prefix: true})
}

// pruneHistory is called after each claim.
func (c *conn) pruneHistory(ctx context.Context, group string) {
	if c.claims++; c.claims%pruneEvery == 1 {
		c.prune(ctx, group)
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
	if err := registry.PruneHistory(ctx, c.server.opts.Store, c.server.opts.Root.Group(group), historyKept); err != nil {
		c.warn("history cannot be trimmed", "group", group, "error", err)
	}
}
