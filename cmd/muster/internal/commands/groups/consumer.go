package groups

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/groupapi"
)

func printConsumerState(w io.Writer, c *groups.Consumer, now time.Time) {
	if c == nil || c.State == nil {
		return
	}
	state := *c.State
	if c.Since != nil {
		state += " for " + output.Age(c.Since, now)
	}
	output.Say(w, "consumer-protocol group: %s, group epoch %s, assignment epoch %s", state, output.Or(c.GroupEpoch, "none"), output.Or(c.AssignmentEpoch, "none"))
	if c.Rebalance == nil && c.Reason != nil {
		output.Say(w, "last change: %s", *c.Reason)
	}
}

// printDeadlines says what members of a consumer-protocol group have been told to do, and by when.
// The longest wait comes first.
func printDeadlines(w io.Writer, members []groups.Member, now time.Time) {
	asked := slices.DeleteFunc(slices.Clone(members), func(m groups.Member) bool { return m.Consumer == nil || m.Consumer.Asked == nil })
	slices.SortStableFunc(asked, func(a, b groups.Member) int { return a.Consumer.Asked.Compare(*b.Consumer.Asked) })
	for i, m := range asked {
		if i == output.ShownTroubles {
			output.Say(w, "and %d more pending; see the column REVOKING", len(asked)-i)
			break
		}
		c, task := m.Consumer, "join again"
		if len(c.Revoking) > 0 {
			task = "revoke " + topicsText(c.Revoking)
		}
		if c.Deadline != nil {
			task += " within " + output.Age(&now, *c.Deadline) + ", or be removed"
		}
		output.Say(w, "pending for %s: %s must %s", output.Age(c.Asked, now), m.ID, task)
	}
}

func printConsumerMembers(w io.Writer, members []groups.Member, now time.Time) {
	output.Row(w, "MEMBER", "PROTOCOL", "EPOCH", "SUBSCRIPTION", "CURRENT", "TARGET", "REVOKING", "HOST", "CLIENT", "INSTANCE", "FOR")
	for _, m := range members {
		c := m.Consumer
		epoch := fmt.Sprint(c.Epoch)
		if c.Epoch == groupapi.EpochAway {
			epoch = "away"
		}
		subscription := strings.Join(slices.Sorted(maps.Keys(m.Subscription)), ",")
		if m.Filter != nil {
			subscription = fmt.Sprintf("regex(%s)=%s", *m.Filter, subscription)
		}
		output.Row(w, output.Cell(m.ID), c.Protocol, epoch, output.Cell(subscription),
			topicsText(c.Current), topicsText(c.Target), topicsText(c.Revoking),
			output.Cell(m.Host), output.Cell(output.Or(m.ClientID, "-")), output.Cell(output.Or(m.InstanceID, "-")), output.Age(m.Since, now))
	}
}

// topicsText shows partitions as one word: audit:0,orders:0-3,7.
func topicsText(topics map[string][]int32) string {
	var list []groups.PartitionName
	for _, topic := range slices.Sorted(maps.Keys(topics)) {
		for _, number := range topics[topic] {
			list = append(list, groups.PartitionName{Topic: topic, Partition: number})
		}
	}
	return strings.ReplaceAll(groups.PartitionsText(list), " ", ",")
}
