package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/safetext"
)

const programName = "muster"

// Exit statuses.
const (
	exitFailed   = 1
	exitWrongUse = 2
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	// After the first signal the default is back: a second one ends the process.
	context.AfterFunc(ctx, stop)
	// A reader that has gone away is an error of the write, not the end of a
	// process that still has partitions to give up.
	signal.Ignore(syscall.SIGPIPE)
	os.Exit(run(ctx, os.Args, os.Stdin, os.Stdout, os.Stderr))
}

// run is main without the process around it.
func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	err := dispatch(ctx, args[1:], stdin, stdout, stderr)
	if err == nil {
		return 0
	}
	if !readerLeft(err) {
		// Indented, a newline within a name cannot pass for another message.
		fmt.Fprintln(stderr, "muster:", strings.NewReplacer("\n", "\n  ", "\t", `\t`).Replace(safetext.EscapeLines(err.Error())))
	}
	if usage, ok := errors.AsType[*usageError](err); ok {
		return usage.status
	}
	return exitFailed
}

// dispatch runs the command that words name.
func dispatch(ctx context.Context, words []string, stdin io.Reader, stdout, stderr io.Writer) error {
	root := rootCommand()
	l := parseCommandLine(root, oldCompletion(words))
	switch {
	case l.version:
		l = parseCommandLine(root, []string{"version", "--output", outputWide})
	case l.help, l.err == nil && isMenu(l.command):
		return printHelp(stdout, l.command)
	case l.err != nil:
		return l.command.OnUsageError(&cli.Context{Command: l.command}, l.err, false)
	}
	p, err := l.applyProfile()
	if err != nil {
		return err
	}
	// The app is the one command, so that package cli takes no argument for a subcommand.
	c := l.command
	app := &cli.App{
		Name: c.Name, HelpName: c.HelpName, ArgsUsage: c.ArgsUsage, Flags: c.Flags,
		Before: c.Before, Action: completeErrors(c.Action), After: c.After, OnUsageError: c.OnUsageError,
		Reader: stdin, Writer: stdout, ErrWriter: stderr,
		Metadata:       map[string]any{"profile": p},
		HideHelp:       true,
		ExitErrHandler: func(*cli.Context, error) {}, // run prints and chooses the status
		// A comma is part of a value: cleanup.policy=compact,delete.
		DisableSliceFlagSeparator: true,
	}
	return app.RunContext(ctx, l.words())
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

// untilStopped is for a command that goes on until a signal: to be told to stop before
// it has begun is no failure either.
func untilStopped(action cli.ActionFunc) cli.ActionFunc {
	return func(c *cli.Context) error {
		err := action(c)
		if c.Context.Err() != nil && errors.Is(err, context.Canceled) {
			return nil
		}
		return err
	}
}

// usageError is a call that cannot be meant as it stands.
type usageError struct {
	err    error
	status int
}

func (e *usageError) Error() string { return e.err.Error() }
func (e *usageError) Unwrap() error { return e.err }

func wrongUse(format string, args ...any) error {
	return &usageError{fmt.Errorf(format, args...), exitWrongUse}
}

// rootCommand returns the tree of all commands.
func rootCommand() *cli.Command {
	root := &cli.Command{
		Name:     programName,
		HelpName: programName,
		Usage:    "Kafka's consumer coordination on etcd",
		Description: `Options may stand anywhere before "--". These shortcuts work too:
  doctor               registry doctor
  status GROUP         groups describe GROUP
  lag GROUP            offsets lag GROUP
  get topics [NAME]    topics list or describe; also groups, brokers, users
  help COMMAND         COMMAND --help`,
		Subcommands: []*cli.Command{
			serverCommand(),
			statusCommand(),
			recoverCommand(),
			demoCommand(),
			demoChildCommand(),
			topicsCommand(),
			produceCommand(),
			consumeCommand(),
			runCommand(),
			watchdogCommand(),
			groupsCommand(),
			offsetsCommand(),
			cutoverCommand(),
			brokersCommand(),
			clusterCommand(),
			usersCommand(),
			aclsCommand(),
			registryCommand(),
			completionCommand(),
			candidatesCommand(),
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
		c.OnUsageError = onUsageError
	}
	for _, sub := range c.Subcommands {
		sub.HelpName = c.HelpName + " " + sub.Name
		addSynonyms(c, sub)
		prepare(sub)
	}
	c.UsageText = examplesOf(c)
}

func onUsageError(c *cli.Context, err error, _ bool) error {
	return wrongUse("%w; see: %s --help", err, c.Command.HelpName)
}

// oneArgument returns the command's only argument.
func oneArgument(c *cli.Context, what string) (string, error) {
	if c.Args().Len() != 1 {
		return "", wrongUse("want one argument, %s", what)
	}
	return c.Args().First(), nil
}

func noArguments(c *cli.Context) error {
	if c.Args().Present() {
		return wrongUse("unexpected argument %q; see: %s --help", c.Args().First(), c.Command.HelpName)
	}
	return nil
}

// required refuses a call without a flag that has no default.
func required(c *cli.Context, flags ...string) error {
	for _, f := range flags {
		if !c.IsSet(f) {
			return wrongUse("--%s is required; see: %s --help", f, c.Command.HelpName)
		}
	}
	return nil
}
