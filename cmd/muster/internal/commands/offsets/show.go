package offsets

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

func showOffsets(ctx context.Context, c *cli.Command) error {
	group, err := cmdline.GroupArgument(c)
	if err != nil {
		return err
	}
	want, err := which(c)
	if err != nil {
		return err
	}
	return connect.WithTable(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		share, err := cl.FindShare(ctx, c, group)
		if err != nil {
			return err
		}
		if share != "" {
			return showShareOffsets(ctx, c, cl, group)
		}
		return cl.ReadStores(ctx, want, func(s connect.Stores) error {
			found, bad, err := s.Show(ctx, group)
			cl.Warn(bad)
			if found == nil {
				return err
			}
			noticeAll(c, found.Notes)
			var facts any = found
			if err != nil { // null for the counts that are unknown
				facts = struct {
					*transfer.Comparison
					Differ  *int `json:"differ"`
					InTopic *int `json:"in_topic"`
				}{Comparison: found}
			}
			return errors.Join(err, output.Show(c, facts, func(w io.Writer) { printOffsets(w, found, want, time.Now()) }))
		})
	})
}

func printOffsets(w io.Writer, found *transfer.Comparison, want transfer.Which, now time.Time) {
	output.Say(w, "group %s, %s, %s, %s", safetext.Name(found.Group), safetext.Count(found.Members, "member"), phaseText(found), differText(found, want))
	fmt.Fprintln(w)
	heads := []any{"TOPIC", "PARTITION", "BROKER", "IN-REGISTRY", "IN-TOPIC", "DIFFERENCE", "COMMITTED", "METADATA"}
	if slices.ContainsFunc(found.Rows, func(r transfer.Row) bool { return r.Position != nil }) {
		heads = append(heads, "POSITION")
	}
	output.Row(w, heads...)
	for _, r := range found.Rows {
		committed := "-"
		if r.Committed != nil {
			committed = output.Age(r.Committed, now)
		}
		cells := []any{r.Topic, r.Partition, output.Or(r.Broker, "-"), stored(r.Registry, want.Registry), storedInTopic(r.InTopic, want.Topic, found.TopicError),
			output.Or(r.Difference, "-"), committed, output.Cell(output.Or(r.Metadata, "-")), output.Or(r.Position, "-")}
		output.Row(w, cells[:len(heads)]...)
	}
}

// noticeAll prints notes that JSON and YAML have as a field.
func noticeAll(c *cli.Command, notes []string) {
	if output.WantsData(c) {
		return
	}
	for _, note := range notes {
		output.Notice(c, "%s", note)
	}
}

func phaseText(found *transfer.Comparison) string {
	switch {
	case found.Consumer:
		return "consumer-protocol group, in the topic"
	case found.Classic:
		return "classic, in the topic"
	case found.Phase == nil:
		return "no migration"
	case found.To != nil && *found.Phase == registry.StorageDual:
		return "in both, migrating to the " + *found.To
	}
	return "in the " + *found.Phase
}

func differText(found *transfer.Comparison, want transfer.Which) string {
	switch {
	case found.TopicError != "":
		return "the offsets in the topic are unknown"
	case want != transfer.Which{Registry: true, Topic: true}:
		return "one store only"
	case found.InTopic == 0:
		return "nothing in the topic"
	case found.InRegistry == 0:
		return "nothing in the registry"
	case found.Differ == 0:
		return "both stores are equal"
	case found.Differ == 1:
		return "the stores differ in 1 partition"
	}
	return fmt.Sprintf("the stores differ in %d partitions", found.Differ)
}

// stored shows an offset: a dash for a store that was not asked.
func stored(offset *int64, asked bool) string {
	if !asked {
		return "-"
	}
	return output.Or(offset, "none")
}

func storedInTopic(offset *int64, asked bool, topicError string) string {
	if topicError != "" {
		return "unknown"
	}
	return stored(offset, asked)
}

