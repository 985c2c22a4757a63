package consume

import (
	"cmp"
	"context"
	"errors"
	"io"
	"math"
	"sync"
	"syscall"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/reading"
	"github.com/muster-io/muster/cmd/muster/internal/records"
	"github.com/muster-io/muster/cmd/muster/internal/terminal"
	"github.com/muster-io/muster/internal/base/outflow"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/rebalance/consumer"
)

// maxKeptLine is the largest buffer that is kept for the next record.
const maxKeptLine = 4 << 20

// recordPrinter writes each record with one write. The record counts as consumed when
// the write has returned. A pipeFeeder or an executor may print in its place.
type recordPrinter struct {
	out    io.Writer
	format records.Format
	period *reading.Period    // nil prints all records
	stop   context.CancelFunc // makes the consumer leave

	reading.Output

	mu   sync.Mutex
	left int64 // records to print
	line []byte
}

func newRecordPrinter(c *cli.Command) (p *recordPrinter, err error) {
	p = &recordPrinter{out: c.Writer, left: math.MaxInt64}
	if c.IsSet("max-messages") {
		p.left = c.Int64("max-messages")
		if p.left < 1 {
			return nil, cmdline.WrongUse("--max-messages %d: want at least 1", p.left)
		}
	}
	switch form := reading.OutputFormat(c); {
	case form == reading.OutputText:
		if p.format, err = records.ParseFormat(c.String("format")); err != nil {
			return nil, cmdline.WrongUse("--format: %w", err)
		}
		if terminal.Is(p.out) && !c.IsSet("exec") {
			p.format = p.format.Escaped()
		}
	case form != output.JSON:
		return nil, cmdline.WrongUse("--output %q: want text or json, or an offset as in --offset", form)
	case c.IsSet("format"):
		return nil, cmdline.WrongUse("want either --format or --output json")
	default:
		p.format = records.Format{records.AppendRecordJSON}
	}
	return p, nil
}

// newPrintingConsumer returns a consumer that writes to stdout, and the function that runs it until ctx ends.
func newPrintingConsumer(ctx context.Context, c *cli.Command, cfg consumer.Config, p *recordPrinter) (*consumer.Consumer, func() error, error) {
	// A write to a blocked stdout may never return. The command exits as soon as it has left, which ends that write.
	cfg.LeaveTimeout = consumer.DefaultLeaveTimeout
	if pipe := outflow.PipeOf(p.out); pipe != nil && c.IsSet("group") && !cfg.ManualCommit {
		return newPipeConsumer(ctx, c, cfg, newPipeFeeder(ctx, p, pipe, cfg.Logger))
	}
	var cons *consumer.Consumer
	cons, err := consumer.New(cfg, func(ctx context.Context, r *consumer.Record) error {
		if !p.period.Admits(cons, r) {
			return nil
		}
		return p.print(ctx, r)
	})
	return cons, func() error { return cons.Run(ctx) }, err
}

// newPipeConsumer is newPrintingConsumer for a member of a group whose stdout is a pipe.
func newPipeConsumer(ctx context.Context, c *cli.Command, cfg consumer.Config, f *pipeFeeder) (*consumer.Consumer, func() error, error) {
	cfg.MaxBufferedBytes = cmp.Or(cfg.MaxBufferedBytes, heldBytes)
	cons, err := consumer.New(cfg, f.enqueue)
	return cons, func() error {
		// A stop does not end the wait for a round that is in the pipe, because the reader may still finish it.
		feeding, cancel := context.WithCancel(context.WithoutCancel(ctx))
		var feeder sync.WaitGroup
		feeder.Go(func() { f.feed(feeding) })
		err := cons.Run(ctx)
		f.stop()
		cancel()
		feeder.Wait()
		if f.unfinished > 0 {
			output.Notice(c, "the pipe's reader has left, and may not have finished the last %s, which the group therefore reads again; "+
				"a reader that goes on to the end of its input finishes all records",
				safetext.Count(f.unfinished, "record"))
		}
		return err
	}, err
}

func (p *recordPrinter) print(_ context.Context, r *consumer.Record) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.left == 0 {
		return consumer.ErrStop
	}
	line := p.format.Print(p.line[:0], r)
	if cap(line) <= maxKeptLine {
		p.line = line
	}
	// Set before the check, so that no write begins unseen after the consumer has left.
	p.Writing.Store(true)
	defer p.Writing.Store(false)
	// Checked last, to leave the least time in which the partition can be lost.
	if !r.Owned() {
		return consumer.ErrNotOwned
	}
	if _, err := p.out.Write(line); errors.Is(err, syscall.EPIPE) {
		return consumer.ErrStop
	} else if err != nil {
		return err
	}
	p.Printed.Add(1)
	p.left--
	if p.left == 0 {
		p.stop()
	}
	return nil
}
