package group

import "github.com/muster-io/muster/internal/kafka/consumerproto"

// Coverage counts the partitions that are assigned to a group's consumers, and the other
// partitions of their topics. During a rebalance it uses the previous assignment of the
// remaining members. size returns a topic's number of partitions.
func (m *Machine) Coverage(name string, size func(topic string) int) (assigned, unassigned int) {
	g := m.groups[name]
	if m.IsShare(name) {
		return g.share.coverage()
	}
	if g == nil || g.protocolType != ConsumerType {
		return 0, 0
	}
	if g.consumer != nil {
		return g.consumer.coverage()
	}
	counts := map[string]int{}
	for _, mb := range g.members {
		consumerproto.CountAssigned(counts, mb.assignment)
	}
	for _, n := range counts {
		assigned += n
	}
	for topic := range m.Subscriptions(name) {
		unassigned += max(size(topic)-counts[topic], 0)
	}
	return assigned, unassigned
}
