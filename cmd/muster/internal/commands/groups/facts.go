package groups

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/inspect/advice"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/problem"
	"github.com/muster-io/muster/offsets/groupapi"
)

// lagFacts is the part of groups.Facts that list and describe add to their JSON.
type lagFacts struct {
	Ownerless  *int              `json:"ownerless"`
	Lag        *int64            `json:"lag"`
	LagPartial bool              `json:"lag_partial"`
	Topics     []groups.TopicLag `json:"topics"`
	groups.Progress
	Troubles       []groups.Trouble      `json:"troubles"`
	WaitsFor       []string              `json:"waits_for,omitempty"`
	NeverCommitted int                   `json:"never_committed,omitempty"`
	Records        *groupapi.ShareCounts `json:"records,omitempty"`
	AtKafka        bool                  `json:"at_kafka,omitempty"`
}

func newLagFacts(f *groups.Facts) lagFacts {
	out := lagFacts{&f.Ownerless, f.Lag, f.LagPartial, f.Topics, f.Progress, f.Troubles, f.WaitsFor, f.NeverCommitted, f.Records, f.Description.AtKafka()}
	if f.State == groups.StateUnknown {
		out.Ownerless = nil
	}
	return out
}

func lastCommitText(f *groups.Facts, now time.Time) string {
	if f.LastCommit == nil && f.Observed != nil && f.Lag != nil {
		return ">" + output.Age(f.Observed, now)
	}
	return output.Age(f.LastCommit, now)
}

// printFacts prints the lines of describe about lag, the last move and troubles.
func printFacts(w io.Writer, f *groups.Facts, commands advice.Commands, now time.Time) {
	last, never := "last commit", "never committed"
	if f.Kind == groups.KindShare {
		last, never = "last acknowledgement", "never fetched"
	}
	if f.Lag != nil {
		text := "lag " + output.LagText(f)
		if f.Trend != "" {
			text += ", " + string(f.Trend)
		}
		if f.LastCommit != nil || f.Observed != nil {
			text += ", " + last + " " + lastCommitText(f, now) + " ago"
		}
		output.Say(w, "%s", strings.Join(append([]string{text}, output.LagTimeClauses(f.Progress, now)...), "; "))
	}
	if f.Records != nil {
		output.Say(w, "records: %s", f.Records.Text())
	}
	printRows(w, "failing", f, func(r *groups.Row) bool { return r.Failing })
	printRows(w, "offset before the log's start", f, func(r *groups.Row) bool { return slices.Contains(f.Overtaken[r.Topic], r.Partition) })
	printRows(w, never, f, (*groups.Row).NeverCommitted)
	printRows(w, "no longer read, and not in the lag", f, func(r *groups.Row) bool { return r.Unsubscribed })
	if len(f.WaitsFor) > 0 {
		output.Say(w, "blocked by %s; see: %s", strings.Join(f.WaitsFor, ", "), commands.Plain("status"))
	}
	if m := f.LastMove; m != nil && m.Time.IsZero() {
		output.Say(w, "last move: %s", m.Cause)
	} else if m != nil {
		output.Say(w, "last move %s ago: %s", output.Age(&m.Time, now), m.Cause)
	}
	named := false // the record at fault, for which the other stalled partitions may only wait
	for _, t := range f.Troubles {
		if t.Record != nil {
			named = true
			output.Say(w, "%s", troubleText(f.Group, t, now))
			output.Say(w, "to see that %s: %s", advice.Noun(*t.Record), commands.ShareRecord(*t.Record))
			continue
		}
		if row, _ := problem.OfKind(t.Kind); !row.Described {
			output.Say(w, "%s", troubleText(f.Group, t, now))
		}
	}
	for _, r := range f.Reports() {
		if command := commands.ResetAfterLoss(f.Group, r.Overtaken, r.ShorterLogs); len(r.Overtaken) > 0 && command != "" {
			output.Say(w, "to read the remaining records: %s", command)
		}
	}
	if f.Loss != nil {
		loss := *f.Loss
		loss.Group = f.Group // JSON may have changed a name that is not UTF-8
		output.PrintLoss(w, loss, commands, now)
	}
	printTransactions(w, f, now)
	if len(f.Stalls) > 0 && f.Kind != groups.KindShare && !named && !slices.ContainsFunc(f.Troubles, advice.CulpritUnknown) {
		output.Say(w, "to see the %s at which it stands: %s", advice.Noun(f.Stalls[0].Record()), commands.Record(f.Stalls[0]))
	}
}

// printTransactions prints a line for each transaction that the group waits for.
func printTransactions(w io.Writer, f *groups.Facts, now time.Time) {
	type key struct {
		producer int64
		pending  bool
	}
	var waits []*groups.TransactionWait
	held := map[key][]groups.PartitionName{}
	for _, r := range f.Description.Partitions {
		if t := r.Transaction; t != nil {
			k := key{t.ProducerID, t.Pending}
			if held[k] == nil {
				waits = append(waits, t)
			}
			held[k] = append(held[k], groups.PartitionName{Topic: r.Topic, Partition: r.Partition})
		}
	}
	for _, t := range waits {
		output.Say(w, "waits for an open transaction, for %s: %s", output.Age(&t.Since, now), t.Explain(groups.PartitionsText(held[key{t.ProducerID, t.Pending}])))
	}
	for _, t := range f.Troubles {
		if t.Kind == groups.TroubleTransaction && len(waits) == 0 { // one look cannot tell its age in Kafka
			output.Say(w, "%s", troubleText(f.Group, t, now))
		}
	}
}

// printRows names the partitions that match, if there are any.
func printRows(w io.Writer, label string, f *groups.Facts, match func(*groups.Row) bool) {
	var list []groups.PartitionName
	for _, r := range f.Description.Partitions {
		if match(&r) {
			list = append(list, groups.PartitionName{Topic: r.Topic, Partition: r.Partition})
		}
	}
	if len(list) > 0 {
		output.Say(w, "%s: %s", label, groups.PartitionsText(list))
	}
}

// stateText is the answer to whether a group needs an operator, or else its state. Clients at Kafka, a pause
// or a drain take the place of a state that is in order.
func stateText(f *groups.Facts) string {
	switch {
	case len(f.Reports()) > 0:
		return stateNeedsYou
	case len(f.WaitsFor) > 0:
		return stateHeldUp
	case f.Description.AtKafka():
		return stateAtKafka
	case (f.State == groups.StateStable || f.State == groups.StateEmpty) && len(f.Description.Placements) > 0:
		return f.Description.Placements[0].Kind
	}
	return string(f.State)
}

func trendText(f *groups.Facts) string {
	if f.NeverCommitted > 0 && f.Trend == "" {
		return "never-committed"
	}
	return cmp.Or(strings.ReplaceAll(string(f.Trend), " ", "-"), "-")
}

func troubleText(group string, t groups.Trouble, now time.Time) string {
	return fmt.Sprintf("group %s %s, for %s: %s", group, t.What, output.Age(&t.Since, now), cmp.Or(t.Why, "see: muster groups describe"))
}
