// Package app has the tree of all commands, and runs a command line.
package app

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/commands/acls"
	"github.com/muster-io/muster/cmd/muster/internal/commands/agent"
	"github.com/muster-io/muster/cmd/muster/internal/commands/brokers"
	"github.com/muster-io/muster/cmd/muster/internal/commands/cluster"
	"github.com/muster-io/muster/cmd/muster/internal/commands/consume"
	"github.com/muster-io/muster/cmd/muster/internal/commands/cutover"
	"github.com/muster-io/muster/cmd/muster/internal/commands/demo"
	"github.com/muster-io/muster/cmd/muster/internal/commands/groups"
	"github.com/muster-io/muster/cmd/muster/internal/commands/offsets"
	"github.com/muster-io/muster/cmd/muster/internal/commands/produce"
	"github.com/muster-io/muster/cmd/muster/internal/commands/registry"
	"github.com/muster-io/muster/cmd/muster/internal/commands/run"
	"github.com/muster-io/muster/cmd/muster/internal/commands/server"
	"github.com/muster-io/muster/cmd/muster/internal/commands/status"
	"github.com/muster-io/muster/cmd/muster/internal/commands/topics"
	"github.com/muster-io/muster/cmd/muster/internal/commands/users"
	"github.com/muster-io/muster/cmd/muster/internal/complete"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/safetext"
)

// Run is Main without the process around it.
func Run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	return runLine(ctx, args, stdin, stdout, logqueue.New(stderr))
}

// runLine runs a command line, and returns its exit status.
func runLine(ctx context.Context, args []string, stdin io.Reader, stdout io.Writer, stderr *logqueue.Queue) int {
	root := Root()
	l := cmdline.Parse(root, complete.TranslateOld(args[1:]))
	defer flushStderr(ctx, l.Command, stderr)
	err := dispatch(ctx, root, l, stdin, stdout, stderr)
	if err == nil {
		return 0
	}
	if !readerLeft(err) {
		// Indented, a newline within a name cannot pass for another message.
		fmt.Fprintln(stderr.Vital(), "muster:", strings.NewReplacer("\n", "\n  ", "\t", `\t`).Replace(safetext.EscapeLines(err.Error())))
	}
	if usage, ok := errors.AsType[*cmdline.UsageError](err); ok {
		return usage.Status
	}
	if passed, ok := errors.AsType[*cmdline.StatusError](err); ok {
		return passed.Status
	}
	return cmdline.ExitFailed
}

// dispatch runs the command that l names.
func dispatch(ctx context.Context, root *cli.Command, l *cmdline.Line, stdin io.Reader, stdout, stderr io.Writer) error {
	switch {
	case l.Version:
		l = cmdline.Parse(root, []string{"version", "--output", output.Wide})
	case l.Help, l.Err == nil && cmdline.IsMenu(l.Command):
		return cmdline.PrintHelp(stdout, l.Command)
	case l.Err == nil:
		l.Err = cmdline.CheckEnvironment(l.Command)
	}
	if l.Err != nil {
		return l.Command.OnUsageError(ctx, l.Command, l.Err, false)
	}
	p, err := profile.Apply(l)
	if err != nil {
		return err
	}
	c := l.Command
	c.Reader, c.Writer, c.ErrWriter, c.Metadata["profile"] = stdin, stdout, stderr, p
	return l.Run(ctx, output.NameFlagsInErrors(c.Action))
}

// readerLeft reports whether err says only that stdout is a pipe without a reader, as after head.
func readerLeft(err error) bool {
	switch e := err.(type) {
	case *os.PathError:
		return e.Path == os.Stdout.Name() && errors.Is(e, syscall.EPIPE)
	case interface{ Unwrap() error }:
		return readerLeft(e.Unwrap())
	case interface{ Unwrap() []error }:
		return !slices.ContainsFunc(e.Unwrap(), func(err error) bool { return !readerLeft(err) })
	}
	return false
}

// Root returns the tree of all commands.
func Root() *cli.Command {
	root := &cli.Command{
		Name:  cmdline.ProgramName,
		Usage: "Kafka's consumer coordination on etcd",
		Description: `Options may stand anywhere before "--". These shortcuts work too:
  doctor               registry doctor
  status GROUP         groups describe GROUP
  lag GROUP            offsets lag GROUP
  get topics [NAME]    topics list or describe; also groups, brokers, users
  help COMMAND         COMMAND --help`,
		Commands: []*cli.Command{
			server.Command(),
			agent.Command(),
			status.Command(),
			server.RecoverCommand(),
			demo.Command(),
			demo.ChildCommand(),
			topics.Command(),
			produce.Command(),
			consume.Command(),
			run.Command(),
			run.WatchdogCommand(),
			groups.Command(),
			offsets.Command(),
			cutover.Command(),
			brokers.Command(),
			cluster.Command(),
			cluster.ProfilesCommand(),
			users.Command(),
			acls.Command(),
			registry.Command(),
			complete.ScriptCommand(),
			complete.CandidatesCommand(Root),
			manCommand(),
			versionCommand(),
		},
	}
	prepare(root)
	return root
}

// prepare gives c and the commands below it what all commands share.
func prepare(c *cli.Command) {
	if c.OnUsageError == nil {
		c.OnUsageError = cmdline.OnUsageError
	}
	for _, sub := range c.Commands {
		cmdline.SetParent(sub, c)
		cmdline.AddSynonyms(c, sub)
		prepare(sub)
	}
	c.UsageText = examplesOf(c)
}
