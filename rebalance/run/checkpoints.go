package run

import (
	"bytes"
	"errors"
	"strconv"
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
