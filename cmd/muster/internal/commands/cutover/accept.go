package cutover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/eachgroup"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/registry"
)

func acceptCommand() *cli.Command {
	flags := []cli.Flag{
		&cli.StringFlag{Name: "finding", Usage: "accept the loss or obstacle of this `NAME`: " + strings.Join(survey.Acceptable(), ", ")},
		&cli.StringSliceFlag{Name: "move", Config: cmdline.Trimmed(), Usage: "with --finding " + survey.Skipped + ": only the move at `TIME`, as verify prints it in its advice"},
		&cli.StringSliceFlag{Name: "client", Config: cmdline.Trimmed(), Usage: "with --finding " + cutover.OldClientFinding + " or " + cutover.DroppedFinding + ": only the client `ID@HOST`, as finish or status prints it; may be given more than once"},
		&cli.StringSliceFlag{Name: "former-topic", Config: cmdline.Trimmed(), Usage: "state that the groups no longer read `TOPIC`; may be given more than once"},
		&cli.StringFlag{Name: "reason", Usage: "record `TEXT` as the reason"},
		&cli.BoolFlag{Name: "undo", Usage: "remove the acceptance"},
		eachgroup.MatchFlag(),
	}
	return &cli.Command{
		Name: "accept", ArgsUsage: "[GROUP…]", Usage: "let a loss or an obstacle no longer fail verify and finish; without flags, list what is accepted",
		Description: `It records who has accepted what, and when. A later loss or obstacle of the same kind fails again. No offset changes, and the
copies go on. A former topic is no gap and no lag until a member subscribes to it again. The obstacle ` + cutover.ShortRetention + `
is about all groups, and takes none as an argument. Nor does ` + cutover.OldClientFinding + `, which stays accepted until the client's next request,
nor ` + cutover.DroppedFinding + `, which ends that problem of muster status until the client's next drop, also without a cut-over.`,
		Flags:  connect.Flags(append(flags, settings.ZooKeeperLoginFlags()...)...),
		Action: acceptFinding,
	}
}

func acceptFinding(ctx context.Context, c *cli.Command) error {
	choice, err := eachgroup.Choose(c, cmdline.GroupArguments)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc([]string{"finding", "former-topic", "move", "client", "reason", "undo"}, c.IsSet) {
		return listAccepted(ctx, c, choice)
	}
	d, err := decisionOf(c, choice)
	if err != nil {
		return err
	}
	if survey.IsOfClients(d.Finding) {
		return acceptClients(ctx, c, d)
	}
	if c.Bool("undo") {
		return undoAcceptances(ctx, c, choice, d)
	}
	return withSurvey(ctx, c, func(ctx context.Context, o survey.Options) error {
		o.Match = choice.Patterns
		list, err := survey.Accept(ctx, o, d)
		if len(list) == 0 {
			return err
		}
		return errors.Join(err, showAcceptances(c, list, "accepted"))
	})
}

func decisionOf(c *cli.Command, choice eachgroup.Choice) (survey.Decision, error) {
	d := survey.Decision{Finding: c.String("finding"), Items: c.StringSlice("move"), By: connect.Operator(), Reason: c.String("reason")}
	hasGroups := len(choice.Names) > 0 || choice.ByPattern()
	switch {
	case c.IsSet("finding") == c.IsSet("former-topic"):
		return d, cmdline.WrongUse("want either --finding or --former-topic")
	case c.IsSet("finding") && !slices.Contains(survey.Acceptable(), d.Finding):
		return d, cmdline.WrongUse("--finding %s: want one of %s", safetext.Name(d.Finding), strings.Join(survey.Acceptable(), ", "))
	case c.IsSet("move") && d.Finding != survey.Skipped:
		return d, cmdline.WrongUse("--move needs --finding %s", survey.Skipped)
	case c.IsSet("client") && !survey.IsOfClients(d.Finding):
		return d, cmdline.WrongUse("--client needs --finding %s or %s", cutover.OldClientFinding, cutover.DroppedFinding)
	case slices.ContainsFunc(d.Items, func(id string) bool { _, err := time.Parse(time.RFC3339, id); return err != nil }):
		return d, cmdline.WrongUse("--move: want a time such as 2026-05-01T12:00:00.000Z, as muster cutover verify prints it in its advice")
	case len(d.Reason) > cutover.MaxReason:
		return d, cmdline.WrongUse("--reason has %d bytes, and the limit is %d", len(d.Reason), cutover.MaxReason)
	case survey.IsOfClients(d.Finding) && hasGroups:
		return d, cmdline.WrongUse("%s is about no group; name a client with --client", d.Finding)
	case survey.IsOfClients(d.Finding):
		d.Items = c.StringSlice("client")
		return d, nil
	case d.Finding == cutover.ShortRetention && hasGroups:
		return d, cmdline.WrongUse("%s is about all groups; name none", cutover.ShortRetention)
	case d.Finding != cutover.ShortRetention && !hasGroups:
		return d, cmdline.WrongUse("want the groups' names, or --match; see: muster cutover status --all")
	case c.IsSet("finding"):
		return d, nil
	}
	d.Finding = cutover.FormerTopic
	d.Items = slices.Compact(slices.Sorted(slices.Values(c.StringSlice("former-topic"))))
	for _, topic := range d.Items {
		if err := registry.ValidateTopicName(topic); err != nil {
			return d, cmdline.WrongUse("--former-topic: %w", err)
		}
	}
	return d, nil
}

