package offsets

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/eachgroup"
	"github.com/muster-io/muster/cmd/muster/internal/offsetsource"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/advice"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// migrateTimeout bounds a command unless --timeout says otherwise: members obey between
// two commits.
const migrateTimeout = time.Minute

func offsetsMigrateCommand() *cli.Command {
	return &cli.Command{
		Name: "migrate", Usage: "move a group's offsets from the registry to __consumer_offsets, and back, while it runs", ArgsUsage: "[GROUP…]",
		Flags: connect.Flags(append(migrateFlags(), &cli.StringFlag{Name: "to", Usage: "copy a stopped group's effective offsets to __consumer_offsets, under the name of another `GROUP`"})...),
		Commands: []*cli.Command{
			{Name: "status", Usage: "show a group's phase, the offsets of each partition, and what the next step needs", ArgsUsage: "[GROUP…]",
				Flags: connect.Flags(eachgroup.MatchFlag()), Action: migrateStatus},
			{Name: "advance", Usage: "advance one phase toward __consumer_offsets; for a group without a migration, that begins one", ArgsUsage: "[GROUP…]",
				Flags: connect.Flags(migrateFlags()...), Action: migrateStep(migrate.Advance)},
			{Name: "rollback", Usage: "go one phase back toward the registry", ArgsUsage: "[GROUP…]",
				Flags: connect.Flags(migrateFlags()...), Action: migrateStep(migrate.Rollback)},
		},
		Action: migrateStep(migrate.Migrate),
	}
}

func migrateFlags() []cli.Flag {
	return append(stepFlags(migrate.Forceable(), "how long to wait for members and for both stores to agree"), eachgroup.MatchFlag())
}

// stepFlags are those that stepOptions reads.
func stepFlags(forceable []string, timeoutUsage string) []cli.Flag {
	return []cli.Flag{
		&cli.BoolFlag{Name: "dry-run", Usage: "change nothing, and say what would be done"},
		&cli.StringSliceFlag{Name: "force", Config: cmdline.Trimmed(), Usage: "override the refusal with this `NAME`: " + strings.Join(forceable, ", ") + "; may be given more than once"},
		&cli.DurationFlag{Name: "timeout", Value: migrateTimeout, Usage: timeoutUsage},
	}
}

func stepOptions(c *cli.Command, forceable []string) (migrate.Options, error) {
	o := migrate.Options{DryRun: c.Bool("dry-run"), Timeout: c.Duration("timeout"), Force: migrate.Force{}}
	if o.Timeout <= 0 {
		return o, cmdline.WrongUse("--timeout %v: want more than 0", o.Timeout)
	}
	for _, text := range c.StringSlice("force") {
		for _, name := range strings.Split(text, ",") {
			if !slices.Contains(forceable, name) {
				return o, cmdline.WrongUse("--force %q: want one of %s", name, strings.Join(forceable, ", "))
			}
			o.Force[name] = true
		}
	}
	return o, nil
}

func migrateStep(command migrate.Command) cli.ActionFunc {
	return func(ctx context.Context, c *cli.Command) error {
		choice, err := eachgroup.Choose(c, someGroups)
		if err != nil {
			return err
		}
		o, err := stepOptions(c, migrate.Forceable())
		if err != nil {
			return err
		}
		to := c.String("to")
		if to != "" {
			if c.Args().Len() != 1 {
				return cmdline.WrongUse("--to goes with one group")
			}
			if err := registry.ValidateGroupName(to); err != nil || to == choice.Names[0] {
				return cmdline.WrongUse("--to %q: want the name of another group", to)
			}
		}
		step := func(ctx context.Context, m *migrate.Migrator, group string) (*migrate.Result, error) {
			if to != "" {
				return m.Copy(ctx, group, to, o)
			}
			r, err := m.Run(ctx, group, command, o)
			if command == migrate.Advance && r != nil && r.Before == registry.StorageRegistry && len(r.Declared) > 0 && !r.DryRun {
				output.Notice(c, "group %s had no migration, so this has begun one; to end it, run: muster offsets migrate rollback %s", safetext.Name(group), safetext.ShellWord(group))
			}
			return r, err
		}
		return migrateEach(ctx, c, choice, step, printMigration)
	}
}

