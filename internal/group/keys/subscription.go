package keys

import (
	"slices"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// A Subscription is what the members of a group read together.
type Subscription struct {
	Named   map[string]bool
	Filters []cutover.TopicFilter // without repetitions, in the order of the registrations
}

// SubscriptionOf returns the union of the registrations' subscriptions. complete is false if a
// registration does not state its topics, as the registrations of some ZooKeeper clients do not.
func SubscriptionOf(ids []registry.KV) (s Subscription, complete bool) {
	s.Named, complete = map[string]bool{}, true
	for _, kv := range ids {
		rec, _ := ParseZooKeeperMember(kv) // an unreadable registration states no topics
		rec = placement.Undrained(rec)
		complete = complete && len(rec.Subscription) > 0
		for text := range rec.Subscription {
			if rec.Pattern == registry.PatternStatic {
				s.Named[text] = true
			} else if f := filterOf(&rec, text); !slices.Contains(s.Filters, f) {
				s.Filters = append(s.Filters, f)
			}
		}
	}
	return s, complete
}

// filterOf returns the white list or black list that a registration has as the entry text of its subscription.
func filterOf(rec *registry.ConsumerRecord, text string) cutover.TopicFilter {
	return cutover.TopicFilter{Pattern: rec.Pattern, Text: text, ExcludeInternal: rec.ExcludesInternal()}
}

// Matcher returns a function that reports whether the subscription includes a topic. A filter that cannot be parsed selects no topic.
func (s Subscription) Matcher() func(topic string) bool {
	var filters []*rebalance.Filter
	for _, text := range s.Filters {
		if f, err := rebalance.ParseFilter(text.Pattern, text.Text, text.ExcludeInternal); err == nil {
			filters = append(filters, f)
		}
	}
	return func(topic string) bool {
		return s.Named[topic] || slices.ContainsFunc(filters, func(f *rebalance.Filter) bool {
			allowed, _ := f.Allows(topic)
			return allowed
		})
	}
}
