package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/groups"
)

func groupsVerifyCommand() *cli.Command {
	return &cli.Command{
		Name: "verify", Usage: "check that every partition has the right owner; the exit status is 1 if not", ArgsUsage: "NAME",
		Flags:  clientFlags(&cli.DurationFlag{Name: "wait", Usage: "wait at most this long until the group has members and passes the check"}),
		Action: verifyGroup,
	}
}

func verifyGroup(c *cli.Context) error {
	name, err := groupArgument(c)
	if err != nil {
		return err
	}
	wait := c.Duration("wait")
	if wait < 0 || c.IsSet("wait") && wait == 0 {
		return wrongUse("--wait %s: want more than 0", wait)
	}
	if err := checkOutput(c); err != nil {
		return err
	}
	return withClient(c, func(ctx context.Context, cl *client) error {
		var v *groups.Verdict
		var bad []error
		if wait > 0 {
			limited, cancel := context.WithTimeout(ctx, wait)
			defer cancel()
			if v, bad, err = groups.VerifyUntil(limited, cl.store, cl.root, name); err != nil {
				return err
			}
		}
		limited, cancel := context.WithTimeout(ctx, callLimit)
		defer cancel()
		known, err := cl.withObserved(limited, name, func() (err error) {
			if v == nil {
				v, bad, err = groups.Verify(limited, cl.store, cl.root, name)
			}
			return err
		})
		if err != nil {
			return err
		}
		cl.warn(bad)
		// Only a warning, because some members also commit there.
		if u, err := keys.ReadUnregistered(limited, cl.store, cl.root, name, time.Now()); err != nil {
			return err
		} else if u.AtWork() && v.Members > 0 {
			say(c.App.ErrWriter, "%s", u.TextBesideMembers())
		}
		f := cmp.Or(known.Groups[name], &groups.Facts{})
		err = show(c, struct {
			*groups.Verdict
			Stalls []groups.Stall `json:"stalls"` // nil if unknown
		}{v, f.Stalls}, func(w io.Writer) {
			if len(f.Troubles) > 0 && f.Troubles[0].Kind == groups.TroubleStalled {
				say(c.App.ErrWriter, "%s", troubleText(name, f.Troubles[0], time.Now()))
			}
			printVerdict(w, c.App.ErrWriter, v)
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
		say(notices, "%s", r)
	}
	printWaiting(notices, v.Waiting)
	printOpaque(notices, v.Classic)
	if v.Members == 0 && v.Right {
		say(notices, "group %s has no members", v.Group)
	}
	if v.Right {
		fmt.Fprintln(w, "Rebalance operation successful !")
	} else {
		fmt.Fprintln(w, "Rebalance operation failed !")
	}
}

func groupsPlanCommand() *cli.Command {
	return &cli.Command{
		Name: "plan", Usage: "print which partitions would move if members joined, left or changed their strategy; nothing is changed", ArgsUsage: "NAME",
		Flags: clientFlags(
			&cli.StringSliceFlag{Name: "without", Usage: "a `MEMBER` that leaves: its id, or a unique prefix of it; may be repeated"},
			&cli.IntFlag{Name: "add", Usage: "number of members that join; they subscribe like the member with the lowest id"},
			&cli.StringFlag{Name: "strategy", Aliases: []string{"assignor"}, Usage: "strategy that all members change to; in a consumer-protocol group, uniform or range"},
		),
		Action: planGroup,
	}
}

// maxAdded bounds what a plan supposes.
const maxAdded = 10_000

func planGroup(c *cli.Context) error {
	name, err := groupArgument(c)
	if err != nil {
		return err
	}
	change := groups.Change{Without: c.StringSlice("without"), Add: c.Int("add"), Strategy: c.String("strategy")}
	if change.Add < 0 || change.Add > maxAdded {
		return wrongUse("--add %d: want 0 to %d", change.Add, maxAdded)
	}
	if change.Strategy != "" && !rebalance.Known(change.Strategy) && !assignor.Known(change.Strategy) {
		return wrongUse("--strategy %q is not known", change.Strategy)
	}
	return withTool(c, func(ctx context.Context, cl *client) error {
		if err := cl.refuseShare(ctx, shareNoPlan, name); err != nil {
			return err
		}
		p, bad, err := groups.MakePlan(ctx, cl.store, cl.root, name, change)
		cl.warn(bad)
		if errors.Is(err, groups.ErrNoSuchMember) || errors.Is(err, groups.ErrManyMembers) {
			return wrongUse("--without: %w", err)
		}
		if errors.Is(err, groups.ErrStrategy) {
			return wrongUse("%w", err)
		}
		if err != nil {
			return err
		}
		if change.Add > 0 {
			fmt.Fprintln(c.App.ErrWriter, "the order of ids decides who gets what: members with other ids than new-1 … may get other partitions")
		}
		return show(c, p, func(w io.Writer) { printPlan(w, p) })
	})
}

func printPlan(w io.Writer, p *groups.Plan) {
	if p.Refusal != nil {
		say(w, "group %s, strategy %s: refused, nothing would move: %s", p.Group, or(p.Strategy, "none"), *p.Refusal)
	} else {
		say(w, "group %s, strategy %s: %d of %d partitions would move", p.Group, or(p.Strategy, "none"), len(p.Moves), p.Total)
	}
	if len(p.Moves) > 0 {
		row(w, "TOPIC", "PARTITION", "BROKER", "FROM", "TO")
		for _, m := range p.Moves {
			row(w, m.Topic, m.Partition, m.Broker, cell(or(m.From, "none")), cell(or(m.To, "none")))
		}
		fmt.Fprintln(w)
	}
	row(w, "MEMBER", "BEFORE", "AFTER")
	for _, m := range p.Members {
		row(w, cell(m.ID), or(m.Before, "-"), or(m.After, "-"))
	}
}

func groupsHistoryCommand() *cli.Command {
	return &cli.Command{
		Name: "history", Usage: "print who owned what when, and why it moved, oldest first", ArgsUsage: "NAME",
		Flags: clientFlags(
			&cli.StringFlag{Name: "partition", Usage: "print only the entries about this `TOPIC[/NUMBER]`"},
			&cli.IntFlag{Name: "limit", Usage: "print only this many of the newest entries"},
			&cli.StringFlag{Name: "since", Usage: "print only later entries: a duration before now such as 10m, or a time such as 2026-11-30T15:04:05Z"},
		),
		Action: groupHistory,
	}
}

func groupHistory(c *cli.Context) error {
	name, err := groupArgument(c)
	if err != nil {
		return err
	}
	f, err := historyFilter(c)
	if err != nil {
		return err
	}
	return withTool(c, func(ctx context.Context, cl *client) error {
		list, bad, err := groups.History(ctx, cl.store, cl.root, name, f)
		if err != nil {
			return err
		}
		cl.warn(bad)
		if len(list) == 0 && !wantsData(c) && !c.IsSet("partition") && !c.IsSet("since") {
			notice(c, "none yet: no member of group %s has claimed a partition", name)
		}
		return show(c, list, func(w io.Writer) {
			row(w, "TIME", "REVISION", "MEMBER", "ACTION", "PARTITIONS", "REASON")
			for _, e := range list {
				at := "-"
				if e.Time != nil {
					at = e.Time.Format(shortTime)
				}
				if e.Moved != nil {
					printTarget(w, at, e)
					continue
				}
				reason := or(e.Reason, "-")
				if e.Share {
					reason += fmt.Sprintf(" (share group, epoch %d, %s)", *e.Generation, safetext.Count(int(*e.Members), "member"))
				} else if e.Action == groups.ActionRebalanced {
					reason += fmt.Sprintf(" (generation %d, %s)", *e.Generation, safetext.Count(int(*e.Members), "member"))
				}
				row(w, at, e.Revision, cell(e.Member), e.Action, partitionsText(e.Partitions), reason)
			}
		})
	})
}

// shortTime is how tables show a time of any day.
const shortTime = "2006-01-02T15:04:05.000Z07:00"

func historyFilter(c *cli.Context) (f groups.HistoryFilter, err error) {
	f.Limit = c.Int("limit")
	if f.Limit < 0 || c.IsSet("limit") && f.Limit == 0 {
		return f, wrongUse("--limit %d: want 1 or more", f.Limit)
	}
	if c.IsSet("partition") {
		if f.Topic, f.Partition, err = parsePartition(c.String("partition")); err != nil {
			return f, wrongUse("--partition: %w", err)
		}
	}
	if text := c.String("since"); text != "" {
		ago, errAgo := time.ParseDuration(text)
		at, errAt := time.Parse(time.RFC3339, text)
		switch {
		case errAgo == nil && ago > 0:
			f.Since = time.Now().Add(-ago)
		case errAt == nil:
			f.Since = at
		default: // the other forms can be misread, so show the result
			var how string
			if f.Since, how, err = parseTime(text, time.Now()); err != nil {
				return f, wrongUse("--since %w", err)
			}
			notice(c, "--since %s is %s (%s)", text, f.Since.UTC().Format(time.RFC3339), how)
		}
	}
	return f, nil
}
