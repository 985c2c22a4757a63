// Package consume implements muster consume.
package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/children"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/member"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/cmd/muster/internal/reading"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/cmd/muster/internal/waits"
	"github.com/muster-io/muster/internal/base/outflow"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/rebalance/membership"
)

// Command returns muster consume.
func Command() *cli.Command {
	flags := []cli.Flag{
		&cli.StringFlag{Name: "group", Aliases: []string{"G", "g"}, Sources: cli.EnvVars(cmdline.GroupEnv()...), Usage: "group to join; without one, read all partitions from the beginning and store nothing"},
		&cli.StringSliceFlag{Name: "topic", Config: cmdline.Trimmed(), Aliases: []string{"t"}, Usage: "topic to read; may be repeated"},
		&cli.StringFlag{Name: "include", Usage: "read the topics whose whole names match this `REGEX` (Java syntax; a comma means or), including topics created later"},
		&cli.StringFlag{Name: "exclude", Usage: "leave out the topics that match this `REGEX`; without --include, read all others"},
		&cli.StringSliceFlag{Name: "partition", Config: cmdline.Trimmed(), Aliases: []string{"p"}, Usage: "read only partition `P`, such as 3 or orders:3; may be repeated; not with --group"},
		&cli.StringFlag{Name: "offset", Usage: "start at offset `N`, at the last N records of each partition with -N, or at the beginning or end; not with --group"},
		&cli.Int64Flag{Name: "tail", DefaultText: "all", Usage: "start at the last `N` records of each partition; add -e to exit after them"},
		&cli.StringFlag{Name: "since", Usage: "start at the first record from `TIME` on: a date (2026-12-01T03:00, UTC unless it has a zone), an age (90m, 2d) or a Unix time; not with --group"},
		&cli.StringFlag{Name: "until", Usage: "end before the first record from `TIME` on, and exit once that time has passed; not with --group"},
		&cli.Int64Flag{Name: "max-messages", Aliases: []string{"c"}, DefaultText: "no limit", Usage: "exit after `N` records, and commit only those"},
		&cli.BoolFlag{Name: "exit-at-end", Aliases: []string{"e"}, Usage: "exit at the end of the logs"},
		&cli.DurationFlag{Name: "timeout", Value: waits.DefaultLimit, DefaultText: waits.DefaultLimit.String() + " with -e or after --until, else none",
			Usage: "give up with status 1 after this long without progress; 0 means never"},
		&cli.IntFlag{Name: "streams", Value: 1, Usage: "how many partitions of a topic, or of all that --include and --exclude choose, are handled at a time; with --exec, how many commands run at a time; also the member's weight"},
		&cli.BoolFlag{Name: "from-beginning", Usage: "start at the smallest offset in partitions without a committed offset, which is the default; a group starts at the end with --set auto.offset.reset=latest"},
		&cli.StringFlag{Name: "isolation-level", Value: string(consumer.ReadCommitted), Usage: "read_committed, or read_uncommitted to print the records of open and aborted transactions too"},
		&cli.StringFlag{Name: "strategy", Usage: "how the group assigns partitions: " + strings.Join(rebalance.Strategies(), ", ") + "; or a comma-separated list in order of preference (default: range)"},
		&cli.StringFlag{Name: "format", Aliases: []string{"f"}, Value: `%s\n`, Usage: `how to print a record: %t topic, %p partition, %o offset, %k key, %s value, %h headers, %T timestamp, %f fencing token, %N time now in ns, \n, \t`},
		// MUSTER_OUTPUT is set for the tables of other commands, and must not change records.
		&cli.StringSliceFlag{Name: "output", Config: cmdline.Trimmed(), Aliases: []string{"o"}, DefaultText: "text", Usage: "text, or json for one object per line; as in kcat, -o also takes the values of --offset, and s@MS and e@MS for --since and --until"},
		&cli.StringFlag{Name: "id", Usage: "name of this member in the group (default: <hostname>:<uuid>)"},
		settings.MemberHTTPFlag(),
		&cli.StringSliceFlag{Name: "set", Config: cmdline.Trimmed(), Usage: "`NAME=VALUE`, one of Kafka's consumer settings; may be repeated"},
	}
	return &cli.Command{
		Name:      "consume",
		Usage:     "print the records of topics, alone or as a member of a group",
		ArgsUsage: "[TOPIC...]",
		Description: `With a group, a record in a pipe is committed when the reader has come back for more, or has outlived it by
half a second. A regular file is synced before each commit. If stdout is blocked, the command waits 30 s after a signal,
and then exits with 1 without committing the records that the reader has not finished.

With --exec, nothing is replaced in the command's text. A command ends when its background jobs have ended too. A
process that has called setsid then gets SIGTERM, and SIGKILL after --grace. At a hand-over or a stop, no further batch
starts, and a running command gets no signal during --grace; a second signal kills it. If the reader of stdout exits,
the member stops and warns of unread output. Finished batches stay committed. A value with a newline is refused, unless
--batch is 1, or -f or -o is given.

A past --until ends the command as -e does, also at an open transaction. With a future --until, the command reads until
that time by its own clock, and misses a record that is still on its way. With --tail N, it prints the last N records
before that time. All records between the two places are printed, whatever their timestamps; to select by timestamp,
filter the output of -e -o json. Records without timestamps are printed if they may lie between the times, so adjoining
ranges can both print such a record.

A member waits for a slow etcd without a limit, but with -e or --timeout for at most 10 s.`,
		Flags: slices.Concat(flags, execFlags(), settings.PlaceFlags(), profile.RegistryFlags(profile.DefaultEndpoint)),
		Action: func(ctx context.Context, c *cli.Command) error {
			if c.IsSet("exec") {
				return children.StopAtQuit(cmdline.UntilStopped(consume))(ctx, c)
			}
			return cmdline.UntilStopped(consume)(ctx, c)
		},
	}
}

