package status

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/pause"
)

// awaitHealth repeats the check until it passes or --wait is over, and prints only the last whole
// one. The first check always runs to its end, so that there is a result.
func awaitHealth(ctx context.Context, c *cli.Command) error {
	limit := c.Duration("wait")
	if limit <= 0 {
		return cmdline.WrongUse("--wait %s: want more than 0", limit)
	}
	if c.Bool("fix") {
		return cmdline.WrongUse("want either --wait or --fix")
	}
	waiting, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	last := checkQuietly(ctx, c)
	if _, wrong := errors.AsType[*cmdline.UsageError](last.err); wrong {
		return last.err
	}
	if last.err != nil && waiting.Err() == nil {
		output.Notice(c, "waiting up to %s: %v", limit, last.err)
	}
	deadline, _ := waiting.Deadline()
	backoff := pause.Backoff{Min: 250 * time.Millisecond, Max: 2 * time.Second}
	for last.err != nil && backoff.Wait(waiting) {
		next := checkQuietly(waiting, c)
		// A request can fail at the deadline a moment before the context ends.
		if waiting.Err() == nil && time.Now().Before(deadline) {
			last = next
		}
	}
	if last.err != nil && ctx.Err() == nil {
		last.err = fmt.Errorf("not healthy after %s (--wait): %w", limit, last.err)
	}
	return last.print(c)
}

// A quietCheck is a check whose output is not printed yet.
type quietCheck struct {
	shows []func() error
	err   error

	mu     sync.Mutex // the logger writes from other goroutines
	stderr []byte
}

func checkQuietly(ctx context.Context, c *cli.Command) *quietCheck {
	q := new(quietCheck)
	quiet := *c
	quiet.ErrWriter = q
	q.err = check(ctx, &quiet, nil, func(_ *cli.Command, facts any, table func(io.Writer)) error {
		q.shows = append(q.shows, func() error { return output.Show(c, facts, table) })
		return nil
	})
	return q
}

func (q *quietCheck) Write(text []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.stderr = append(q.stderr, text...)
	return len(text), nil
}

func (q *quietCheck) print(c *cli.Command) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	_, _ = c.ErrWriter.Write(q.stderr) // notices never fail a command
	for _, show := range q.shows {
		if err := show(); err != nil {
			return errors.Join(q.err, err)
		}
	}
	return q.err
}
