// Package eachgroup chooses the groups of a command, runs it for each of them, and prints the results together.
package eachgroup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
)

// AtOnce is how many groups a command works on at a time. Most of that time it waits.
const AtOnce = 8

// A Work is what a command does with each of its groups.
type Work[T any] struct {
	Do    func(ctx context.Context, group string) (*T, error) // it may return both
	Print func(io.Writer, *T)
}

// Outcome is an element of the list that a command prints for several groups.
type Outcome[T any] struct {
	Group  string  `json:"group"`
	Result *T      `json:"result"` // what the command prints for one group
	Error  *string `json:"error"`

	err error
}

// Run does the work and shows the results. One group that fails does not stop the others.
// With --match the result is a list even for one group, so that a script can rely on its form.
func (work Work[T]) Run(ctx context.Context, c *cli.Command, names []string) error {
	if c.Args().Len() == 1 {
		result, err := work.Do(ctx, names[0])
		if result == nil {
			return err
		}
		return errors.Join(err, output.Show(c, result, func(w io.Writer) { work.Print(w, result) }))
	}
	outcomes := work.doAll(ctx, c, names)
	var errs []error
	var failed []string
	for _, o := range outcomes {
		if o.err == nil {
			continue
		}
		err := o.err
		if c.IsSet("match") {
			err = nameFailure(o.Group, err)
		}
		errs = append(errs, err)
		failed = append(failed, safetext.Name(o.Group))
	}
	if len(failed) > 0 {
		errs = append(errs, fmt.Errorf("%d of %s failed: %s", len(failed), safetext.Count(len(names), "group"), safetext.List(failed, output.ShownTroubles)))
	}
	return errors.Join(append(errs, output.Show(c, outcomes, func(w io.Writer) { work.printAll(w, outcomes) }))...)
}

// nameFailure returns the error of a group that a pattern has chosen, beginning with the group's name.
func nameFailure(group string, err error) error {
	// Other groups may have changed, so the command must not end as a wrong use, which does nothing.
	if _, wrongUse := errors.AsType[*cmdline.UsageError](err); wrongUse {
		err = errors.New(err.Error())
	}
	prefix := "group " + safetext.Name(group) + ": "
	if strings.HasPrefix(err.Error(), prefix) {
		return err
	}
	return fmt.Errorf("%s%w", prefix, err)
}

func (work Work[T]) printAll(w io.Writer, outcomes []Outcome[T]) {
	for i, o := range outcomes {
		if i > 0 {
			fmt.Fprintln(w)
		}
		if o.Result == nil {
			output.Say(w, "group %s: %v", safetext.Name(o.Group), o.err)
		} else {
			work.Print(w, o.Result)
		}
	}
}

// doAll reports its progress on stderr.
func (work Work[T]) doAll(ctx context.Context, c *cli.Command, names []string) []Outcome[T] {
	outcomes := make([]Outcome[T], len(names))
	var done atomic.Int64
	stop := output.ShowProgress(ctx, c, func() string { return fmt.Sprintf("%d of %s done", done.Load(), safetext.Count(len(names), "group")) })
	defer stop()
	var workers sync.WaitGroup
	tokens := make(chan struct{}, AtOnce)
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

func (work Work[T]) doOne(ctx context.Context, group string) Outcome[T] {
	o := Outcome[T]{Group: group}
	o.Result, o.err = work.Do(ctx, group)
	if o.err != nil {
		o.Error = new(o.err.Error())
	}
	return o
}
