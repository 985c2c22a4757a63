package produce

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/records"
)

const (
	// minLinger is how long the first line of a round waits for more input. After a slow round it waits as long
	// as that took, because a round costs a sync for each partition however few records it has.
	minLinger = 10 * time.Millisecond
	// slowPartition is how long further input waits for a round that has room for it.
	slowPartition = 250 * time.Millisecond
)

// A copier turns the lines of the input into records, and gives them to a sender.
type copier struct {
	*sender
	input    io.Reader
	raw      bool
	splitter *records.LineSplitter // is nil if the lines are JSON
	notice   func(format string, args ...any)

	partition     int32 // of --partition, or anyPartition
	keepPartition bool
	nullEmpty     bool
	allowExpired  bool
	headers       []kgo.RecordHeader

	// timeSettings are read at the first kept timestamp.
	timeSettings *settings
	warnedOfTime bool
}

// run returns when every line is acknowledged, or at the first that is not.
func (c *copier) run(ctx context.Context) error {
	sending, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	c.fail = stop
	lines := records.ReadLines(sending, c.input, c.raw, func(size int) error {
		if c.splitter == nil {
			return c.topic.checkSize(sending, size, records.LeastJSONContent(size))
		}
		return c.topic.checkSize(sending, size, size-len(c.splitter.Separator))
	})
	allRead, err := c.sendLines(sending, lines)
	// The lines before a bad one are still written, and a failure among them comes first.
	err = cmp.Or(c.endRound(sending), err)
	if sending.Err() != nil {
		// Records that are on their way still count.
		last, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastFlushLimit(ctx))
		defer cancel()
		_ = c.client.Flush(last)
	}
	if c.splitter != nil {
		for _, warning := range c.splitter.Warnings(func() string { return c.topic.readSettings(ctx).emptyValueWarning() }) {
			c.notice("%s", warning)
		}
	}
	if err != nil {
		_, badLine := errors.AsType[*inputError](err)
		return fmt.Errorf("produce: %w (%s)", err, c.sent.Summary(allRead || badLine))
	}
	return nil
}

// An inputError is about a line that cannot become a record. All lines before it were sent, and none after it.
type inputError struct {
	number int
	err    error
}

func (e *inputError) Error() string { return fmt.Sprintf("line %d: %v", e.number, e.err) }
func (e *inputError) Unwrap() error { return e.err }

// sendLines returns at the end of the input, or at the first error. The last round is still open then.
func (c *copier) sendLines(ctx context.Context, lines *records.Lines) (allRead bool, _ error) {
	var lingered <-chan time.Time // is nil while no round is open
	linger := minLinger
	for number := 1; ; {
		text, err := lines.Next(ctx, lingered)
		if note := lines.TakeNote(); note != "" {
			c.notice("%s", note)
		}
		switch {
		case ctx.Err() != nil:
			return false, context.Cause(ctx)
		case err == io.EOF:
			return true, nil
		case err == records.ErrPause:
			began := time.Now()
			ended, err := c.tryRound(ctx)
			if err != nil {
				return false, err
			}
			lingered = nil
			linger = min(max(time.Since(began), minLinger), slowPartition)
			if !ended {
				lingered = time.After(minLinger)
			}
			continue
		case err != nil:
			return false, &inputError{number, err}
		}
		if err := c.sendLine(ctx, text, number); err != nil {
			return false, err
		}
		number++
		if lingered == nil {
			lingered = time.After(linger)
		}
	}
}

func (c *copier) sendLine(ctx context.Context, text []byte, number int) error {
	r, err := c.parse(text)
	if err == nil && r != nil {
		err = c.topic.checkSize(ctx, len(text), contentBytes(r))
	}
	if err == nil && r != nil && !r.Timestamp.IsZero() { // the client sets a missing one
		err = c.checkTimestamp(ctx, r.Timestamp, number)
	}
	if err != nil {
		return &inputError{number, err}
	}
	if r == nil {
		return nil
	}
	return c.send(ctx, line{r, number})
}

// checkTimestamp refuses a record that the topic's retention is known to delete at once, and warns once of other surprises.
func (c *copier) checkTimestamp(ctx context.Context, timestamp time.Time, number int) error {
	now := time.Now()
	refuses := func() bool { return !c.allowExpired && c.timeSettings.hasExpired(timestamp, now) }
	if c.timeSettings == nil || refuses() { // the retention may have been raised
		c.timeSettings = new(c.topic.createAndReadSettings(ctx))
	}
	if refuses() {
		return fmt.Errorf("%s; raise retention.ms of topic %s, remove the timestamps, or add --allow-expired",
			c.timeSettings.timestampWarning(timestamp, now), c.topic.name)
	}
	if c.warnedOfTime {
		return nil
	}
	if warning := c.timeSettings.timestampWarning(timestamp, now); warning != "" {
		c.notice("line %d: %s", number, warning)
		c.warnedOfTime = true
	}
	return nil
}

// parse returns the record for a line, or nil for a blank line among JSON.
func (c *copier) parse(text []byte) (r *kgo.Record, err error) {
	if c.splitter != nil {
		r = c.splitter.Record(text)
	} else if r, err = records.ParseRecordJSON(text, c.keepPartition); r == nil {
		return nil, err
	}
	if !c.keepPartition {
		r.Partition = c.partition
	}
	if c.nullEmpty {
		r.Key, r.Value = nullIfEmpty(r.Key), nullIfEmpty(r.Value)
	}
	r.Headers = append(r.Headers, c.headers...)
	return r, nil
}

func nullIfEmpty(b []byte) []byte {
	if len(b) == 0 {
		return nil
	}
	return b
}

// lastFlushLimit is short if the user or the timeout has ended the command.
func lastFlushLimit(ctx context.Context) time.Duration {
	if ctx.Err() != nil {
		return time.Second
	}
	return connect.CallLimit
}
