package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/urfave/cli/v2"

	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

func offsetsCommand() *cli.Command {
	cmd := &cli.Command{
		Name:  "offsets",
		Usage: "show, move and change the offsets of groups, in the registry and in the topic",
		Subcommands: []*cli.Command{
			{Name: "show", Usage: "show a group's offsets in both stores side by side", ArgsUsage: "GROUP", Flags: tableFlags(storeFlag("both")), Action: showOffsets},
			{Name: "lag", Usage: "show how far a group is behind, by store", ArgsUsage: "GROUP", Flags: tableFlags(storeFlag("both")), Action: showLag},
			offsetsResetCommand(),
			offsetsUndoCommand(),
			offsetsExportCommand(),
			offsetsImportCommand(),
			offsetsDeleteCommand(),
		},
	}
	for _, sub := range cmd.Subcommands {
		sub.Action = interruptible(sub.Action)
	}
	cmd.Subcommands = append(cmd.Subcommands, offsetsMigrateCommand(), offsetsReleaseCommand()) // which say more themselves
	return cmd
}

// interruptible says of a command that a signal has ended that nothing is broken by that.
func interruptible(action cli.ActionFunc) cli.ActionFunc {
	return func(c *cli.Context) error {
		err := action(c)
		if err == nil || c.Context.Err() == nil {
			return err
		}
		text := "interrupted; the finished changes remain, and the command can be run again"
		if c.IsSet("shift-by") {
			text = "interrupted; the finished changes remain: run it again with --topic for only the other partitions"
		}
		return fmt.Errorf("%s (%w)", text, err)
	}
}

func storeFlag(def string) cli.Flag {
	return &cli.StringFlag{Name: "store", Value: def, Usage: "registry, topic or both"}
}

// which reads --store; without one it is nothing.
func which(c *cli.Context) (transfer.Which, error) {
	text := c.String("store")
	if text == "" {
		return transfer.Which{}, nil
	}
	w, err := transfer.ParseWhich(text)
	if err != nil {
		return w, wrongUse("--store: %w", err)
	}
	return w, nil
}

// stores are both stores as far as a command wants them. With the topic comes a
// client of the brokers for logs, nil if none is alive.
type stores struct {
	transfer.Stores
	brokers *groupapi.Client
	cl      *client
}

// openStores gives f both stores. If the offsets topic does not exist, f gets it only with
// toWrite, because any request would create it.
func (cl *client) openStores(ctx context.Context, want transfer.Which, toWrite bool, f func(s stores) error) error {
	s := stores{Stores: transfer.Stores{Registry: cl.store, Root: cl.root}, cl: cl}
	seeds, err := cl.seeds(ctx)
	if err != nil {
		return err
	}
	if len(seeds) > 0 {
		if s.brokers, err = groupapi.OpenWith(cl.dialer, seeds...); err != nil {
			return err
		}
		defer s.brokers.Close()
	}
	if want.Topic {
		exists, err := kafkaclient.HasOffsetsTopic(ctx, cl.store, cl.root)
		if err != nil {
			return err
		}
		switch {
		case s.brokers != nil && (exists || toWrite):
			s.Topic = s.brokers
		case s.brokers != nil:
			s.Unborn = true
		case exists:
			return fmt.Errorf("%w; --store registry shows the other offsets", transfer.ErrNoTopic)
		}
	}
	return f(s)
}

const offsetsTopic = private.OffsetsTopic

// readStores is openStores for a command that shows the registry even if no broker is alive.
func (cl *client) readStores(ctx context.Context, want transfer.Which, f func(s stores) error) error {
	err := cl.openStores(ctx, want, false, f)
	if errors.Is(err, transfer.ErrNoTopic) {
		return f(stores{Stores: transfer.Stores{Registry: cl.store, Root: cl.root, Topic: unreachableTopic{}}, cl: cl})
	}
	return err
}

// unreachableTopic fails every read. It cannot be written.
type unreachableTopic struct{ transfer.Topic }

func (unreachableTopic) Groups(context.Context) ([]groupapi.Group, error) {
	return nil, registry.ErrNoBroker
}

func (unreachableTopic) Fetch(context.Context, ...string) (map[string]map[groupapi.Partition]groupapi.Offset, error) {
	return nil, registry.ErrNoBroker
}

// logAsker asks brokers about logs, and says once why some are unknown.
type logAsker struct {
	c                *cli.Context
	*groupapi.Client         // nil if no broker is alive
	cl               *client // nil if the brokers are no daemons
	said             bool
	// learnLimit is how long a daemon may take to learn of a topic that the registry has.
	learnLimit time.Duration
}

func (s stores) logs(c *cli.Context) transfer.EndAsker {
	return &logAsker{c: c, Client: s.brokers, cl: s.cl, learnLimit: 5 * time.Second}
}