func showLag(ctx context.Context, c *cli.Command) error {
	group, err := cmdline.GroupArgument(c)
	if err != nil {
		return err
	}
	want, err := which(c)
	if err != nil {
		return err
	}
	return connect.WithTable(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		share, err := cl.FindShare(ctx, c, group)
		if err != nil {
			return err
		}
		if share != "" {
			return showShareOffsets(ctx, c, cl, group)
		}
		return cl.ReadStores(ctx, want, func(s connect.Stores) error {
			var l *transfer.Lag
			known, err := cl.WithObserved(ctx, group, func() (err error) {
				var bad []error
				l, bad, err = s.Lag(ctx, group, s.Logs(c))
				cl.Warn(bad)
				return err
			})
			if l == nil {
				return err
			}
			switch {
			case output.WantsData(c):
			case l.Classic && l.Phase != registry.StorageDual && (l.Registry.Committed > 0 || !want.Topic):
				output.Notice(c, "the group has members of Kafka's group protocol, so the effective lag is that in the topic")
			case l.Phase == registry.StorageTopic:
				output.Notice(c, "the group has migrated, so the effective lag is that in the topic")
			case l.Phase == registry.StorageRegistry:
				output.Notice(c, "the group has migrated, so the effective lag is that in the registry, except for consumers with offsets.storage=kafka")
			}
			noticeAll(c, l.Notes)
			var progress groups.Progress
			if f := known.Groups[group]; f != nil && slices.ContainsFunc(l.Rows, isBehind) {
				progress = f.Progress
			}
			timed := timedLag{l, progress.OldestUnread, progress.Unread, progress.CaughtUpAt}
			var facts any = timed
			if err != nil { // null for the total that is unknown
				facts = struct {
					timedLag
					InTopic *transfer.Total `json:"in_topic"`
				}{timedLag: timed}
			}
			return errors.Join(err, output.Show(c, facts, func(w io.Writer) { printLag(w, l, want, progress, time.Now()) }))
		})
	})
}

// timedLag adds what a daemon has observed, which concerns the store that counts.
type timedLag struct {
	*transfer.Lag
	OldestUnread *groups.Unread  `json:"oldest_unread,omitempty"`
	Unread       []groups.Unread `json:"unread,omitempty"`
	CaughtUpAt   *time.Time      `json:"caught_up_at,omitempty"`
}

func isBehind(r transfer.LagRow) bool {
	return output.IsBehind(r.RegistryLag) || output.IsBehind(r.TopicLag)
}

func printLag(w io.Writer, l *transfer.Lag, want transfer.Which, progress groups.Progress, now time.Time) {
	output.Say(w, "group %s, %s", safetext.Name(l.Group), safetext.Count(l.Members, "member"))
	if want.Registry {
		output.Say(w, "in the registry: %s", totalText(l.Registry, len(l.Rows)))
	}
	if l.TopicError != "" {
		output.Say(w, "in the topic: unknown")
	} else if want.Topic {
		output.Say(w, "in the topic: %s", totalText(l.InTopic, len(l.Rows)))
	}
	if clauses := output.LagTimeClauses(progress, now); clauses != nil {
		output.Say(w, "%s", strings.Join(clauses, "; "))
	}
	fmt.Fprintln(w)
	heads := []any{"TOPIC", "PARTITION", "BROKER", "LOG-END", "IN-REGISTRY", "IN-REGISTRY-LAG", "IN-TOPIC", "IN-TOPIC-LAG", "OWNER"}
	if slices.ContainsFunc(l.Rows, isBehind) {
		heads = append(heads, output.LagTimeHeading)
	}
	output.Row(w, heads...)
	unread := output.UnreadByPartition(progress)
	for _, r := range l.Rows {
		u := unread[safetext.Partition(r.Topic, r.Partition)]
		// One store may be left behind, while the group has read everything by the other.
		caughtUpInOne := r.RegistryLag != nil && r.TopicLag != nil && min(*r.RegistryLag, *r.TopicLag) <= 0
		behind := isBehind(r) && (u != nil || !caughtUpInOne)
		cells := []any{r.Topic, r.Partition, output.Or(r.Broker, "-"), output.Or(r.LogEnd, "-"), stored(r.Registry, want.Registry), output.Or(r.RegistryLag, "-"),
			storedInTopic(r.InTopic, want.Topic, l.TopicError), output.Or(r.TopicLag, "-"), output.Cell(output.Or(r.Owner, "none")), output.LagTime(behind, u, now)}
		output.Row(w, cells[:len(heads)]...)
	}
}

func totalText(t transfer.Total, partitions int) string {
	if t.Committed == 0 {
		return "nothing committed"
	}
	text := fmt.Sprintf("lag %d", t.Lag)
	if t.Unknown > 0 && t.Unknown+t.PastEnd == partitions {
		text = "lag unknown for " + safetext.Count(t.Unknown, "partition")
	} else if t.Unknown > 0 {
		text += fmt.Sprintf(", unknown for %s", safetext.Count(t.Unknown, "partition"))
	}
	if t.PastEnd > 0 {
		text += fmt.Sprintf(", %s past the end", safetext.Count(t.PastEnd, "partition"))
	}
	return text
}
