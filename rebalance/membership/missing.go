package membership

import (
	"maps"
	"slices"

	"github.com/muster-io/muster/rebalance"
)

// presence is what was last reported about the subscribed topics.
type presence struct {
	incarnations map[string]int64 // of the snapshot that was checked
	found        map[string]bool  // nil before the first check
	missing      []string
}

// reportTopics logs subscribed topics that are missing, appear or disappear. Otherwise a
// misspelt name would look like a topic without traffic.
func (m *Membership) reportTopics(s rebalance.Snapshot) {
	before := m.presence
	if before.found != nil && maps.Equal(before.incarnations, s.Incarnations) {
		return
	}
	self := slices.IndexFunc(s.Members, func(x rebalance.MemberInfo) bool { return x.ID == m.cfg.ID })
	if self < 0 || s.Members[self].Drained {
		return // a snapshot has only the topics that a registered member subscribes to
	}
	now := presence{incarnations: s.Incarnations, found: map[string]bool{}}
	for _, topic := range slices.Sorted(maps.Keys(s.Members[self].Subscription)) {
		if _, ok := s.Topology[topic]; ok {
			now.found[topic] = true
			if before.found != nil && !before.found[topic] {
				m.log.Info("topic exists now", "topic", topic)
			}
			continue
		}
		now.missing = append(now.missing, topic)
		if before.found == nil {
			m.log.Warn("topic does not exist, waiting for it", "topic", topic)
		}
	}
	for topic := range before.found {
		if !now.found[topic] {
			m.log.Warn("topic no longer exists", "topic", topic)
		}
	}
	if sub := m.cfg.Subscription; sub.Pattern != "" && len(now.found) == 0 {
		now.missing = []string{sub.Filter}
		if before.missing == nil {
			m.log.Warn("the filter selects no topic, waiting for one", "filter", sub.Filter)
		}
	}
	m.presence = now
	if f := m.cfg.Listener.Missing; f != nil && !slices.Equal(before.missing, now.missing) {
		m.callBack(func() { f(slices.Clone(now.missing)) })
	}
}
