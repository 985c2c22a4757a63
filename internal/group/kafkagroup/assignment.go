package kafkagroup

import (
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Assignment is who owns what in a Kafka group.
type Assignment struct {
	// Owners has the member ids for each assigned partition, and none for every other
	// partition of a subscribed topic.
	Owners map[registry.TopicPartition][]string
	// Unreadable lists the members whose assignment cannot be read. They may own anything.
	Unreadable []string
	// Missing lists the subscribed topics that do not exist, then the regular expressions that
	// match none.
	Missing []keys.Missing
	// Targets has the member that each partition is to reach, in a consumer-protocol group.
	Targets map[registry.TopicPartition]string
}

// Assigned compares the members' assignments and subscriptions with the topics, which are
// as in keys.Topics.Logs and may be nil.
func Assigned(c groupapi.Classic, topics map[string]map[int32]int32) Assignment {
	a := Assignment{Owners: map[registry.TopicPartition][]string{}, Targets: map[registry.TopicPartition]string{}}
	subscribed, unmatched, matches := map[string]keys.Missing{}, map[string]keys.Missing{}, regexMatches(c, topics)
	for _, m := range c.Members {
		for _, p := range m.Assigned {
			a.Owners[p] = append(a.Owners[p], m.ID)
		}
		for _, p := range m.Target {
			a.Targets[p] = m.ID
		}
		if m.BadAssignment {
			a.Unreadable = append(a.Unreadable, m.ID)
		}
		wanted := slices.Concat(m.Topics, matches[m.Regex])
		idle := !slices.ContainsFunc(wanted, func(topic string) bool { return topics[topic] != nil })
		if m.Regex != "" && len(matches[m.Regex]) == 0 && !unmatched[m.Regex].Idle {
			unmatched[m.Regex] = keys.Missing{Text: "regex " + m.Regex + " matches no topic", Member: m.ID, Idle: idle}
		}
		for _, topic := range wanted {
			if !subscribed[topic].Idle {
				subscribed[topic] = keys.Missing{Topic: topic, Member: m.ID, Idle: idle}
			}
		}
	}
	for _, topic := range slices.Sorted(maps.Keys(subscribed)) {
		if m := subscribed[topic]; topics[topic] == nil {
			m.Text = "topic " + topic + " does not exist"
			a.Missing = append(a.Missing, m)
		}
		for number := range topics[topic] {
			if p := (registry.TopicPartition{Topic: topic, Number: number}); a.Owners[p] == nil {
				a.Owners[p] = nil
			}
		}
	}
	for _, regex := range slices.Sorted(maps.Keys(unmatched)) {
		a.Missing = append(a.Missing, unmatched[regex])
	}
	return a
}

// Rebalancing reports whether the group is between two assignments.
func Rebalancing(c groupapi.Classic) bool {
	switch c.State {
	case groupapi.StatePreparing, groupapi.StateCompleting, groupapi.StateAssigning, groupapi.StateReconciling:
		return true
	}
	return false
}

// Progress says why a group is rebalancing and whom it waits for.
func Progress(c groupapi.Classic) string {
	text := "waiting for more members to join"
	switch {
	case KindOf(c) == groupkind.Consumer:
		text = consumerProgress(c)
	case c.State == groupapi.StateCompleting:
		text = strings.TrimSpace("waiting for the assignment from the leader " + c.Leader)
	case len(c.Awaited) > shownNames: // the coordinator does not list all
		text = "waiting for " + Names(c.Awaited[:shownNames]) + " and others to join again"
	case len(c.Awaited) > 0:
		text = "waiting for " + Names(c.Awaited) + " to join again"
	case c.Joining > 0:
		text = "waiting for a client that has asked for a member id"
	}
	if c.Reason != "" {
		text = c.Reason + "; " + text
	}
	return text
}

const shownNames = 3

// Names joins the first few ids and counts the others.
func Names(ids []string) string {
	return safetext.List(ids, shownNames)
}
