// Package run implements muster run.
package run

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/children"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/member"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/rebalance/membership"
	runner "github.com/muster-io/muster/rebalance/run"
	"github.com/muster-io/muster/registry"
)

// WatchdogCommandName is the hidden command by which muster run starts its second process.
const WatchdogCommandName = children.WatchdogCommandName

// Command returns muster run.
func Command() *cli.Command {
	flags := []cli.Flag{
		&cli.StringFlag{Name: "group", Aliases: []string{"G", "g"}, Sources: cli.EnvVars(cmdline.GroupEnv()...), Usage: "group to join"},
		&cli.StringSliceFlag{Name: "topic", Config: cmdline.Trimmed(), Aliases: []string{"t"}, Usage: "topic whose partitions the group shares; may be repeated"},
		&cli.IntFlag{Name: "streams", Value: 1, Usage: "how many shares of the partitions this member gets"},
		&cli.StringFlag{Name: "strategy", Usage: "how the group assigns partitions, as for muster consume (default: range)"},
		&cli.DurationFlag{Name: "grace", Value: children.DefaultGrace, Usage: "how long a child has to stop after the stop signal, before it is killed"},
		&cli.StringFlag{Name: "stop-signal", Value: "TERM", Usage: "`SIGNAL` that asks a child to stop, by name or number"},
		&cli.DurationFlag{Name: "lease-grace", DefaultText: "0, only kill", Usage: "send the stop signal this long before a lease that is not renewed ends; up to half of --session-timeout"},
		&cli.StringFlag{Name: "on-exit", Value: string(runner.Restart), Usage: "when a child ends by itself: restart, restart-on-failure or stop"},
		&cli.BoolFlag{Name: "preserve-status", Usage: "with --on-exit stop, exit with the failed child's status instead of 1"},
		&cli.BoolFlag{Name: "checkpoints", Usage: "store the number that a child last wrote as a line to descriptor 3, and pass it to the partition's next child in MUSTER_OFFSET; for topics without a log"},
		&cli.BoolFlag{Name: "prefix", Usage: "begin each line that a child prints with its topic and partition"},
		&cli.DurationFlag{Name: "session-timeout", DefaultText: "6s", Usage: "time after which a silent member loses its partitions, 2s to 60s"},
		settings.MemberHTTPFlag(),
		&cli.BoolFlag{Name: settings.UnreadyFlag, Usage: "fail /readyz while this member has partitions, and the children of all of them keep failing"},
		&cli.StringFlag{Name: "id", Usage: "name of this member in the group (default: <hostname>:<uuid>)"},
	}
	return &cli.Command{
		Name:      "run",
		Usage:     "join a group and run a command for each owned partition",
		ArgsUsage: "-- COMMAND [ARGUMENT...]; {partition}, {partitions}, {topic}, {group} and {fence} are replaced",
		Description: `${partition} is left for the shell. A muster command in a child ignores the inherited MUSTER_GROUP; pass
--group "$MUSTER_GROUP" to use it.

Signals within 500 ms count as one. SIGHUP never counts as a second signal, and stays ignored under nohup.
SIGUSR1, SIGUSR2 and SIGWINCH are not forwarded; the log has each child's pid.

With --checkpoints, the run ends with 1 and stores no further checkpoint if stdout loses its reader.`,
		Flags:  slices.Concat(flags, settings.PlaceFlags(), profile.RegistryFlags(profile.DefaultEndpoint)),
		Action: children.StopAtQuit(cmdline.UntilStopped(runChildren)),
	}
}

// WatchdogCommand returns the hidden command that muster run starts beside its children.
func WatchdogCommand() *cli.Command {
	return &cli.Command{
		Name:   WatchdogCommandName,
		Hidden: true,
		Usage:  "the second process of muster run, which starts it",
		Flags:  profile.RegistryFlags(profile.DefaultEndpoint),
		Action: func(ctx context.Context, c *cli.Command) error {
			return runner.Watchdog(func(lease registry.LeaseID) error { return revoke(c, lease) })
		},
	}
}

// revoke revokes the lease of a muster run that was killed.
func revoke(c *cli.Command, lease registry.LeaseID) error {
	// The signal that ended the one may have ended this context.
	ctx, cancel := context.WithTimeout(context.Background(), connect.CallLimit)
	defer cancel()
	return connect.WithClient(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		if err := cl.Store.Revoke(ctx, lease); err != nil && !errors.Is(err, registry.ErrLeaseNotFound) {
			return fmt.Errorf("revoke the lease %s of a muster run that was killed: %w", registry.LeaseText(lease), err)
		}
		return nil
	})
}

