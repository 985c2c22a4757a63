package connect

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/doctor"
)

// timedLine is a line of registry watch in JSON.
type timedLine struct {
	Time string `json:"time"`
	doctor.Line
}

// A LineFunc takes a line of a watch, and reports whether the watch continues.
type LineFunc = func(time.Time, doctor.Line) bool

// PrintChanges prints the lines that follow emits, up to --count.
func PrintChanges(ctx context.Context, c *cli.Command, follow func(ctx context.Context, cl *Client, started func(int64), emit LineFunc) error) error {
	if err := output.Check(c); err != nil {
		return err
	}
	left := c.Int("count")
	if left < 0 {
		return cmdline.WrongUse("--count %d: want 1 or more", left)
	}
	started := func(revision int64) { fmt.Fprintf(c.ErrWriter, "watching from revision %d on\n", revision) }
	return WithClient(ctx, c, func(ctx context.Context, cl *Client) error {
		var failed error
		err := follow(ctx, cl, started, func(when time.Time, l doctor.Line) bool {
			failed = printLine(c, when, l)
			left--
			return failed == nil && left != 0
		})
		return cmp.Or(failed, err)
	})
}

func printLine(c *cli.Command, when time.Time, l doctor.Line) error {
	if output.WantsData(c) {
		return output.PrintData(c, timedLine{when.Format("2006-01-02T15:04:05.000Z07:00"), l}, true)
	}
	_, err := fmt.Fprintf(c.Writer, "%s rev=%d %s\n", when.Format("15:04:05.000"), l.Revision, safetext.Escape(l.Text))
	return err
}