// migrateEach calls do for each of the chosen groups, and shows the results.
func migrateEach[T any](ctx context.Context, c *cli.Command, choice eachgroup.Choice, do func(context.Context, *migrate.Migrator, string) (*T, error), show func(io.Writer, *T)) error {
	return withMigrator(ctx, c, func(ctx context.Context, cl *connect.Client, m *migrate.Migrator) error {
		doOne := func(ctx context.Context, group string) (*T, error) {
			// A share group among the arguments refuses the whole command. One that only matches fails alone.
			if choice.ByPattern() {
				if err := cl.RefuseShare(ctx, c, connect.ShareNoMove, group); err != nil {
					return nil, err
				}
			}
			return do(ctx, m, group)
		}
		return choice.WithGroups(ctx, c, cl, func(names []string) error {
			cl.ExplainCopies(ctx, c, names[0])
			return eachgroup.Work[T]{Do: doOne, Print: show}.Run(ctx, c, names)
		})
	})
}

// withMigrator gives f what moves groups. Progress goes to stderr.
func withMigrator(ctx context.Context, c *cli.Command, f func(context.Context, *connect.Client, *migrate.Migrator) error) error {
	if err := output.Check(c); err != nil {
		return err
	}
	return connect.WithClient(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		names := c.Args().Slice()
		if to := c.String("to"); to != "" {
			names = append(names, to)
		}
		if err := cl.RefuseShare(ctx, c, connect.ShareNoMove, names...); err != nil {
			return err
		}
		m := &migrate.Migrator{Store: cl.Store, Root: cl.Root, Topic: noBrokers{}, Logger: cl.Log}
		seeds, err := cl.Seeds(ctx)
		if err != nil {
			return err
		}
		kafka, err := registry.KafkaClusterID(ctx, cl.Store, cl.Root)
		if err != nil {
			return err
		}
		if kafka != "" {
			m.Holder = noHolder{}
		}
		if len(seeds) == 0 {
			return f(ctx, cl, m)
		}
		topic, err := migrate.NewCoordinatorWith(cl.Dialer, seeds...)
		if err != nil {
			return err
		}
		defer topic.Close()
		m.Topic = topic
		if kafka != "" {
			holder, err := groupapi.Open(cl.Dialer, seeds...)
			if err != nil {
				return err
			}
			defer holder.Close()
			m.Holder = holder
			m.Logs = holder
		}
		return cl.ExplainKafka(c, f(ctx, cl, m))
	})
}

// noBrokers is the topic while no daemon is alive.
type noBrokers struct{}

func (noBrokers) Fetch(context.Context, string) (map[registry.TopicPartition]migrate.Value, error) {
	return nil, registry.ErrNoBroker
}

func (noBrokers) Commit(context.Context, string, []migrate.Write) ([]error, error) {
	return nil, registry.ErrNoBroker
}

func printMigration(w io.Writer, r *migrate.Result) {
	for _, v := range r.Partitions {
		output.Say(w, "%s", v.Text())
	}
	if len(r.Unset) > 0 {
		output.Say(w, "%s; %s", unsetText(r.Group, r.Unset), unsetEffect)
	}
	for _, id := range r.Waiting {
		output.Say(w, "waits for member %s", id)
	}
	if len(r.Silent) > 0 {
		output.Say(w, "does not report its store, so the daemons or offsets.Manual copy its commits: %s", strings.Join(r.Silent, ", "))
	}
	for _, one := range r.Refusals {
		output.Say(w, "refused (%s): %s", one.Name, one.Text)
	}
	if slices.ContainsFunc(r.Refusals, func(one migrate.Refusal) bool { return one.Name == migrate.ByGroup }) {
		return // A group that does not exist has no phase.
	}
	would := ""
	if r.DryRun {
		would = " (dry run, nothing was changed)"
	}
	output.Say(w, "group %s: %s%s", safetext.Name(r.Group), migrationText(r), would)
}

// unsetText names the partitions that a copy or an import leaves without an offset. The group is as young as
// that copy, so it cannot tell a partition that was added for it from one that is older.
func unsetText(group string, partitions []string) string {
	return fmt.Sprintf("group %s gets no offset of %s", safetext.Name(group), safetext.List(partitions, offsetsource.MaxNotes))
}