func acceptClients(ctx context.Context, c *cli.Command, d survey.Decision) error {
	return connect.WithLimit(ctx, c, connect.LongLimit, func(ctx context.Context, cl *connect.Client) error {
		if c.Bool("undo") {
			list, err := survey.UnacceptClients(ctx, cl.Store, cl.Root, d)
			if err != nil {
				return err
			}
			return showAcceptances(c, list, "no longer accepted")
		}
		daemons, err := doctor.Clients(ctx, cl.Store, cl.Root, nil)
		if err != nil {
			return err
		}
		list, err := survey.AcceptClients(ctx, cl.Store, cl.Root, daemons, d)
		if err != nil {
			return err
		}
		return showAcceptances(c, list, "accepted")
	})
}

// readAccepted returns the Acceptances of the chosen groups, or all if none is chosen.
func readAccepted(ctx context.Context, cl *connect.Client, choice eachgroup.Choice) ([]survey.Accepted, error) {
	estate, err := cutover.Read(ctx, cl.Store, cl.Root)
	if err != nil {
		return nil, err
	}
	clients, err := cutover.ReadClients(ctx, cl.Store, cl.Root)
	all := len(choice.Names) == 0 && !choice.ByPattern()
	return slices.DeleteFunc(survey.ListAccepted(estate, clients), func(a survey.Accepted) bool {
		chosen := a.Group != "" && (slices.Contains(choice.Names, a.Group) || choice.Patterns.Match(a.Group))
		return !all && !chosen
	}), err
}

func listAccepted(ctx context.Context, c *cli.Command, choice eachgroup.Choice) error {
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		list, err := readAccepted(ctx, cl, choice)
		if err != nil {
			return err
		}
		return output.Show(c, list, func(w io.Writer) {
			output.Row(w, "GROUP", "FINDING", "TIME", "BY", "REASON", "WHAT")
			for _, a := range list {
				output.Row(w, output.Cell(a.Group), output.Cell(a.Finding), a.Time.Format(time.RFC3339), output.Cell(a.By), output.Cell(a.Reason), a.What)
			}
		})
	})
}

func undoAcceptances(ctx context.Context, c *cli.Command, choice eachgroup.Choice, d survey.Decision) error {
	chosen := func(a cutover.Acceptance) bool {
		hasItem := func(item string) bool { return slices.Contains(a.Items, item) }
		return a.Finding == d.Finding && (len(d.Items) == 0 || slices.ContainsFunc(d.Items, hasItem))
	}
	return connect.WithLimit(ctx, c, connect.LongLimit, func(ctx context.Context, cl *connect.Client) error {
		list, err := readAccepted(ctx, cl, choice)
		if err != nil {
			return err
		}
		list = slices.DeleteFunc(list, func(a survey.Accepted) bool { return !chosen(a.Acceptance) })
		if len(list) == 0 {
			return errors.New("no such finding is accepted; see: muster cutover accept")
		}
		for ofGroup := range safetext.Runs(list, func(a, b survey.Accepted) bool { return a.Group == b.Group }) {
			if err := cutover.Unaccept(ctx, cl.Store, cl.Root, ofGroup[0].Group, chosen); err != nil {
				return err
			}
		}
		return showAcceptances(c, list, "no longer accepted")
	})
}

func showAcceptances(c *cli.Command, list []survey.Accepted, how string) error {
	return output.Show(c, list, func(w io.Writer) {
		for _, a := range list {
			output.Say(w, "%s: %s", how, acceptedText(a))
		}
	})
}

func acceptedText(a survey.Accepted) string {
	if a.Group == "" {
		return fmt.Sprintf("%s: %s", a.Finding, a.What)
	}
	return fmt.Sprintf("group %s: %s: %s", safetext.Name(a.Group), a.Finding, a.What)
}
