package group

import "github.com/twmb/franz-go/pkg/kbin"

// Coverage counts the partitions that are assigned to a group's consumers, and the other
// partitions of their topics. During a rebalance it uses the previous assignment of the
// remaining members. size returns a topic's number of partitions.
func (m *Machine) Coverage(name string, size func(topic string) int) (assigned, unassigned int) {
	g := m.groups[name]
	if g == nil || g.protocolType != ConsumerType {
		return 0, 0
	}
	if g.consumer != nil {
		return g.consumer.coverage()
	}
	counts := map[string]int{}
	for _, mb := range g.members {
		// Every version of an assignment begins with the version and the partitions by topic.
		r := kbin.Reader{Src: mb.assignment}
		r.Int16()
		for topics := r.ArrayLen(); topics > 0 && r.Ok(); topics-- {
			topic, n := r.UnsafeString(), int(r.ArrayLen())
			if r.Span(4 * n); r.Ok() {
				counts[topic] += n
				assigned += n
			}
		}
	}
	for topic := range m.Subscriptions(name) {
		unassigned += max(size(topic)-counts[topic], 0)
	}
	return assigned, unassigned
}
