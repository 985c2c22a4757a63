package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/registry"
)

const (
	// groupsAtOnce is how many groups a command works on at a time. Most of that time it waits.
	groupsAtOnce = 8
	// progressInterval is the time between two lines about unfinished work.
	progressInterval = 2 * time.Second
)

// groupArguments returns the names of one or more groups, each once.
func groupArguments(c *cli.Context) (names []string, err error) {
	if c.Args().Len() <= 1 {
		name, err := groupArgument(c)
		return []string{name}, err
	}
	seen := map[string]bool{}
	for _, name := range c.Args().Slice() {
		if err := registry.ValidateGroupName(name); err != nil {
			return nil, wrongUse("%w", err)
		}
		// "migrate billing rollback" must not migrate.
		if c.Command.Name == "migrate" && slices.Contains([]string{"status", "advance", "rollback"}, name) {
			return nil, wrongUse("%s must come before the groups; see: %s --help", name, c.Command.HelpName)
		}
		if !seen[name] {
			seen[name], names = true, append(names, name)
		}
	}
	return names, nil
}

// A groupWork is what a command does with each of its groups.
type groupWork[T any] struct {
	do    func(ctx context.Context, group string) (*T, error) // it may return both
	print func(io.Writer, *T)
}

// groupOutcome is an element of the list that a command prints for several groups.
type groupOutcome[T any] struct {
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
		return errors.Join(err, show(c, result, func(w io.Writer) { work.print(w, result) }))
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
		errs = append(errs, fmt.Errorf("%d of %s failed: %s", len(failed), safetext.Count(len(names), "group"), safetext.List(failed, shownTroubles)))
	}
	return errors.Join(append(errs, show(c, outcomes, func(w io.Writer) { work.printAll(w, outcomes) }))...)
}

func (work groupWork[T]) printAll(w io.Writer, outcomes []groupOutcome[T]) {
	for i, o := range outcomes {
		if i > 0 {
			fmt.Fprintln(w)
		}
		if o.Result == nil {
			say(w, "group %s: %v", safetext.Name(o.Group), o.err)
		} else {
			work.print(w, o.Result)
		}
	}
}

// doAll reports its progress on stderr.
func (work groupWork[T]) doAll(ctx context.Context, c *cli.Context, names []string) []groupOutcome[T] {
	outcomes := make([]groupOutcome[T], len(names))
	todo, done := make(chan int, len(names)), make(chan int)
	for i := range names {
		todo <- i
	}
	close(todo)
	var workers sync.WaitGroup
	defer workers.Wait()
	for range groupsAtOnce {
		workers.Go(func() {
			for i := range todo {
				outcomes[i] = work.doOne(ctx, names[i])
				done <- i
			}
		})
	}
	tick := time.NewTicker(progressInterval)
	defer tick.Stop()
	finished := make([]bool, len(names))
	for count := 0; count < len(names); {
		select {
		case i := <-done:
			finished[i] = true
			count++
		case <-tick.C:
			notice(c, "%d of %s done; waiting for %s", count, safetext.Count(len(names), "group"), safetext.Name(names[slices.Index(finished, false)]))
		}
	}
	return outcomes
}

func (work groupWork[T]) doOne(ctx context.Context, group string) groupOutcome[T] {
	o := groupOutcome[T]{Group: group}
	o.Result, o.err = work.do(ctx, group)
	if o.err != nil {
		o.Error = new(o.err.Error())
	}
	return o
}
