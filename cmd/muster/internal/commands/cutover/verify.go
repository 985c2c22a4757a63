package cutover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/cutover/survey"
)

func verifyCommand() *cli.Command {
	return &cli.Command{
		Name: "verify", ArgsUsage: "[GROUP…]", Usage: "show whether each move has kept the offsets; the exit status is 1 after a gap",
		Description: `A move is intact if the new side had each offset before its first consumer came, within the log and no larger than
the old side's. It has a gap if an offset was larger, or had left the log. Otherwise it is unknown.`,
		Flags:  connect.Flags(settings.ZooKeeperLoginFlags()...),
		Action: verifyMoves,
	}
}

type verifiedMove struct {
	Group string `json:"group"`
	survey.Move
}

func verifyMoves(c *cli.Context) error {
	return withSurvey(c, func(ctx context.Context, o survey.Options) error {
		r, err := survey.RunFresh(ctx, o)
		if err != nil {
			return err
		}
		moves, counts := []verifiedMove{}, map[cutover.Result]int{}
		for _, g := range r.Groups {
			for _, m := range g.Moves {
				moves = append(moves, verifiedMove{g.Name, m})
				counts[m.Result]++
			}
		}
		for _, text := range r.Unknown {
			output.Notice(c, "note: %s", text)
		}
		err = output.Show(c, moves, func(w io.Writer) {
			printMoves(w, moves)
			output.Say(w, "%s: %d intact, %d with a gap, %d unknown", safetext.Count(len(moves), "move"), counts[cutover.Intact], counts[cutover.Gap], counts[cutover.Unknown])
		})
		if n := counts[cutover.Gap]; n > 0 {
			err = errors.Join(err, fmt.Errorf("records are skipped in %s", safetext.Count(n, "move")))
		}
		return err
	})
}

func printMoves(w io.Writer, moves []verifiedMove) {
	if len(moves) == 0 {
		return
	}
	output.Row(w, "GROUP", "TIME", "FROM", "TO", "RESULT")
	for _, m := range moves {
		at := "-"
		if m.Possible {
			at = "not-yet"
		} else if !m.Time.IsZero() {
			at = m.Time.Format(time.RFC3339)
		}
		output.Row(w, output.Cell(m.Group), at, m.From, m.To, m.Result)
	}
	fmt.Fprintln(w)
	for _, m := range moves {
		if m.Result != cutover.Intact {
			output.Say(w, "%s: %s", safetext.Name(m.Group), m.Summary())
		}
		for _, r := range m.Ranges {
			if r.Cause != cutover.OutsideLog && !m.Possible {
				output.Say(w, "  to read %s: %s", r, survey.ReplayCommand(m.Group, r))
			}
		}
	}
}

// withSurvey calls f with the options for a survey of the cluster.
func withSurvey(c *cli.Context, f func(context.Context, survey.Options) error) error {
	o, err := surveyOptions(c)
	if err != nil {
		return err
	}
	return connect.WithLimit(c, surveyLimit, func(ctx context.Context, cl *connect.Client) error {
		o.Store, o.Root, o.Dialer = cl.Store, cl.Root, cl.Dialer
		return f(ctx, o)
	})
}
