package cutover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/survey"
)

func verifyCommand() *cli.Command {
	return &cli.Command{
		Name: "verify", ArgsUsage: "[GROUP…]", Usage: "show whether each move has kept the offsets; the exit status is 1 if one may have lost records",
		Description: `A move is intact if the new side had each offset before its first consumer came, within the log and no larger than
the old side's. A partition without an offset is intact too, once Muster's own consumer has started it at the log's start.
A move has a gap if an offset was larger, or had left the log. Otherwise it is unknown. The command fails for a gap,
and for an unknown move in which a consumer started without an offset, until muster cutover accept ends that finding.
A return to ZooKeeper counts as such a start. The command also fails if it cannot ask Kafka. The time not-yet marks a start at
Kafka that has not happened, and that would not be intact; it fails only as a gap. An offset that was outside the log at a take without
consumers is no gap until the group goes on.`,
		Flags:  connect.Flags(append(settings.ZooKeeperLoginFlags(), exceptionsFlag())...),
		Action: verifyMoves,
	}
}

func exceptionsFlag() cli.Flag {
	return &cli.BoolFlag{Name: "exceptions", Usage: "leave out the moves that are intact or accepted"}
}

// shownMoves applies --exceptions.
func shownMoves(c *cli.Command, moves []survey.GroupMove) []survey.GroupMove {
	return slices.DeleteFunc(slices.Clone(moves), func(m survey.GroupMove) bool {
		return c.Bool("exceptions") && (m.Result == cutover.Intact || m.Accepted)
	})
}

func verifyMoves(ctx context.Context, c *cli.Command) error {
	return withSurvey(ctx, c, func(ctx context.Context, o survey.Options) error {
		r, err := survey.RunFresh(ctx, o)
		if err != nil {
			return err
		}
		for _, text := range r.Unknown {
			output.Notice(c, "note: %s", text)
		}
		moves := r.Moves()
		err = output.Show(c, shownMoves(c, moves), func(w io.Writer) { printMoves(w, shownMoves(c, moves), moves) })
		overtaken, gaps, others := 0, 0, 0
		for _, m := range moves {
			switch {
			case !m.Fails:
			case m.Possible:
				overtaken++
			case m.Result == cutover.Gap:
				gaps++
			default:
				others++
			}
		}
		if overtaken > 0 {
			err = errors.Join(err, fmt.Errorf("the offsets of %s are outside the log", safetext.Count(overtaken, "group")))
		}
		if gaps > 0 {
			err = errors.Join(err, fmt.Errorf("records are skipped in %s", safetext.Count(gaps, "move")))
		}
		if others > 0 {
			err = errors.Join(err, fmt.Errorf("a consumer has started without an offset in %s, and may have skipped records", safetext.Count(others, "move")))
		}
		if r.Incomplete() {
			err = errors.Join(err, errors.New("the check is incomplete; see the notes"))
		}
		return err
	})
}

// printMoves prints some moves with their findings, and counts all.
func printMoves(w io.Writer, shown, all []survey.GroupMove) {
	if len(shown) > 0 {
		output.Row(w, "GROUP", "TIME", "FROM", "TO", "RESULT", "FAILS")
		for _, m := range shown {
			at := "-"
			if m.Possible {
				at = "not-yet"
			} else if !m.Time.IsZero() {
				at = m.Time.Format(time.RFC3339)
			}
			output.Row(w, output.Cell(m.Group), at, m.From, m.To, m.Result, failsText(m.Move))
		}
		fmt.Fprintln(w)
		printFindings(w, shown)
	}
	counts, accepted, warnings := map[cutover.Result]int{}, 0, 0
	for _, m := range all {
		if m.Possible {
			warnings++
		} else {
			counts[m.Result]++
		}
		if m.Accepted {
			accepted++
		}
	}
	text := fmt.Sprintf("%s: %d intact, %d with a gap, %d unknown", safetext.Count(len(all)-warnings, "move"), counts[cutover.Intact], counts[cutover.Gap], counts[cutover.Unknown])
	if warnings > 0 {
		text += "; " + safetext.Count(warnings, "warning") + " about a next start"
	}
	if accepted > 0 {
		text += fmt.Sprintf("; %d of them accepted", accepted)
	}
	if len(all) == 0 {
		text += "; no group has changed sides, so there is nothing to verify"
	}
	output.Say(w, "%s", text)
}

func failsText(m survey.Move) string {
	switch {
	case m.Fails:
		return "yes"
	case m.Accepted:
		return "accepted"
	}
	return "no"
}

// printFindings says what each move may have skipped and what to do, and then explains the causes.
func printFindings(w io.Writer, moves []survey.GroupMove) {
	failing, causes := map[string]int{}, map[cutover.Cause]bool{}
	for _, m := range moves {
		if m.Fails && !m.Time.IsZero() {
			failing[m.Group]++
		}
	}
	for _, m := range moves {
		switch {
		case m.Accepted:
			output.Say(w, "%s: accepted: %s", safetext.Name(m.Group), m.Summary())
		case m.Result != cutover.Intact:
			output.Say(w, "%s: %s", safetext.Name(m.Group), m.Summary())
		}
		if m.Unused && m.Possible && !m.Accepted {
			output.Say(w, "  if the group is no longer used: %s", survey.IgnoreCommand(m.Group))
		}
		if m.Untaken && !m.Possible && !m.Accepted && len(m.Ranges) > 0 {
			output.Say(w, "  before you reset the group or accept this, stop the group and run: %s", survey.TakeCommand(m.Group))
		}
		for _, r := range m.Ranges {
			causes[r.Cause] = true
			lost := !m.Possible || r.Cause == cutover.OutsideLog // a start that has not happened yet can have lost only those
			if survey.CanReplay(r) && lost && !m.Accepted {
				output.Say(w, "  to read what the log has of %s: %s", r, survey.ReplayCommand(m.Group, r))
			}
		}
		for _, topic := range topicsThatMayBeFormer(m.Move) {
			output.Say(w, "  if the group no longer reads topic %s: %s", topic, survey.FormerTopicCommand(m.Group, topic))
		}
		if m.Fails {
			output.Say(w, "  to end this finding: %s", survey.AcceptCommand(m.Group, m.Move, failing[m.Group] == 1))
		} else if m.IsUnproven() && !m.Time.IsZero() {
			output.Say(w, "  to mark it as checked: %s", survey.AcceptCommand(m.Group, m.Move, false))
		}
	}
	for _, cause := range slices.Sorted(maps.Keys(causes)) {
		output.Say(w, "%s means that %s", cause, cause.Meaning())
	}
}

// topicsThatMayBeFormer returns the topics of a move whose findings would also arise if the group no longer read them.
// It returns none for a loss of a running group, whose commits show that it reads the topic.
func topicsThatMayBeFormer(m survey.Move) (topics []string) {
	if m.Accepted || m.Running {
		return nil
	}
	for _, r := range m.Of(cutover.OutsideLog, cutover.NoOffset).Ranges {
		topics = append(topics, r.Topic)
	}
	return slices.Compact(topics)
}

// withSurvey calls f with the options for a survey of the cluster.
func withSurvey(ctx context.Context, c *cli.Command, f func(context.Context, survey.Options) error) error {
	o, err := surveyOptions(c)
	if err != nil {
		return err
	}
	return connect.WithLimit(ctx, c, surveyLimit, func(ctx context.Context, cl *connect.Client) error {
		o.Store, o.Root, o.Dialer = cl.Store, cl.Root, cl.Dialer
		return f(ctx, o)
	})
}
