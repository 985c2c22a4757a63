package rebalance

import (
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/registry"
)

// Changes returns the differences between two snapshots of a group that can move partitions,
// the most important first. To keep the list short, each entry, such as "joined", names at most
// two members or topics and counts the others, and entries that do not fit are only counted.
//
// Snapshots do not show whether a member left or died, so the event for both is "gone".
func Changes(before, after Snapshot) []registry.HistoryCause {
	var strategy []history.Cause
	was, is := Agree(before.Members), Agree(after.Members)
	if was != is && len(before.Members) > 0 && len(after.Members) > 0 {
		strategy = history.About(history.StrategyChanged, is)
	}
	gone, joined, resubscribed := memberChanges(withoutStopping(before.Members), withoutStopping(after.Members))
	drained, undrained, resubscribed := drainChanges(before.Members, after.Members, resubscribed)
	list := slices.Concat(strategy, history.OfAll(gone, history.Gone), history.OfAll(joined, history.Joined),
		history.OfAll(drained, history.Drained), history.OfAll(undrained, history.Undrained),
		history.AboutAll(history.SubscriptionChanged, resubscribed), topicChanges(before, after))
	if len(list) == 0 && before.record() != after.record() && followsTarget(after.Members) {
		return history.About(history.TargetChanged)
	}
	return history.Limit(list)
}

// Cause returns Changes(before, after) in words, such as "a is gone; b and c joined". It is
// empty if there are no changes.
func Cause(before, after Snapshot) string { return history.Reason("", Changes(before, after)) }

// memberChanges returns the ids of the members that are gone, have joined, or have changed
// their subscription or strategies.
func memberChanges(before, after []MemberInfo) (gone, joined, resubscribed []string) {
	// A Reader's lists are sorted already, and each member of a group comes here for each join.
	order := func(a, b MemberInfo) int { return strings.Compare(a.ID, b.ID) }
	if !slices.IsSortedFunc(before, order) || !slices.IsSortedFunc(after, order) {
		before, after = byID(before), byID(after)
	}
	for len(before) > 0 || len(after) > 0 {
		switch {
		case len(after) == 0 || len(before) > 0 && before[0].ID < after[0].ID:
			gone = append(gone, before[0].ID)
			before = before[1:]
		case len(before) == 0 || after[0].ID < before[0].ID:
			joined = append(joined, after[0].ID)
			after = after[1:]
		default:
			if !sameMember(before[0], after[0]) {
				resubscribed = append(resubscribed, after[0].ID)
			}
			before, after = before[1:], after[1:]
		}
	}
	return gone, joined, resubscribed
}

// withoutStopping leaves out the members that take no partition any more, and so count as gone.
func withoutStopping(members []MemberInfo) []MemberInfo {
	isStopping := func(m MemberInfo) bool { return m.Stopping }
	if !slices.ContainsFunc(members, isStopping) {
		return members
	}
	return slices.DeleteFunc(slices.Clone(members), isStopping)
}

// drainChanges sorts the ids of members with a changed subscription by the reason for the change.
func drainChanges(before, after []MemberInfo, ids []string) (drained, undrained, others []string) {
	for _, id := range ids {
		isDrained := func(m MemberInfo) bool { return m.Drained && m.ID == id }
		switch was, is := slices.ContainsFunc(before, isDrained), slices.ContainsFunc(after, isDrained); {
		case is && !was:
			drained = append(drained, id)
		case was && !is:
			undrained = append(undrained, id)
		default:
			others = append(others, id)
		}
	}
	return drained, undrained, others
}

func topicChanges(before, after Snapshot) []history.Cause {
	if sameMap(before.Topology, after.Topology) && sameMap(before.Incarnations, after.Incarnations) {
		return nil
	}
	var deleted, created, again, resized, placed []string
	for topic, is := range after.Topology {
		was, there := before.Topology[topic]
		switch {
		case !there && (after.Incarnations[topic] > before.Revision || subscribed(before.Members, topic)):
			created = append(created, topic)
		case !there:
			// The topic already existed and has only gained its first subscriber. Changes reports
			// that as a change of the member, so add nothing here.
		case before.Incarnations[topic] != after.Incarnations[topic]:
			again = append(again, topic)
		case len(was) != len(is):
			resized = append(resized, topic)
		case !slices.Equal(was, is):
			placed = append(placed, topic)
		}
	}
	for topic := range before.Topology {
		if _, still := after.Topology[topic]; !still && stillAsked(before.Members, after.Members, topic) {
			deleted = append(deleted, topic)
		}
	}
	for _, l := range [][]string{deleted, created, again, resized, placed} {
		slices.Sort(l)
	}
	sizes := history.AboutEach(history.TopicResized, resized)
	for i, c := range sizes {
		for _, topic := range c.Names {
			sizes[i].Partitions, sizes[i].Had = len(after.Topology[topic]), len(before.Topology[topic])
		}
	}
	return slices.Concat(history.AboutAll(history.TopicDeleted, deleted), history.AboutAll(history.TopicCreated, created),
		history.AboutAll(history.TopicRecreated, again), sizes, history.AboutAll(history.TopicMoved, placed))
}

// sameMember reports whether a member has the same strategies and subscription as before.
// An unchanged filter counts as the same subscription, even if it now matches other topics.
func sameMember(a, b MemberInfo) bool {
	if !slices.Equal(a.Strategies, b.Strategies) || a.Filter != b.Filter {
		return false
	}
	return a.Filter != "" || sameMap(a.Subscription, b.Subscription) || maps.Equal(a.Subscription, b.Subscription)
}

func subscribed(members []MemberInfo, topic string) bool {
	return slices.ContainsFunc(members, func(m MemberInfo) bool { return m.Subscription[topic] > 0 })
}

// stillAsked reports whether any member in after still subscribes to a topic, by name or by a
// topic filter that selected it before. If so, a topic that is missing from the later snapshot
// was deleted, not just unsubscribed.
func stillAsked(before, after []MemberInfo, topic string) bool {
	return subscribed(after, topic) || slices.ContainsFunc(before, func(m MemberInfo) bool {
		return m.Filter != "" && m.Subscription[topic] > 0 &&
			slices.ContainsFunc(after, func(x MemberInfo) bool { return x.ID == m.ID && x.Filter == m.Filter })
	})
}

// sameMap reports whether a and b are one map. It does not compare their elements.
func sameMap[M ~map[K]V, K comparable, V any](a, b M) bool {
	return len(a) == len(b) && reflect.ValueOf(a).UnsafePointer() == reflect.ValueOf(b).UnsafePointer()
}

// differs compares two snapshots. target reports whether the stored sticky assignment has
// changed, and rest whether the members, their registrations or the topics have.
func (s *Snapshot) differs(t *Snapshot) (target, rest bool) {
	same := s.Registered == t.Registered && sameMembers(s.Members, t.Members) &&
		(sameMap(s.Topology, t.Topology) || maps.EqualFunc(s.Topology, t.Topology, slices.Equal[[]registry.Partition])) &&
		(sameMap(s.Incarnations, t.Incarnations) || maps.Equal(s.Incarnations, t.Incarnations))
	return s.record() != t.record(), !same
}

func sameMembers(a, b []MemberInfo) bool {
	if len(a) == len(b) && len(a) > 0 && &a[0] == &b[0] {
		return true
	}
	return slices.EqualFunc(a, b, func(x, y MemberInfo) bool {
		return x.ID == y.ID && slices.Equal(x.Strategies, y.Strategies) &&
			(sameMap(x.Subscription, y.Subscription) || maps.Equal(x.Subscription, y.Subscription))
	})
}