// unsetEffect follows the lines of unsetText.
const unsetEffect = "without an offset, Muster's consumer begins at the log's start, but a client that is set to the latest offset skips what is there"

func migrationText(r *migrate.Result) string {
	now := phaseName(r.Phase, r.To)
	switch {
	case !r.Done:
		return "migration unfinished, in phase " + now
	case r.Phase == r.Before:
		return "stays in " + now
	}
	return "phase " + r.Before + " -> " + now
}

func phaseName(phase string, to *string) string {
	if phase == registry.StorageDual && to != nil {
		return "dual, to the " + *to
	}
	return phase
}

func migrateStatus(ctx context.Context, c *cli.Command) error {
	choice, err := eachgroup.Choose(c, someGroups)
	if err != nil {
		return err
	}
	return migrateEach(ctx, c, choice, func(ctx context.Context, m *migrate.Migrator, group string) (*migrationStatus, error) {
		return readMigrationStatus(ctx, m, group, profile.Commands(c))
	}, printMigrationStatus)
}

type migrationStatus struct {
	*migrate.Status
	// Unmixable says why Kafka clients cannot join the old members in phase dual.
	Unmixable string `json:"unmixable,omitempty"`
}

func readMigrationStatus(ctx context.Context, m *migrate.Migrator, group string, commands advice.Commands) (*migrationStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*connect.CallLimit)
	defer cancel()
	status, err := m.Status(ctx, group)
	if err != nil {
		return nil, err
	}
	s := &migrationStatus{Status: status}
	for i, n := range s.Next {
		s.Next[i].Command = cmp.Or(commands.On(n.Words, group), n.Command)
	}
	if s.Phase == registry.StorageDual && slices.ContainsFunc(s.Members, func(m migrate.MemberStatus) bool { return m.ZooKeeper }) {
		s.Unmixable, err = groups.ReadMixingObstacle(ctx, m.Store, m.Root, group)
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

func printMigrationStatus(w io.Writer, s *migrationStatus) {
	fmt.Fprintf(w, "group %s, phase %s", safetext.Name(s.Group), phaseName(s.Phase, s.To))
	if s.Since != nil {
		fmt.Fprintf(w, " since %s", s.Since.Format(time.RFC3339))
	}
	if s.DualCommit {
		fmt.Fprintf(w, ", %s=true", registry.GroupDualCommit)
	}
	fmt.Fprintln(w)
	if len(s.Members) > 0 {
		fmt.Fprintln(w)
		output.Row(w, "MEMBER", "STORES-IN", "FOLLOWS", "OBEYS", "KIND")
		for _, m := range s.Members {
			output.Row(w, output.Cell(m.ID), output.Or(m.Storage, "unknown"), output.Or(m.Follows, "-"), output.Or(m.Obeys, "-"), m.Kind)
		}
		if s.Phase == registry.StorageDual {
			fmt.Fprintln(w)
			output.Say(w, "%s left, %s; %s", safetext.Count(s.OldMembers, "old member"), safetext.Count(s.KafkaMembers, "Kafka client"),
				cmp.Or(s.Unmixable, "both kinds may join in this phase"))
		}
	}
	fmt.Fprintln(w)
	output.Row(w, "TOPIC", "PARTITION", "BROKER", "IN-REGISTRY", "IN-TOPIC", "AHEAD", "DIFFERENCE", "PROBLEM")
	var problems footnotes
	for _, p := range s.Partitions {
		output.Row(w, p.Topic, p.Partition, output.Or(p.Broker, "-"), output.Or(p.Registry, "none"), storedInTopic(p.InTopic, true, s.TopicError), output.Or(p.Ahead, "unknown"), output.Or(p.Difference, "-"),
			problems.mark(p.Problem))
	}
	fmt.Fprintln(w)
	problems.print(w)
	for _, n := range s.Next {
		state := "ready"
		if !n.Ready {
			state = "not ready"
		}
		output.Say(w, "to phase %s: %s (%s)", n.Leads, n.Command, state)
		for _, text := range n.Missing {
			output.Say(w, "  %s", text)
		}
	}
	for _, text := range s.Notes {
		output.Say(w, "note: %s", text)
	}
}
