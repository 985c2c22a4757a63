package groups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/groups"
)

func verifyCommand() *cli.Command {
	return &cli.Command{
		Name: "verify", Usage: "check that every partition has the right owner; the exit status is 1 if not", ArgsUsage: "NAME",
		Flags:  connect.Flags(&cli.DurationFlag{Name: "wait", Usage: "wait at most this long until the group has members and passes the check"}),
		Action: verifyGroup,
	}
}

func verifyGroup(ctx context.Context, c *cli.Command) error {
	name, err := cmdline.GroupArgument(c)
	if err != nil {
		return err
	}
	wait := c.Duration("wait")
	if wait < 0 || c.IsSet("wait") && wait == 0 {
		return cmdline.WrongUse("--wait %s: want more than 0", wait)
	}
	if err := output.Check(c); err != nil {
		return err
	}
	return connect.WithClient(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		var v *groups.Verdict
		var bad []error
		if wait > 0 {
			limited, cancel := context.WithTimeout(ctx, wait)
			defer cancel()
			if v, bad, err = groups.VerifyUntil(limited, cl.Store, cl.Root, name); err != nil {
				return err
			}
		}
		limited, cancel := context.WithTimeout(ctx, connect.CallLimit)
		defer cancel()
		known, err := cl.WithObserved(limited, name, func() (err error) {
			if v == nil {
				v, bad, err = groups.Verify(limited, cl.Store, cl.Root, name)
			}
			return err
		})
		if err != nil {
			return err
		}
		cl.Warn(bad)
		if known.Denied {
			output.Notice(c, "%v", known.Gap())
		}
		// Only a warning, because some members also commit there.
		if u, err := keys.ReadUnregistered(limited, cl.Store, cl.Root, name, time.Now()); err != nil {
			return err
		} else if u.AtWork() && v.Members > 0 {
			output.Say(c.ErrWriter, "%s", u.TextBesideMembers())
		}
		f := cmp.Or(known.Groups[name], &groups.Facts{})
		err = output.Show(c, struct {
			*groups.Verdict
			Stalls []groups.Stall `json:"stalls"` // nil if unknown
		}{v, f.Stalls}, func(w io.Writer) {
			for _, t := range f.Troubles { // right owners do not show these
				if t.Kind == groups.TroubleStalled || t.Kind == groups.TroubleKafka {
					output.Say(c.ErrWriter, "%s", troubleText(name, t, time.Now()))
				}
			}
			printVerdict(w, c.ErrWriter, v)
		})
		if !v.Right {
			err = errors.Join(err, fmt.Errorf("group %s failed verification, for %s", name, safetext.Count(len(v.Reasons), "reason")))
		}
		return err
	})
}

// printVerdict writes the result and the reasons to the same streams as the tool of Kafka 0.8.2.
func printVerdict(w, notices io.Writer, v *groups.Verdict) {
	for _, r := range v.Reasons {
		output.Say(notices, "%s", r)
	}
	printWaiting(notices, v.Waiting)
	printPlacements(notices, v.Placements, time.Now())
	printOpaque(notices, v.Classic)
	if v.Members == 0 && v.Right {
		output.Say(notices, "group %s has no members", v.Group)
	}
	if v.Right {
		fmt.Fprintln(w, "Rebalance operation successful !")
	} else {
		fmt.Fprintln(w, "Rebalance operation failed !")
	}
}