func (a *logAsker) Logs(ctx context.Context, partitions []groupapi.Partition, time int64) (found map[groupapi.Partition]int64) {
	err := registry.ErrNoBroker
	if a.Client != nil {
		found = map[groupapi.Partition]int64{}
		kafkaclient.Repeat(ctx, a.learnLimit, func() bool {
			var more map[groupapi.Partition]int64
			more, err = a.ListOffsets(ctx, partitions, time)
			maps.Copy(found, more)
			return !a.said && errors.Is(err, kerr.UnknownTopicOrPartition)
		})
	}
	if err != nil && !a.said {
		a.said = true
		if a.cl != nil {
			err = a.cl.explainKafka(a.c, err)
		}
		notice(a.c, "the log is unknown for %s: %v", safetext.Count(len(partitions)-len(found), "partition"), err)
	}
	return found
}

func showOffsets(c *cli.Context) error {
	group, err := groupArgument(c)
	if err != nil {
		return err
	}
	want, err := which(c)
	if err != nil {
		return err
	}
	return withTable(c, func(ctx context.Context, cl *client) error {
		if cl.findShare(ctx, group) != "" {
			return cl.showShareOffsets(ctx, c, group)
		}
		return cl.readStores(ctx, want, func(s stores) error {
			found, bad, err := s.Show(ctx, group)
			cl.warn(bad)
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
			return errors.Join(err, show(c, facts, func(w io.Writer) { printOffsets(w, found, want, time.Now()) }))
		})
	})
}

func printOffsets(w io.Writer, found *transfer.Comparison, want transfer.Which, now time.Time) {
	say(w, "group %s, %s, %s, %s", safetext.Name(found.Group), safetext.Count(found.Members, "member"), phaseText(found), differText(found, want))
	fmt.Fprintln(w)
	heads := []any{"TOPIC", "PARTITION", "BROKER", "IN-REGISTRY", "IN-TOPIC", "DIFFERENCE", "COMMITTED", "METADATA"}
	if slices.ContainsFunc(found.Rows, func(r transfer.Row) bool { return r.Position != nil }) {
		heads = append(heads, "POSITION")
	}
	row(w, heads...)
	for _, r := range found.Rows {
		committed := "-"
		if r.Committed != nil {
			committed = age(r.Committed, now)
		}
		cells := []any{r.Topic, r.Partition, or(r.Broker, "-"), stored(r.Registry, want.Registry), storedInTopic(r.InTopic, want.Topic, found.TopicError),
			or(r.Difference, "-"), committed, cell(or(r.Metadata, "-")), or(r.Position, "-")}
		row(w, cells[:len(heads)]...)
	}
}