func consume(ctx context.Context, c *cli.Command) error {
	output.NoticeIgnoredGroup(c)
	cfg, err := consumerConfig(c)
	if err != nil {
		return err
	}
	if err := checkExecFlags(c, cfg); err != nil {
		return err
	}
	if err := reading.CheckOutput(c); err != nil {
		return err
	}
	place, err := reading.ParsePlace(c, cfg)
	if err != nil {
		return err
	}
	p, err := newRecordPrinter(c)
	if err != nil {
		return err
	}
	p.period = place.Period()
	if p.period.IsOver() { // the logs already have all that is to be printed
		if err := c.Set("exit-at-end", "true"); err != nil {
			return err
		}
	}
	topics := slices.Sorted(maps.Keys(cfg.Topics))
	pages, err := settings.ServeMemberPages(c)
	if err != nil {
		return err
	}
	defer pages.Close()
	patience := connect.Patience{Unlimited: c.IsSet("group") && !watchesReading(c), Waiting: pages.NoteWait}
	return waits.With(ctx, c, patience, topics, "Read", func(ctx context.Context, cl *connect.Client, w *waits.Watch) (err error) {
		if !c.IsSet("group") {
			if place, err = place.Resolve(ctx, c, cl, &cfg); err != nil {
				return err
			}
		}
		if !watchesReading(c) && place == nil {
			w.Follow(nil)
		}
		cfg.Store, cfg.Root, cfg.Logger, cfg.Metrics = cl.Store, cl.Root, cl.Log, membership.NewMetrics()
		read := func(ctx context.Context) error { return readTopics(ctx, c, cl, w, cfg, place, p, pages) }
		switch {
		case stopsAtDenial(c, cfg):
			patient := !watchesReading(c) && !c.IsSet("max-messages")
			return cl.UntilRevoked(ctx, func(ctx context.Context) error { return reading.StopAtDenial(ctx, cl, &cfg, patient, read) })
		case c.IsSet("group"): // the member logs a revocation, and keeps trying to join
			return read(ctx)
		}
		return cl.UntilRevoked(ctx, read)
	})
}

