// Package cmdline sorts the words of a command line, checks arguments, and prints help.
package cmdline

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/internal/base/textfile"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/registry"
)

// CommaValues returns the values of a flag that may be repeated and takes commas.
func CommaValues(c *cli.Command, flag string) (values []string) {
	for _, list := range c.StringSlice(flag) {
		for value := range strings.SplitSeq(list, ",") {
			values = append(values, strings.TrimSpace(value))
		}
	}
	return values
}

// Trimmed configures a flag whose values lose the spaces around them.
func Trimmed() cli.StringConfig { return cli.StringConfig{TrimSpace: true} }

// Env is the environment variable of a flag.
func Env(flag string) string {
	return "MUSTER_" + strings.ToUpper(strings.ReplaceAll(strings.ReplaceAll(flag, "-", "_"), ".", "_"))
}

// GroupEnv is the environment variable of --group. Below muster run, that variable tells a child of
// its parent's group, and so it counts only if the child has changed it.
func GroupEnv() []string {
	if parents, below := os.LookupEnv("MUSTER_RUN_GROUP"); below && parents == os.Getenv("MUSTER_GROUP") {
		return nil
	}
	return []string{Env("group")}
}

// GroupArguments returns the command's arguments, which are names of groups, each once.
func GroupArguments(c *cli.Command) ([]string, error) {
	for _, name := range c.Args().Slice() {
		if err := registry.ValidateGroupName(name); err != nil {
			return nil, WrongUse("%w", err)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(c.Args().Slice()))), nil
}

// GroupArgument returns the command's only argument, the name of a group.
func GroupArgument(c *cli.Command) (string, error) {
	name, err := OneArgument(c, "the group's name; see: muster groups list")
	if err != nil {
		return "", err
	}
	if err := registry.ValidateGroupName(name); err != nil {
		return "", WrongUse("%w", err)
	}
	return name, nil
}

// OneLine joins errors in a line.
func OneLine(errs []error) error {
	if len(errs) < 2 {
		return errors.Join(errs...)
	}
	text := make([]string, len(errs))
	for i, err := range errs {
		text[i] = err.Error()
	}
	return errors.New(strings.Join(text, "; "))
}

// ProgramName is the name of the root command.
const ProgramName = "muster"

// FullName returns the words that run c, such as "muster groups list". Package cli knows them only if
// it has found the command itself.
func FullName(c *cli.Command) string {
	name, _ := c.Metadata["name"].(string)
	return cmp.Or(name, c.Name)
}

// SetParent makes c's full name that of a command below parent.
func SetParent(c, parent *cli.Command) {
	c.Metadata = map[string]any{"name": FullName(parent) + " " + c.Name}
}

// Exit statuses.
const (
	ExitFailed   = 1
	ExitWrongUse = 2
)

// UntilStopped is for a command that goes on until a signal: to be told to stop before
// it has begun is no failure either.
func UntilStopped(action cli.ActionFunc) cli.ActionFunc {
	return func(ctx context.Context, c *cli.Command) error {
		err := action(ctx, c)
		if ctx.Err() != nil && errors.Is(err, context.Canceled) {
			return nil
		}
		return err
	}
}

// UsageError is a call that cannot be meant as it stands.
type UsageError struct {
	err    error
	Status int
}

func (e *UsageError) Error() string { return e.err.Error() }

func (e *UsageError) Unwrap() error { return e.err }

// StatusError is a failure that ends the program with another status than ExitFailed.
type StatusError struct {
	Err    error
	Status int
}

func (e *StatusError) Error() string { return e.Err.Error() }

func (e *StatusError) Unwrap() error { return e.Err }

// WrongUse returns an error that ends the program with ExitWrongUse.
func WrongUse(format string, args ...any) error {
	return &UsageError{fmt.Errorf(format, args...), ExitWrongUse}
}

// OnUsageError points from a mistake to the command's help.
func OnUsageError(_ context.Context, c *cli.Command, err error, _ bool) error {
	return WrongUse("%w; see: %s --help", err, FullName(c))
}

// OneArgument returns the command's only argument.
func OneArgument(c *cli.Command, what string) (string, error) {
	if c.Args().Len() != 1 {
		return "", WrongUse("want one argument, %s", what)
	}
	return c.Args().First(), nil
}

// NoArguments refuses any argument.
func NoArguments(c *cli.Command) error {
	if c.Args().Present() {
		return WrongUse("unexpected argument %q; see: %s --help", c.Args().First(), FullName(c))
	}
	return nil
}

// Required refuses a call without a flag that has no default.
func Required(c *cli.Command, flags ...string) error {
	for _, f := range flags {
		if !c.IsSet(f) {
			return WrongUse("--%s is required; see: %s --help", f, FullName(c))
		}
	}
	return nil
}

// OpenInput opens a file, or stdin for "-". A signal ends each wait for it.
func OpenInput(ctx context.Context, c *cli.Command, name string) (io.ReadCloser, error) {
	if name == "-" {
		return textfile.Borrow(ctx, c.Reader), nil
	}
	return textfile.Open(ctx, name)
}

// StartError keeps the message to one line and the status to 1.
func StartError(err error) error {
	return errors.New(strings.ReplaceAll(err.Error(), "\n", "; "))
}

// ListItems splits text at commas and spaces.
func ListItems(text string) []string { return strings.Fields(strings.ReplaceAll(text, ",", " ")) }

// SomeGroups is GroupArguments for a command that needs at least one.
func SomeGroups(c *cli.Command) ([]string, error) {
	if c.NArg() > 1 {
		return GroupArguments(c)
	}
	name, err := GroupArgument(c)
	return []string{name}, err
}

// ForceReadersFlag is the --force of a command that refuses a group with a reader that never registers.
func ForceReadersFlag() cli.Flag { return ForceFlag(string(authority.ByReaders)) }

// ForceFlag is the --force of a command with one refusal that can be overridden.
func ForceFlag(refusal string) cli.Flag {
	return &cli.StringFlag{Name: "force", Usage: "override the refusal with this `NAME`: " + refusal, Action: func(_ context.Context, _ *cli.Command, name string) error {
		if name != refusal {
			return WrongUse("--force %q: want %s", name, refusal)
		}
		return nil
	}}
}
