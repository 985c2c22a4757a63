package consume

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/children"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/rebalance/run"
	"github.com/muster-io/muster/registry"
)

const defaultBatchWait = time.Second

func execFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "exec", Usage: "run this shell `COMMAND` for each batch of one partition, with the records on its stdin; status 0 commits them, and otherwise they come again; needs --group"},
		&cli.IntFlag{Name: "batch", Value: 1000, Usage: "with --exec, give a command at most `N` records"},
		&cli.DurationFlag{Name: "batch-wait", Value: defaultBatchWait, Usage: "with --exec, how long the first record of a batch waits for more"},
		&cli.DurationFlag{Name: "grace", Value: children.DefaultGrace, Usage: "with --exec, how long a running command has to finish at a hand-over or a stop, before it is killed"},
	}
}

func checkExecFlags(c *cli.Command, cfg consumer.Config) error {
	if !c.IsSet("exec") {
		for _, flag := range execFlags() {
			if name := flag.Names()[0]; c.IsSet(name) {
				return cmdline.WrongUse("--%s needs --exec", name)
			}
		}
		return nil
	}
	switch {
	case !c.IsSet("group"):
		return cmdline.WrongUse("--exec needs --group")
	case strings.TrimSpace(c.String("exec")) == "":
		return cmdline.WrongUse("--exec: want a shell command")
	case cfg.ManualCommit:
		return cmdline.WrongUse("--exec commits what its command has finished, so it cannot have auto.commit.enable=false")
	case c.Int("batch") < 1:
		return cmdline.WrongUse("--batch %d: want at least 1", c.Int("batch"))
	}
	for _, name := range []string{"batch-wait", "grace"} {
		if c.Duration(name) < 0 {
			return cmdline.WrongUse("--%s %s: want 0 or more", name, c.Duration(name))
		}
	}
	return nil
}

// newExecConsumer returns a consumer that passes its batches to commands, and the function that runs it until ctx ends.
func newExecConsumer(ctx context.Context, c *cli.Command, cfg consumer.Config, p *recordPrinter) (*consumer.Consumer, func() error, error) {
	runner, err := run.ForBatches(run.Config{
		Membership: membership.Config{Group: cfg.Group, Logger: cfg.Logger},
		Command:    []string{"/bin/sh", "-c", c.String("exec")},
		Grace:      c.Duration("grace"),
		Watchdog:   children.WatchdogArguments(c),
		Stdout:     c.Writer,
		Stderr:     output.ChildStderr(c),
	})
	if err != nil {
		return nil, nil, err
	}
	streams := cfg.Streams
	for _, n := range cfg.Topics {
		streams = n // all topics have the same number
	}
	e := &executor{
		recordPrinter: p,
		runner:        runner,
		grace:         c.Duration("grace"),
		stopping:      ctx.Done(),
		streams:       make(chan struct{}, streams),
		admitted:      map[registry.Partition]*admission{},
		returned:      make(chan struct{}),
		lines:         c.Int("batch") > 1 && !c.IsSet("format") && !c.IsSet("output"),
		finite:        watchesReading(c) || c.IsSet("max-messages"),
	}
	cfg.Retry = true
	cfg.Listener.Registered = runner.Registered
	batching := consumer.Batching{Records: int(min(int64(c.Int("batch")), p.left)), Wait: batchWait(c), Gate: e}
	cons, err := consumer.NewBatch(cfg, batching, e.execBatch)
	return cons, func() error {
		defer children.ReapOrphans()()
		defer children.HurryAtSecondSignal(runner.Hurry, cfg.Logger)()
		defer func() {
			if p.Printed.Load() > 0 { // otherwise the output is that of failed commands, whose records come again
				children.WarnOfUnread(c, "the group does not repeat the records of the commands that have succeeded")
			}
		}()
		err := runner.Run(ctx, cons)
		e.mu.Lock()
		defer e.mu.Unlock()
		return cmp.Or(err, e.refusal)
	}, err
}

// batchWait returns --batch-wait, or less if the last batches would hold up -e or run into --timeout.
func batchWait(c *cli.Command) time.Duration {
	wait := c.Duration("batch-wait")
	if c.Bool("exit-at-end") {
		wait = min(wait, defaultBatchWait)
	}
	if timeout := c.Duration("timeout"); watchesReading(c) && timeout > 0 {
		wait = min(wait, timeout/2)
	}
	return max(wait, time.Nanosecond) // the consumer takes 0 for its default
}