// validate is cfg.Validate with the flag's name in the error. It adds one flag at a time to find it.
func validate(cfg runner.Config) error {
	part := runner.Config{Command: cfg.Command, Watchdog: cfg.Watchdog, Membership: cfg.Membership}
	if err := part.Validate(); err != nil {
		return cmdline.WrongUse("%w", err)
	}
	for _, flag := range []struct {
		name string
		add  func()
	}{
		{"grace", func() { part.Grace = cfg.Grace }},
		{"lease-grace", func() { part.LeaseGrace = cfg.LeaseGrace }},
		{"stop-signal", func() { part.StopSignal = cfg.StopSignal }},
		{"on-exit", func() { part.OnExit = cfg.OnExit }},
	} {
		flag.add()
		if err := part.Validate(); err != nil {
			return cmdline.WrongUse("--%s: %w", flag.name, err)
		}
	}
	return nil
}

func runChildren(ctx context.Context, c *cli.Command) error {
	output.NoticeIgnoredGroup(c)
	if err := cmdline.Required(c, "group", "topic"); err != nil {
		return err
	}
	command := c.Args().Slice()
	if len(command) == 0 {
		return cmdline.WrongUse("want a command after --; see: %s --help", cmdline.FullName(c))
	}
	cfg := runner.Config{Command: command, Grace: c.Duration("grace"), OnExit: runner.Policy(c.String("on-exit")), Prefix: c.Bool("prefix"),
		Watchdog: children.WatchdogArguments(c), Stdout: c.Writer, Stderr: output.ChildStderr(c), LeaseGrace: c.Duration("lease-grace")}
	var err error
	if cfg.StopSignal, err = parseSignal(c.String("stop-signal")); err != nil {
		return cmdline.WrongUse("--stop-signal: %w", err)
	}
	if c.Bool("preserve-status") && cfg.OnExit != runner.Stop {
		return cmdline.WrongUse("--preserve-status needs --on-exit stop")
	}
	if c.Bool(settings.UnreadyFlag) && c.String("http") == "" {
		return cmdline.WrongUse("--%s needs --http", settings.UnreadyFlag)
	}
	topics := map[string]int32{}
	for _, topic := range c.StringSlice("topic") {
		topics[topic] = int32(min(max(c.Int("streams"), -1), 1<<30))
	}
	cfg.Membership = membership.Config{Group: c.String("group"), ID: c.String("id"), SessionTimeout: c.Duration("session-timeout"),
		Subscription: membership.Subscription{Topics: topics}, Strategies: member.StrategyNames(c.String("strategy"))}
	cfg.Membership.RestartWindow, cfg.Membership.Address = c.Duration("restart-window"), c.String("advertise")
	cfg.Membership.Checkpoints = c.Bool("checkpoints")
	if cfg.Membership.RestartWindow > 0 && cfg.Membership.ID == "" {
		return cmdline.WrongUse("--restart-window needs --id")
	}
	if err := validate(cfg); err != nil {
		return err
	}
	pages, err := settings.ServeMemberPages(c)
	if err != nil {
		return err
	}
	defer pages.Close()
	defer children.ReapOrphans()()
	patience := connect.Patience{Unlimited: true, Waiting: pages.NoteWait}
	err = patience.WithClient(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		if err := cl.RefuseShare(ctx, c, connect.ShareNoJoin, cfg.Membership.Group); err != nil {
			return err
		}
		cfg.Membership.Store, cfg.Membership.Root, cfg.Membership.Logger = cl.Store, cl.Root, cl.Log
		cfg.Membership.Metrics = membership.NewMetrics()
		r, err := runner.New(cfg)
		if err != nil {
			return err
		}
		defer pages.Show(r, append(r.Metrics(), cfg.Membership.Metrics)...)()
		defer children.HurryAtSecondSignal(r.Hurry, cl.Log)()
		if cfg.Membership.Checkpoints {
			defer children.WarnOfUnread(c, "the checkpoints that were stored for it stay")
		}
		return cl.ExplainRefusal(ctx, cfg.Membership.Group, r.Run(ctx))
	})
	if exit, ok := errors.AsType[*runner.ExitError](err); ok && exit.Status != 0 && c.Bool("preserve-status") {
		return &cmdline.StatusError{Err: err, Status: exit.Status}
	}
	return err
}
