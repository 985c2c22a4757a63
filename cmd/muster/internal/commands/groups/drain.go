package groups

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/pausedrain"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/registry"
)

func drainCommand() *cli.Command {
	return &cli.Command{
		Name: "drain", Usage: "make a member hand over its partitions and stay idle, or end its reserved place", ArgsUsage: "[GROUP] [MEMBER]",
		Flags: connect.Flags(
			&cli.StringFlag{Name: "host", Usage: "instead of MEMBER, drain each member on `HOST`, also those that start later; without GROUP, in every existing group"},
			&cli.BoolFlag{Name: "undo", Usage: "end the drain"},
			reasonFlag(), orderWaitFlag(),
		),
		Action: drainMembers,
	}
}

// maxHost is the length of the longest name in DNS.
const maxHost = 253

// drainOf reads the groups and the member or host. No group stands for all.
func drainOf(c *cli.Command) (names []string, d placement.Drain, err error) {
	names, d.Host = c.Args().Slice(), c.String("host")
	switch {
	case c.IsSet("host") && len(names) <= 1:
		if d.Host == "" || len(d.Host) > maxHost {
			return nil, d, cmdline.WrongUse("--host %.40q: want a host name of 1 to %d bytes", d.Host, maxHost)
		}
	case !c.IsSet("host") && len(names) == 2 && names[1] != "":
		names, d.Member = names[:1], names[1]
	default:
		return nil, d, cmdline.WrongUse("want GROUP and MEMBER, or --host with or without GROUP; see: %s --help", cmdline.FullName(c))
	}
	for _, name := range names {
		if err := registry.ValidateGroupName(name); err != nil {
			return nil, d, cmdline.WrongUse("%w", err)
		}
	}
	return names, d, nil
}

func drainMembers(ctx context.Context, c *cli.Command) error {
	names, d, err := drainOf(c)
	if err != nil {
		return err
	}
	undo := c.Bool("undo")
	return withOperator(ctx, c, func(ctx context.Context, cl *connect.Client, s pausedrain.Operator) error {
		if undo && len(names) == 1 {
			noticeDropped(ctx, c, cl, names[0])
		}
		results, err := s.Drain(ctx, names, d, undo)
		if results == nil {
			return err
		}
		for _, r := range results {
			for _, notice := range r.Notices {
				output.Notice(c, "%s", notice)
			}
		}
		concerns := func(r pausedrain.Result) bool { return len(r.Members)+len(r.Reservations) > 0 }
		if d.Host != "" && !undo && err == nil && !slices.ContainsFunc(results, concerns) {
			output.Notice(c, "no member runs on host %s now; muster groups describe shows each member's host", d.Host)
			output.Notice(c, "in Kubernetes, a member's host is the pod's name, and not the node's; the drain waits for members that start later, until you repeat it with --undo")
		}
		return errors.Join(err, output.Show(c, results, func(w io.Writer) { printDrains(w, results, d, undo, len(names) == 0) }))
	})
}

// printDrains prints a line for each group. With all, it only counts the groups without a member on the host.
func printDrains(w io.Writer, results []pausedrain.Result, d placement.Drain, undo, all bool) {
	others := 0
	for _, r := range results {
		for _, id := range r.Reservations {
			output.Say(w, "ended the reservation of member %s in group %s", id, r.Group)
		}
		subject := r.Subject
		if d.Host != "" && len(r.Members) > 0 {
			subject += " (" + strings.Join(r.Members, ", ") + ")"
		}
		switch {
		case !r.Stored, d.Member != "" && len(r.Members) == 0 && len(r.Reservations) > 0:
		case all && len(r.Members) == 0:
			if r.Changed {
				others++
			}
		case undo && r.Changed:
			output.Say(w, "ended the drain of %s in group %s", subject, r.Group)
		case undo:
			output.Say(w, "group %s has no drain of %s", r.Group, r.Subject)
		case len(r.Pending) > 0:
			output.Say(w, "draining %s in group %s; the hand-over has not finished", subject, r.Group)
		default:
			output.Say(w, "drained %s in group %s", subject, r.Group)
		}
	}
	switch {
	case others == 0:
	case undo:
		output.Say(w, "ended the drain in %s without a member on that host", safetext.Count(others, "group"))
	default:
		output.Say(w, "stored the drain in %s without a member on that host", safetext.Count(others, "group"))
	}
}