// An executor decides which batches start, and runs their commands. With -c, a batch reserves its part
// of the remaining records, and returns that part if its command fails.
type executor struct {
	*recordPrinter
	runner   *run.BatchRunner
	grace    time.Duration
	stopping <-chan struct{}
	streams  chan struct{} // has a token for each busy stream
	inputs   sync.Pool     // of *[]byte
	lines    bool          // the command can tell the records apart only by the newlines between them
	finite   bool          // the run is meant to end, so it does not wait for an operator

	// The printer's mu guards these.
	admitted map[registry.Partition]*admission
	reserved int64         // the records of the admitted batches
	returned chan struct{} // closed and replaced when an admitted batch ends
	refusal  error         // why a finite run has stopped
}

// An admission is a batch that has a stream.
type admission struct {
	o        *membership.Ownership
	records  int64
	finished bool
}

// StopLimit implements consumer.Gate.
func (e *executor) StopLimit() time.Duration { return e.grace + run.LeaveMargin }

// Isolates implements consumer.Gate. The records before a refused one are still finished.
func (e *executor) Isolates(value []byte) bool { return e.lines && bytes.IndexByte(value, '\n') >= 0 }

var errNewline = errors.New(`the value has a newline, so the command would take it for several records; ` +
	`use -o json or --batch 1, or pass it as it is with -f '%s\n'`)

// refuse stops the record's partition, or the whole run if that is finite.
func (e *executor) refuse(r *consumer.Record) error {
	if !e.finite {
		return errNewline
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.refusal = cmp.Or(e.refusal, fmt.Errorf("--exec: %s offset %d: %w", safetext.Partition(r.Partition.Topic, r.Partition.Number), r.Offset, errNewline))
	return consumer.ErrStop
}

// Admit implements consumer.Gate.
func (e *executor) Admit(o *membership.Ownership, records int) (admitted int, done func()) {
	select {
	case e.streams <- struct{}{}:
	case <-o.Revoked():
		return 0, nil
	case <-o.Context().Done():
		return 0, nil
	case <-e.stopping:
		return 0, nil
	}
	for {
		a, returned := e.reserveRecords(o, int64(records))
		if a != nil {
			return int(a.records), func() { e.endAdmission(a) }
		}
		select {
		case <-returned:
			continue
		case <-o.Revoked():
		case <-o.Context().Done():
		case <-e.stopping:
		}
		<-e.streams
		return 0, nil
	}
}

// reserveRecords returns an admission or, if other batches have all that -c allows, a channel to wait on.
func (e *executor) reserveRecords(o *membership.Ownership, records int64) (*admission, <-chan struct{}) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.left == e.reserved {
		return nil, e.returned
	}
	a := &admission{o: o, records: min(records, e.left-e.reserved)}
	e.reserved += a.records
	e.admitted[o.Partition] = a
	e.Writing.Store(true) // a slow command, like a slow reader, does not count for --timeout
	return a, nil
}

func (e *executor) endAdmission(a *admission) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.admitted, a.o.Partition)
	e.Writing.Store(len(e.admitted) > 0)
	e.reserved -= a.records
	if a.finished {
		e.left -= a.records
		e.Printed.Add(a.records)
	}
	if e.left == 0 {
		e.stop()
	}
	close(e.returned)
	e.returned = make(chan struct{})
	<-e.streams
}

// execBatch is the consumer's handler.
func (e *executor) execBatch(_ context.Context, batch []*consumer.Record) error {
	if e.Isolates(batch[0].Value) {
		return e.refuse(batch[0])
	}
	e.mu.Lock()
	a := e.admitted[batch[0].Partition]
	e.mu.Unlock()
	var input []byte
	if kept, ok := e.inputs.Get().(*[]byte); ok {
		input = (*kept)[:0]
	}
	defer e.inputs.Put(&input)
	last := 0
	for _, r := range batch {
		last = len(input)
		input = e.format.Print(input, r)
	}
	err := e.runner.Exec(a.o, batch[0].Offset, input, last)
	a.finished = err == nil
	return err
}