// stopsAtDenial reports whether a topic that may not be read can end the command. A filter may match
// such a topic any day, and a member of a group outlasts a change of its rights.
func stopsAtDenial(c *cli.Command, cfg consumer.Config) bool {
	switch {
	case c.Bool("exit-at-end"):
		return true
	case len(cfg.Topics) == 0:
		return false
	}
	return !c.IsSet("group") || c.IsSet("max-messages")
}

func readTopics(ctx context.Context, c *cli.Command, cl *connect.Client, w *waits.Watch, cfg consumer.Config, place *reading.Place, p *recordPrinter, pages *settings.MemberPages) error {
	if !c.IsSet("group") {
		starts, err := place.Starts(ctx, cl, w, cfg)
		if err != nil {
			return err
		}
		closeCopy, err := reading.UsePrivateRegistry(ctx, cl, &cfg, starts)
		if err != nil {
			return err
		}
		defer closeCopy()
		cfg.Ignore = place.Ignores
	} else if err := cl.RefuseShare(ctx, c, connect.ShareNoJoin, cfg.Group); err != nil {
		return err
	}
	if !watchesReading(c) {
		w.Follow(nil)
		defer cl.MonitorKafka(ctx, slices.Sorted(maps.Keys(cfg.Topics)), "Read")()
	}
	return cl.ExplainRefusal(ctx, cfg.Group, runConsumer(ctx, c, cfg, p, w, pages))
}

// watchesReading reports whether the command is meant to end. Otherwise it outlasts every outage.
func watchesReading(c *cli.Command) bool {
	return c.Bool("exit-at-end") || c.Duration("timeout") > 0 && c.IsSet("timeout")
}

func consumerConfig(c *cli.Command) (consumer.Config, error) {
	cfg := consumer.Config{Group: c.String("group"), ID: c.String("id"), Include: c.String("include"), Exclude: c.String("exclude"),
		Strategies: member.StrategyNames(c.String("strategy")), Isolation: member.IsolationLevel(c.String("isolation-level"))}
	topics, err := reading.NamedTopics(c)
	if err != nil {
		return cfg, err
	}
	filtered := cfg.Include != "" || cfg.Exclude != ""
	if filtered == (len(topics) > 0) {
		return cfg, cmdline.WrongUse("want either --topic (or topics as arguments), or --include or --exclude")
	}
	if !c.IsSet("group") {
		if c.IsSet("id") || c.IsSet("strategy") {
			return cfg, cmdline.WrongUse("--id and --strategy need --group")
		}
		if c.IsSet("restart-window") || c.IsSet("advertise") {
			return cfg, cmdline.WrongUse("--restart-window and --advertise need --group")
		}
		cfg.Group, cfg.Reset = reading.PrivateGroup, consumer.Smallest
	}
	if c.Bool("from-beginning") {
		cfg.Reset = consumer.Smallest
	}
	settings := member.Settings{Config: &cfg, Streams: int32(min(max(c.Int("streams"), -1), 1<<30)), Flags: flagSettings(c)}
	if err := settings.Apply(c.StringSlice("set")); err != nil {
		return cfg, err
	}
	cfg.RestartWindow, cfg.Address = c.Duration("restart-window"), c.String("advertise")
	if cfg.RestartWindow > 0 && cfg.ID == "" {
		return cfg, cmdline.WrongUse("--restart-window needs --id")
	}
	cfg.Streams = settings.Streams
	cfg.NoStartCommit = cfg.ManualCommit // this command then never commits
	if !filtered {
		cfg.Streams, cfg.Topics = 0, map[string]int32{}
		for _, topic := range topics {
			cfg.Topics[topic] = settings.Streams
		}
	} else if cfg.Streams < 1 {
		return cfg, cmdline.WrongUse("--streams: want at least 1")
	}
	if err := cfg.Validate(); err != nil {
		return cfg, cmdline.WrongUse("%w", err)
	}
	return cfg, nil
}

