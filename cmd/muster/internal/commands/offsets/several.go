package offsets

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/safetext"
)

// groupsAtOnce is how many groups a command works on at a time. Most of that time it waits.
const groupsAtOnce = 8

// someGroups is cmdline.GroupArguments for a command that needs at least one.
func someGroups(c *cli.Context) ([]string, error) {
	if c.Args().Len() <= 1 {
		name, err := cmdline.GroupArgument(c)
		return []string{name}, err
	}
	for _, word := range []string{"status", "advance", "rollback"} { // "migrate billing rollback" must not migrate
		if c.Command.Name == "migrate" && slices.Contains(c.Args().Slice(), word) {
			return nil, cmdline.WrongUse("%s must come before the groups; see: %s --help", word, c.Command.HelpName)
		}
	}
	return cmdline.GroupArguments(c)
}

// A groupWork is what a command does with each of its groups.
type groupWork[T any] struct {
	do    func(ctx context.Context, group string) (*T, error) // it may return both
	print func(io.Writer, *T)
}

// GroupOutcome is an element of the list that a command prints for several groups.
type GroupOutcome[T any] struct {
	Group  string  `json:"group"`
	Result *T      `json:"result"` // what the command prints for one group
	Error  *string `json:"error"`

	err error
}

// run does the work and shows the results. One group that fails does not stop the others.
func (work groupWork[T]) run(ctx context.Context, c *cli.Context, names []string) error {
	if c.Args().Len() == 1 {
		result, err := work.do(ctx, names[0])
		if result == nil {
			return err
		}
		return errors.Join(err, output.Show(c, result, func(w io.Writer) { work.print(w, result) }))
	}
	outcomes := work.doAll(ctx, c, names)
	var errs []error
	var failed []string
	for _, o := range outcomes {
		if o.err != nil {
			errs, failed = append(errs, o.err), append(failed, safetext.Name(o.Group))
		}
	}
	if len(failed) > 0 {
		errs = append(errs, fmt.Errorf("%d of %s failed: %s", len(failed), safetext.Count(len(names), "group"), safetext.List(failed, output.ShownTroubles)))
	}
	return errors.Join(append(errs, output.Show(c, outcomes, func(w io.Writer) { work.printAll(w, outcomes) }))...)
}

func (work groupWork[T]) printAll(w io.Writer, outcomes []GroupOutcome[T]) {
	for i, o := range outcomes {
		if i > 0 {
			fmt.Fprintln(w)
		}
		if o.Result == nil {
			output.Say(w, "group %s: %v", safetext.Name(o.Group), o.err)
		} else {
			work.print(w, o.Result)
		}
	}
}

// doAll reports its progress on stderr.
func (work groupWork[T]) doAll(ctx context.Context, c *cli.Context, names []string) []GroupOutcome[T] {
	outcomes := make([]GroupOutcome[T], len(names))
	var done atomic.Int64
	stop := output.ShowProgress(ctx, c, func() string { return fmt.Sprintf("%d of %s done", done.Load(), safetext.Count(len(names), "group")) })
	defer stop()
	var workers sync.WaitGroup
	tokens := make(chan struct{}, groupsAtOnce)
	for i, name := range names {
		tokens <- struct{}{}
		workers.Go(func() {
			outcomes[i] = work.doOne(ctx, name)
			done.Add(1)
			<-tokens
		})
	}
	workers.Wait()
	return outcomes
}

func (work groupWork[T]) doOne(ctx context.Context, group string) GroupOutcome[T] {
	o := GroupOutcome[T]{Group: group}
	o.Result, o.err = work.do(ctx, group)
	if o.err != nil {
		o.Error = new(o.err.Error())
	}
	return o
}