// noticeAll prints notes that JSON and YAML have as a field.
func noticeAll(c *cli.Context, notes []string) {
	if wantsData(c) {
		return
	}
	for _, note := range notes {
		notice(c, "%s", note)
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
	return or(offset, "none")
}

func storedInTopic(offset *int64, asked bool, topicError string) string {
	if topicError != "" {
		return "unknown"
	}
	return stored(offset, asked)
}

// footnotes keeps sentences out of a table, whose cells cannot contain spaces.
type footnotes []string

// mark returns the cell that refers to note.
func (f *footnotes) mark(note *string) string {
	if note == nil {
		return "-"
	}
	if !slices.Contains(*f, *note) {
		*f = append(*f, *note)
	}
	return fmt.Sprintf("[%d]", slices.Index(*f, *note)+1)
}

func (f *footnotes) print(w io.Writer) {
	for i, note := range *f {
		say(w, "[%d] %s", i+1, note)
	}
}

func showLag(c *cli.Context) error {
	group, err := groupArgument(c)
	if err != nil {
		return err
	}
	want, err := which(c)
	if err != nil {
		return err
	}
	return withTable(c, func(ctx context.Context, cl *client) error {
		if cl.findShare(ctx, group) != "" {
			return cl.showShareOffsets(ctx, c, group)
		}
		return cl.readStores(ctx, want, func(s stores) error {
			l, bad, err := s.Lag(ctx, group, s.logs(c))
			cl.warn(bad)
			if l == nil {
				return err
			}
			switch {
			case wantsData(c):
			case l.Classic && l.Phase != registry.StorageDual && (l.Registry.Committed > 0 || !want.Topic):
				notice(c, "the group has members of Kafka's group protocol, so the effective lag is that in the topic")
			case l.Phase == registry.StorageTopic:
				notice(c, "the group has migrated, so the effective lag is that in the topic")
			case l.Phase == registry.StorageRegistry:
				notice(c, "the group has migrated, so the effective lag is that in the registry, except for consumers with offsets.storage=kafka")
			}
			noticeAll(c, l.Notes)
			var facts any = l
			if err != nil { // null for the total that is unknown
				facts = struct {
					*transfer.Lag
					InTopic *transfer.Total `json:"in_topic"`
				}{Lag: l}
			}
			return errors.Join(err, show(c, facts, func(w io.Writer) { printLag(w, l, want) }))
		})
	})
}

func printLag(w io.Writer, l *transfer.Lag, want transfer.Which) {
	say(w, "group %s, %s", safetext.Name(l.Group), safetext.Count(l.Members, "member"))
	if want.Registry {
		say(w, "in the registry: %s", totalText(l.Registry))
	}
	if l.TopicError != "" {
		say(w, "in the topic: unknown")
	} else if want.Topic {
		say(w, "in the topic: %s", totalText(l.InTopic))
	}
	fmt.Fprintln(w)
	row(w, "TOPIC", "PARTITION", "BROKER", "LOG-END", "IN-REGISTRY", "IN-REGISTRY-LAG", "IN-TOPIC", "IN-TOPIC-LAG", "OWNER")
	for _, r := range l.Rows {
		row(w, r.Topic, r.Partition, or(r.Broker, "-"), or(r.LogEnd, "-"), stored(r.Registry, want.Registry), or(r.RegistryLag, "-"),
			storedInTopic(r.InTopic, want.Topic, l.TopicError), or(r.TopicLag, "-"), cell(or(r.Owner, "none")))
	}
}

func totalText(t transfer.Total) string {
	if t.Committed == 0 {
		return "nothing committed"
	}
	text := fmt.Sprintf("lag %d", t.Lag)
	if t.Unknown > 0 {
		text += fmt.Sprintf(", unknown for %s", safetext.Count(t.Unknown, "partition"))
	}
	if t.PastEnd > 0 {
		text += fmt.Sprintf(", %s past the end", safetext.Count(t.PastEnd, "partition"))
	}
	return text
}

func offsetsDeleteCommand() *cli.Command {
	return &cli.Command{
		Name: "delete", Usage: "delete the offsets of a group that has no members", ArgsUsage: "GROUP",
		Flags: clientFlags(&cli.StringSliceFlag{Name: "topic", Usage: "only this `TOPIC[:PARTITION,…]`; may be given more than once"}, storeFlag("both")),
		Action: func(c *cli.Context) error {
			d, err := deletionOf(c)
			if err != nil {
				return err
			}
			return withLimit(c, longLimit, func(ctx context.Context, cl *client) error {
				return cl.openStores(ctx, d.From, false, func(s stores) error { return deleteOffsets(ctx, c, s, d) })
			})
		},
	}
}

func deletionOf(c *cli.Context) (d transfer.Deletion, err error) {
	if d.Group, err = groupArgument(c); err != nil {
		return d, err
	}
	if d.From, err = which(c); err != nil {
		return d, err
	}
	d.Only, err = selections(c)
	return d, err
}

func deleteOffsets(ctx context.Context, c *cli.Context, s stores, d transfer.Deletion) error {
	if s.cl.findShare(ctx, d.Group) != "" {
		return deleteShareOffsets(ctx, c, s, d)
	}
	out, err := s.Delete(ctx, d)
	if err != nil {
		return err
	}
	topic := "the topic"
	if s.cl.inKafka(ctx) {
		topic = "Kafka"
	}
	return show(c, out, func(w io.Writer) {
		if out.Registry != nil {
			say(w, "deleted %s of group %s from the registry", safetext.Count(*out.Registry, "offset"), safetext.Name(out.Group))
		}
		if out.InTopic != nil {
			say(w, "deleted %s of group %s from %s", safetext.Count(*out.InTopic, "offset"), safetext.Name(out.Group), topic)
		}
		if out.Migration {
			say(w, "deleted the migration record of group %s", safetext.Name(out.Group))
		}
	})
}

// selections reads --topic T[:p,…].
func selections(c *cli.Context) ([]transfer.Selection, error) {
	var list []transfer.Selection
	for _, text := range c.StringSlice("topic") {
		topic, numbers, given := strings.Cut(text, ":")
		if err := registry.ValidateTopicName(topic); err != nil {
			return nil, wrongUse("--topic: %w", err)
		}
		sel := transfer.Selection{Topic: topic}
		for _, n := range strings.Split(numbers, ",") {
			if !given {
				break
			}
			number, err := strconv.ParseInt(n, 10, 32)
			if err != nil || number < 0 {
				return nil, wrongUse("--topic %q: want TOPIC or TOPIC:PARTITION,…", text)
			}
			sel.Numbers = append(sel.Numbers, int32(number))
		}
		list = append(list, sel)
	}
	return list, nil
}