// flagSettings returns the flags that are given, and that are also settings.
func flagSettings(c *cli.Command) (given []member.Given) {
	for flag, name := range map[string]string{"id": "consumer.id", "isolation-level": "isolation.level", "strategy": "partition.assignment.strategy", "streams": "num.streams"} {
		if c.IsSet(flag) {
			value := fmt.Sprint(c.Value(flag))
			given = append(given, member.Given{Name: name, Value: value, Typed: "--" + flag + " " + value})
		}
	}
	if c.Bool("from-beginning") {
		given = append(given, member.Given{Name: "auto.offset.reset", Value: string(consumer.Smallest), Typed: "--from-beginning"})
	}
	return given
}

// runConsumer prints records until a signal, -c, -e, --until, --timeout or a closed pipe ends it.
func runConsumer(ctx context.Context, c *cli.Command, cfg consumer.Config, p *recordPrinter, w *waits.Watch, pages *settings.MemberPages) (err error) {
	ctx, p.stop = context.WithCancel(ctx)
	defer p.stop()
	var (
		cons    *consumer.Consumer
		skipped atomic.Int64
	)
	if !c.IsSet("group") {
		// There is no offset to reset, and no group that would miss the records.
		cfg.Listener.Unreadable = func(bad *consumer.BatchError) {
			if !p.period.EndsBy(bad.Partition, bad.First) {
				output.Notice(c, "%v; skipping it", bad)
				skipped.Add(1)
			}
			_ = cons.Seek(bad.Partition, bad.Next) // fails only if the partition is no longer read
		}
	}
	// Nothing can interrupt a write to stdout, and Run would wait for it for ever. So the command
	// ends with the first of two results, and leaves such a Run to the exit of the process.
	ended := make(chan error, 2)
	cfg.Listener.Left = func(err error) {
		if p.Writing.Load() && !c.IsSet("exec") {
			ended <- fmt.Errorf("stdout is blocked, so a record was neither written nor committed: %w", cmp.Or(err, membership.ErrLeftBehind))
		}
	}
	if c.IsSet("group") {
		cfg.BeforeCommit = func() error { return outflow.Sync(p.out) }
	}
	progress := reading.NewProgress(&cfg, &p.Output)
	newConsumer := newPrintingConsumer
	if c.IsSet("exec") {
		newConsumer = newExecConsumer
	}
	cons, run, err := newConsumer(ctx, c, cfg, p)
	if err != nil {
		return err
	}
	stage := progress.Of(cons)
	if watchesReading(c) {
		w.Follow(stage)
	}
	// Leaving has its own time limits, and must not turn a success into a failure.
	defer context.AfterFunc(ctx, func() { w.Follow(nil) })()
	defer pages.Show(cons, cfg.Metrics)()

	var watchers sync.WaitGroup
	var incomplete error
	var ends []consumer.Position
	watchers.Go(func() { output.OnClosedPipe(ctx, p.out, p.stop) })
	if c.Bool("exit-at-end") || p.period.HasEnd() {
		watchers.Go(func() {
			defer p.stop()
			if !c.Bool("exit-at-end") {
				if !p.period.AwaitEnd(ctx) {
					return
				}
				w.Follow(stage)
				defer w.Follow(nil)
			}
			if err := cons.WaitEnd(ctx); !errors.Is(err, context.Canceled) {
				incomplete = err
			}
			if ctx.Err() == nil && cfg.Isolation != consumer.ReadUncommitted {
				ends, _ = cons.Positions()
				ends = slices.DeleteFunc(ends, func(at consumer.Position) bool { return p.period.EndsBy(at.Partition, at.End) })
			}
			if topics := *progress.Missing.Load(); incomplete == nil && ctx.Err() == nil && len(topics) > 0 {
				incomplete = reading.ErrNoTopics(topics...)
			}
		})
	}
	go func() { ended <- run() }()
	err = <-ended
	p.stop()
	watchers.Wait()
	if err == nil && len(ends) > 0 {
		noticeOpen(c, w.Client.Load(), ends)
	}
	if err == nil && c.Bool("exit-at-end") && c.String("group") != "" {
		noticeReserved(c, w.Client.Load(), cfg.Group)
	}
	if n := skipped.Load(); n > 0 {
		incomplete = fmt.Errorf("unreadable batches skipped: %d", n)
	}
	return cmp.Or(err, incomplete)
}
