package cutover

import (
	"context"
	"errors"
	"fmt"
	"io"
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
	"github.com/muster-io/muster/offsets/groupapi"
)

func finishCommand() *cli.Command {
	return &cli.Command{
		Name: "finish", Usage: "say whether Muster may be switched off; the exit status is 1 if not",
		Description: `It copies the offsets to Kafka once more, and changes no other offset. It fails while a group or a client needs Muster, while
verify fails, and while Kafka's retention endangers a group. Its notes name the groups that it cannot judge. A client needs
Muster for eight days after its last request, unless you accept it, or it has only read for a group that has since moved to Kafka.`,
		Flags: connect.Flags(append(settings.ZooKeeperLoginFlags(), exceptionsFlag(),
			&cli.DurationFlag{Name: "idle-after", Value: cutover.ClientLasts,
				Usage: "a client needs Muster for this long after its last request; one that Kafka 4 would refuse always does for eight days"})...),
		Action: finishCutover,
	}
}

func finishCutover(ctx context.Context, c *cli.Command) error {
	if c.Args().Present() {
		return cmdline.WrongUse("want no arguments, because the answer is about all groups")
	}
	return withSurvey(ctx, c, func(ctx context.Context, o survey.Options) error {
		clients, err := doctor.Clients(ctx, o.Store, o.Root, nil)
		if err != nil {
			return err
		}
		e, err := survey.Finish(ctx, o, clients)
		if err != nil {
			return err
		}
		all := e.Moves
		e.Moves = shownMoves(c, all)
		err = output.Show(c, e, func(w io.Writer) {
			printMoves(w, e.Moves, all)
			if n := len(e.Accepted); n > 0 {
				output.Say(w, "note: an operator has accepted %s; see: muster cutover accept", safetext.Count(n, "finding"))
			}
			for _, text := range e.Notes {
				output.Say(w, "note: %s", text)
			}
			output.Say(w, "note: Muster cannot see rare clients, nor some losses; docs/migrate-guarantees.md and -o json list them")
			for _, text := range e.Reasons {
				output.Say(w, "%s", text)
			}
			for _, text := range e.Warnings {
				output.Say(w, "warning: %s", text)
			}
			if e.Finished {
				output.Say(w, "Muster may be switched off: no client uses it, and no known danger is left")
			}
		})
		if !e.Finished {
			err = errors.Join(err, errors.New("the daemons may not be switched off yet"))
		}
		return err
	})
}

func recommitCommand() *cli.Command {
	return &cli.Command{
		Name: "recommit", ArgsUsage: "[GROUP…]", Usage: "create stopped groups anew in Kafka, with offsets that do not expire",
		Description: `Offsets that Kafka lacks come from the registry, so the group repeats what it has read at Kafka in those partitions.
Start no consumer meanwhile. The daemons' user needs Delete on the group, and must see all its topics.`,
		Flags:  connect.Flags(&cli.BoolFlag{Name: "expire", Usage: "let the offsets expire as usual, so that they no longer keep the group alive beyond a short retention"}, eachgroup.MatchFlag()),
		Action: recommitGroups,
	}
}

func recommitGroups(ctx context.Context, c *cli.Command) error {
	choice, err := eachgroup.Choose(c, cmdline.SomeGroups)
	if err != nil {
		return err
	}
	return connect.WithLimit(ctx, c, surveyLimit, func(ctx context.Context, cl *connect.Client) error {
		if !cl.InKafka(ctx) {
			return groupapi.ErrNoKafka
		}
		return choice.WithGroups(ctx, c, cl, func(names []string) error { return recommitEach(ctx, c, cl, names) })
	})
}

func recommitEach(ctx context.Context, c *cli.Command, cl *connect.Client, names []string) error {
	action, how := cutover.ActionRecommit, "do not expire"
	if c.Bool("expire") {
		action, how = cutover.ActionExpire, "expire after offsets.retention.minutes"
	}
	done, errs := []string{}, []error(nil)
	for _, name := range names {
		if err := cutover.AskCopier(ctx, cl.Store, cl.Root, time.Minute, action, name); err != nil {
			errs = append(errs, fmt.Errorf("recommit group %s: %w", safetext.Name(name), err))
		} else {
			done = append(done, name)
		}
	}
	return errors.Join(append(errs, output.Show(c, done, func(w io.Writer) {
		for _, name := range done {
			output.Say(w, "group %s is new in Kafka, with offsets that %s", safetext.Name(name), how)
		}
	}))...)
}
