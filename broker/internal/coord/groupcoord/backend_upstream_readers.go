package groupcoord

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// A member must get its offsets only under the hold, and nobody else's read may take or widen one.
// Most fetches do not name their sender. But a member joins or registers before it reads, so the
// group's members tell which partitions one of them may be about to start.

// startedByMembers returns the partitions of a fetch that may be for an owner or a Kafka member.
// It runs on the goroutine of the shard. If decided is false, startedByRegistered has the answer.
func (b upstreamBackend) startedByMembers(t *shard, req *api.OffsetFetchRequest, list []holds.Offset) (started []holds.Offset, decided bool) {
	switch g, _ := t.groups.Summary(req.Group); {
	case req.Peek || len(list) == 0:
		return nil, true
	case req.Fenced:
		return list, true
	case !t.active(req.Group):
		return nil, req.Foreign && !req.OldConsumer
	case b.holds.Covers(req.Group, list): // this spares a large group the parsing of its subscriptions
		return list, true
	case g.Mixed:
		return nil, false
	}
	topics := t.groups.Subscriptions(req.Group)
	return ofTopics(list, func(topic string) bool { return topics == nil || topics[topic] }), true
}

// startedByRegistered returns the partitions of a fetch that may be for a member in the registry.
func (b upstreamBackend) startedByRegistered(ctx context.Context, req *api.OffsetFetchRequest, list []holds.Offset) ([]holds.Offset, error) {
	root, paths := b.opts.Root, b.opts.Root.Group(req.Group)
	all, err := b.opts.Roster.Keys(ctx, true)
	switch {
	case err == nil && len(all.WithPrefix(paths.IDs())) == 0:
		return nil, nil
	case b.holds.Covers(req.Group, list):
		return list, nil
	case err != nil:
		return nil, fmt.Errorf("look for the members of the group: %w", err)
	}
	if !b.mayHold(req.Group) {
		if side, err := cutover.ReadGroup(ctx, b.opts.Store, root, req.Group); err != nil || !side.Facts(req.Group).Allows(authority.Hold) {
			return nil, err
		}
	}
	p, g := follower.Paint(root, req.Group, all)
	started := ofTopics(list, func(topic string) bool { return maySubscribe(g, p, topic) })
	if !req.Foreign || hasStandIns(p) {
		return started, nil
	}
	if req.OldConsumer && len(started) == len(list) && zooKeeperMemberMayStart(g, p, req.ClientID) {
		return list, nil
	}
	return nil, nil
}

func ofTopics(list []holds.Offset, wanted func(topic string) bool) []holds.Offset {
	return slices.DeleteFunc(slices.Clone(list), func(o holds.Offset) bool { return !wanted(o.Topic) })
}

// maySubscribe is also true if the topics of some member are unknown.
func maySubscribe(g *keys.Group, p *groups.Picture, topic string) bool {
	if p.TooCostly != nil || len(p.Snapshot.Members) < len(g.Members) {
		return true
	}
	return slices.ContainsFunc(p.Snapshot.Members, func(member rebalance.MemberInfo) bool {
		_, subscribes := member.Subscription[topic]
		return subscribes || len(g.Members[member.ID].Record.Subscription) == 0
	})
}

func hasStandIns(p *groups.Picture) bool {
	for _, member := range p.Members {
		if member.StandIn != nil {
			return true
		}
	}
	return false
}

// zooKeeperMemberMayStart reports whether a ZooKeeper member may be asking for offsets in Kafka now.
// The JVM consumer does so during a rebalance, after it has released all its partitions. pykafka
// claims first, but has a fixed client id. The other known clients keep their offsets in ZooKeeper.
func zooKeeperMemberMayStart(g *keys.Group, p *groups.Picture, clientID string) bool {
	owns, oldestClaim := map[string]bool{}, p.Revision
	for _, o := range p.Owners {
		owns[o.Member] = true
		oldestClaim = min(oldestClaim, o.Token)
	}
	stable := p.State(p.Places()) == groups.StateStable
	for id, client := range g.Clients {
		switch client {
		case keys.ClientPykafka:
			if clientID == "pykafka" {
				return true
			}
		case keys.ClientUnknown:
			return true
		case keys.ClientJVM:
			rebalancing := !stable || g.Members[id].ModRevision >= oldestClaim
			if rebalancing && !owns[id] {
				return true
			}
		}
	}
	return false
}

// coverInterval is the time between two searches for the topics of a group with a pause or a drain.
const coverInterval = 10 * time.Second

// coverUnreadTopics adds all subscribed topics to the hold of each group that has a pause or a drain.
// Nobody may fetch the offsets of such a topic, and Kafka lets them expire unless the holder subscribes
// to it. before has the time of each group's last search, and the result replaces it.
func (b upstreamBackend) coverUnreadTopics(s holds.Survey, before map[string]time.Time) map[string]time.Time {
	searched := map[string]time.Time{}
	for name, members := range s.Groups {
		paths := b.opts.Root.Group(name)
		if !members.InKafka || len(b.opts.Roster.Peek(paths.Paused())) == 0 {
			continue
		}
		if s.Began.Sub(before[name]) < coverInterval {
			searched[name] = before[name]
			continue
		}
		searched[name] = s.Began
		subscription, _ := keys.SubscriptionOf(b.opts.Roster.Peek(paths.IDs()))
		subscribes := subscription.Matcher()
		var list []holds.Offset
		for topic := range b.opts.Cluster.Snapshot().Topics.All() {
			if subscribes(topic.Name) && !registry.InternalTopic(topic.Name) {
				list = append(list, holds.Offset{TopicPartition: registry.TopicPartition{Topic: topic.Name}})
			}
		}
		if _, taken := b.holds.State(name); len(list) > 0 && !taken && !b.holds.Covers(name, list) {
			b.holds.Submit(&holds.Request{Kind: holds.Acquire, Group: name, Shard: members.Shard, Sender: holds.Member, Offsets: list})
		}
	}
	return searched
}

// SubscribedTopics returns the topics that the members of a group may be reading, in the registry and
// at this coordinator.
func (m *Manager) SubscribedTopics(ctx context.Context, name string) (topics []string, _ error) {
	var joined map[string]bool
	var g group.Summary
	err := m.readGroups(ctx, []string{name}, func(t *shard, _ int) {
		g, _ = t.groups.Summary(name)
		joined = t.groups.Subscriptions(name)
	})[0]
	if err != nil {
		return nil, err
	}
	if joined == nil && g.Members > 0 && !g.Mixed { // the members of a mixed group have registrations
		return nil, errors.New("the topics of its members here are unknown")
	}
	all, err := m.opts.Roster.Keys(ctx, true)
	if err != nil {
		return nil, fmt.Errorf("look for the members of the group: %w", err)
	}
	paths, owned := m.opts.Root.Group(name), map[string]bool{}
	for _, kv := range all.WithPrefix(paths.Owners()) { // some clients register without their topics
		owned[m.opts.Root.Locate(kv.Key).Partition.Topic] = true
	}
	subscription, _ := keys.SubscriptionOf(all.WithPrefix(paths.IDs()))
	subscribes := subscription.Matcher()
	for topic := range m.opts.Cluster.Snapshot().Topics.All() {
		if joined[topic.Name] || owned[topic.Name] || subscribes(topic.Name) {
			topics = append(topics, topic.Name)
		}
	}
	return topics, nil
}
