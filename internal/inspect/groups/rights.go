package groups

import (
	"maps"
	"slices"

	"github.com/muster-io/muster/rebalance"
)

// DoubtedTopics returns the topics that the members may be unable to read for want of a right in
// the Kafka behind the daemons: those that they wait for, and those in which they are not caught up.
func (d *Description) DoubtedTopics() []string {
	if len(d.Members) == 0 {
		return nil
	}
	topics := map[string]bool{}
	for _, m := range d.missing {
		topics[m.Topic] = true
	}
	delete(topics, "") // of a pattern
	filtered := slices.ContainsFunc(d.Members, func(m Member) bool { return m.Filter != nil })
	for i := range d.Partitions {
		r := &d.Partitions[i]
		behind := r.inKafka && !r.Unsubscribed && !equal(r.Lag, new(int64))
		mayBeHidden := filtered && r.absent
		if behind || mayBeHidden {
			topics[r.Topic] = true
		}
	}
	return slices.Sorted(maps.Keys(topics))
}

// SetDenials names missing rights in d.Waiting. denials has a sentence for each topic that Kafka does
// not let the daemons read.
func (d *Description) SetDenials(denials map[string]string) {
	if len(denials) == 0 {
		return
	}
	var waiting []string
	for _, topic := range d.DoubtedTopics() {
		if denials[topic] != "" && d.wants(topic) {
			waiting = append(waiting, denials[topic])
		}
	}
	if len(waiting) == 0 {
		return
	}
	for _, m := range d.missing {
		if denials[m.Topic] == "" {
			waiting = append(waiting, m.Text)
		}
	}
	d.Waiting = waiting
	d.denied = true
}

// wants reports whether a member would read a topic if it saw it. A pattern that cannot be tried
// counts as a match.
func (d *Description) wants(topic string) bool {
	if d.TooCostly != nil || slices.ContainsFunc(d.missing, func(m Missing) bool { return m.Topic == topic }) {
		return true
	}
	return slices.ContainsFunc(d.Members, func(m Member) bool {
		if _, named := m.Subscription[topic]; named || m.Filter == nil {
			return named
		}
		filter, err := rebalance.ParseFilter(m.Pattern, *m.Filter, true)
		if err != nil {
			return true
		}
		allowed, err := filter.Allows(topic)
		return allowed || err != nil
	})
}
