package run

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"

	"github.com/muster-io/muster/internal/base/outflow"
)

// maxCheckpointLine bounds what is kept of a line on descriptor 3. A longer line is no number.
const maxCheckpointLine = 64

var errNoNumber = errors.New("want a decimal number from 0 to 9223372036854775807")

// checkpointLines takes what one process writes to descriptor 3. Only a newline ends a line, because a
// process that dies within "1234" may have written "12".
type checkpointLines struct {
	set    func(n int64) error
	refuse func(line string, err error)
	line   []byte
}

func (c *checkpointLines) Write(data []byte) (int, error) {
	for part := range bytes.Lines(data) {
		text, whole := bytes.CutSuffix(part, []byte("\n"))
		c.line = append(c.line, text[:min(len(text), maxCheckpointLine-len(c.line))]...)
		if !whole {
			break
		}
		if err := c.setLine(); err != nil {
			c.refuse(string(c.line), err)
		}
		c.line = c.line[:0]
	}
	return len(data), nil
}

func (c *checkpointLines) setLine() error {
	n, err := strconv.ParseUint(string(c.line), 10, 63)
	if err != nil || len(c.line) == maxCheckpointLine {
		return errNoNumber
	}
	return c.set(int64(n))
}

// checkpointLinesOf returns the receiver for the next process of u.
func (r *Runner) checkpointLinesOf(u *unit) *checkpointLines {
	return &checkpointLines{set: u.o.SetCheckpoint, refuse: func(line string, err error) {
		if u.o.Alive() {
			r.warnings.Waiting("a line on descriptor 3 is no checkpoint, and is ignored", append(u.attrs(), "line", line, "error", err)...)
		}
	}}
}

// A checkpoint says that the work before it is done, and the children's output may be that work.
var (
	errReaderLeft = errors.New("the reader of stdout has left")
	errLinesLost  = errors.New("stdout has not taken lines of the children")
)

// AllowsCheckpoints implements membership.ProducingWork.
func (w work) AllowsCheckpoints() bool {
	if err := outflow.Sync(w.cfg.Stdout); err != nil {
		w.loseOutput(err)
	}
	return w.checkOutput() == nil
}

// loseOutput keeps the first reason why the children's output is lost. Any goroutine may call it.
func (r *Runner) loseOutput(reason error) {
	r.outputLost.CompareAndSwap(nil, new(fmt.Errorf("%w, so no further checkpoint is stored", reason)))
}

// checkOutput returns an error once the children's output is lost, even if a FIFO has a new reader by now.
func (r *Runner) checkOutput() error {
	if outflow.ReaderLeft(r.cfg.Stdout) {
		r.loseOutput(errReaderLeft)
	}
	if err := r.outputLost.Load(); err != nil {
		return *err
	}
	return nil
}

// stopWithoutOutput ends a run with checkpoints whose output is lost. That reason replaces the
// failure of a child, which has probably died of it.
func (r *Runner) stopWithoutOutput() {
	if !r.cfg.Membership.Checkpoints {
		return
	}
	if err := r.checkOutput(); err != nil {
		if _, ofChild := errors.AsType[*ExitError](r.err); ofChild {
			r.err = nil
		}
		r.fail(err)
		r.stop()
	}
}
