// Package status implements muster status.
package status

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/findings"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/internal/agent"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/problem"
	"github.com/muster-io/muster/internal/inspect/status"
	"github.com/muster-io/muster/internal/inspect/watch"
	"github.com/muster-io/muster/registry/etcdclient"
)

// shownStatusTroubles is how many troubles muster status prints without -o wide.
const shownStatusTroubles = 20

// Command returns muster status.
func Command() *cli.Command {
	wait := &cli.DurationFlag{Name: "wait", Usage: "repeat the check for this long until it passes, and print the last result"}
	return &cli.Command{
		Name:  "status",
		Usage: "check the health of daemons, etcd and groups; the exit status is 1 if there is a problem",
		Description: `The first line names the most severe problem. The findings of muster registry doctor follow,
except those already reported. With a name, this is muster groups describe.`,
		Flags:  append([]cli.Flag{wait}, findings.Flags()...),
		Action: showStatus,
	}
}

func showStatus(ctx context.Context, c *cli.Command) error {
	only, err := findings.ReadFlags(c)
	if err != nil {
		return err
	}
	if c.IsSet("wait") {
		return awaitHealth(ctx, c)
	}
	return check(ctx, c, only, output.Show)
}

// A showFunc is output.Show, or keeps its arguments for later.
type showFunc func(c *cli.Command, facts any, table func(io.Writer)) error

func check(ctx context.Context, c *cli.Command, only []doctor.Code, show showFunc) error {
	opened := false
	err := connect.WithClient(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		opened = true
		return reportStatus(ctx, c, cl, only, show)
	})
	if opened || !errors.Is(err, etcdclient.ErrNoQuorum) {
		return err
	}
	r := status.New(doctor.Report{Findings: []doctor.Finding{}}, groups.EtcdFails(time.Now(), err), profile.ClusterName(c), nil)
	return errors.Join(show(c, r, func(w io.Writer) {
		output.Say(w, "%s %s: %s", r.Troubles[0].Subject, r.Troubles[0].What, r.Troubles[0].Why)
		printCode(w, r.Troubles[0])
	}), err)
}

func reportStatus(ctx context.Context, c *cli.Command, cl *connect.Client, only []doctor.Code, show showFunc) error {
	empty, _ := cl.RootIsEmpty(ctx) // before the status, which knows nothing of a cluster that starts meanwhile
	observed, late, err := askStatus(ctx, cl)
	if err != nil {
		return err
	}
	if empty { // or a monitor with a typo would be green for ever
		observed.Troubles = append(observed.Troubles, groups.Report{Subject: "the registry root " + cl.Root.Key("/"), Affects: []string{},
			Trouble: groups.Trouble{Kind: groups.TroubleNoCluster, What: "has no cluster", Why: "no daemon has run there, and it has no topic", Since: time.Now()}})
	}
	if c.IsSet("wait") && len(observed.Daemons) == 0 && !empty { // the first one has begun to fill the registry
		observed.Troubles = append(observed.Troubles, groups.Report{Subject: "the cluster", Affects: []string{},
			Trouble: groups.Trouble{Kind: groups.TroubleNoCluster, What: "has no daemon", Why: "none has registered yet", Since: time.Now()}})
	}
	// The doctor may take a while, and an operator should not wait for it.
	early := len(observed.Troubles) > 0 && !output.WantsData(c)
	if early {
		if err := show(c, nil, func(w io.Writer) { printTroubles(w, c, observed) }); err != nil {
			return err
		}
	}
	waited := false
	report, failed, err := findings.Examine(ctx, c, cl, only, observed.Troubles, func(n int, wait time.Duration) {
		waited = true
		findings.NoticeSecondLook(c, n, wait)
	})
	var shown []groups.Report
	if early {
		shown = observed.Troubles
	}
	if err == nil && waited { // or the summary would be older than the findings
		observed, late, err = askStatus(ctx, cl)
		if early {
			observed.Troubles = appendNewTroubles(shown, observed.Troubles)
		}
	}
	if err != nil {
		return err
	}
	if late && report.Healthy && len(observed.Troubles) == 0 { // nothing else explains the silence
		observed.Troubles = append(observed.Troubles, lateObserver())
	}
	verdict := findings.Remaining(report)
	if n := len(observed.Troubles); n > 0 {
		verdict = errors.New(safetext.Count(n, "problem"))
	}
	if isOutdated(ctx, cl, observed.Quorum) {
		observed.Quorum = nil
	}
	result := status.New(*report, observed, profile.ClusterName(c), countAgents(ctx, cl))
	err = show(c, result, func(w io.Writer) {
		unshown := observed
		unshown.Troubles = observed.Troubles[len(shown):]
		printTroubles(w, c, unshown)
		printStatus(w, c, result)
	})
	if text := cl.MixedVersions(ctx); text != "" && !output.WantsData(c) {
		output.Notice(c, "%s", text)
	}
	if slices.ContainsFunc(observed.Daemons, func(d groups.Daemon) bool { return d.State == groups.DaemonDown }) {
		for _, text := range cl.DescribeRefusedNodes(ctx) {
			output.Notice(c, "%s", text)
		}
	}
	return errors.Join(err, cmdline.OneLine(failed), verdict)
}

// isOutdated reports whether the daemons have named silent voters before etcd's last change of members.
// Their answers are some seconds old, and would advise removing the member that was just removed.
func isOutdated(ctx context.Context, cl *connect.Client, q *groups.Quorum) bool {
	if q == nil || len(q.Silent) == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, connect.CallLimit)
	defer cancel()
	voters, err := cl.Store.Members(ctx)
	return err == nil && voters != q.Voters
}

// appendNewTroubles returns the troubles that are printed already, followed by the others of now.
func appendNewTroubles(shown, now []groups.Report) []groups.Report {
	known := map[[2]string]bool{}
	for _, t := range shown {
		known[[2]string{t.Subject, string(t.Kind)}] = true
	}
	return slices.Concat(shown, slices.DeleteFunc(now, func(t groups.Report) bool { return known[[2]string{t.Subject, string(t.Kind)}] }))
}

// askStatus returns the status of the oldest daemon that observes, or else what one look tells. late
// reports that a daemon might have told more, but has not answered in time.
func askStatus(ctx context.Context, cl *connect.Client) (_ groups.Status, late bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, 2*connect.CallLimit)
	defer cancel()
	observed := watch.Ask(ctx, cl.Store, cl.Root, "")
	if observed.Status != nil {
		return *observed.Status, false, nil
	}
	s, err := groups.LookAtDaemons(ctx, cl.Store, cl.Root)
	s.Groups, s.Unknown = nil, []string{observed.Gap().Error()}
	return s, observed.Late, err
}

func lateObserver() groups.Report {
	return groups.Report{Subject: "the observing daemon", Affects: []string{}, Trouble: groups.Trouble{Kind: groups.TroubleBehind, What: "is behind",
		Why: "it has not answered in time, so the state of the groups is unknown; check its processors", Since: time.Now()}}
}

func printTroubles(w io.Writer, c *cli.Command, s groups.Status) {
	now := time.Now()
	for i, t := range s.Troubles {
		if i == shownStatusTroubles && c.String("output") != output.Wide {
			output.Say(w, "and %s; -o wide shows all", safetext.Count(len(s.Troubles)-i, "more problem"))
			break
		}
		if s.Groups == nil { // nobody has seen it begin
			output.Say(w, "%s %s: %s", t.Subject, t.What, t.Why)
		} else {
			output.Say(w, "%s %s, since %s (%s): %s", t.Subject, t.What, t.Since.Local().Format(time.TimeOnly), output.Age(&t.Since, now), t.Why)
		}
		label := "see"
		if len(t.Overtaken) > 0 { // this command changes offsets
			label = "to reset it"
		}
		if command := profile.Commands(c).For(t); command != "" {
			output.Say(w, "  %s: %s", label, command)
		}
		printCode(w, t)
	}
}

// printCode prints the name under which the manual lists a problem.
func printCode(w io.Writer, t groups.Report) { output.Say(w, "  code: %s", problem.NameOf(t.Kind)) }

// printStatus prints what follows the troubles: further findings, the verdict, and what is unknown.
func printStatus(w io.Writer, c *cli.Command, r status.Report) {
	rest := r.Rest()
	summary := r.Summary(rest)
	switch {
	case r.Healthy:
		output.Say(w, "%s", summary)
	case len(r.Troubles) == 0:
		output.Say(w, "%s", firstFinding(rest))
	}
	if len(rest.Findings) > 0 || !r.Healthy {
		fmt.Fprintln(w)
	}
	findings.PrintFindings(w, rest, c.String("output") == output.Wide)
	if !r.Healthy {
		output.Say(w, "%s", summary)
	}
	findings.PrintRepairs(w, rest, c.Bool("fix"))
	if risk := status.QuorumAtRisk(r.Quorum, profile.Commands(c)); risk != nil {
		output.Say(w, "%s", risk.What)
		output.Say(w, "  %s: %s", risk.Do, risk.Command)
	}
	printLosses(w, c, r.Losses)
	printPlacements(w, c, r.Placements)
	for _, text := range r.Unknown {
		output.Say(w, "unknown: %s", text)
	}
}

// printPlacements lists the pauses and drains, so that none is forgotten, and the reserved places.
func printPlacements(w io.Writer, c *cli.Command, list []groups.Placement) {
	now := time.Now()
	for i, p := range list {
		if i == shownStatusTroubles && c.String("output") != output.Wide {
			output.Say(w, "and %d more; -o wide shows all", len(list)-i)
			break
		}
		output.Say(w, "group %s, %s", p.Group, output.PlacementText(p, now))
	}
}

func firstFinding(r *doctor.Report) string {
	for _, f := range r.Findings {
		if f.Severity != doctor.Notice && !f.Repaired {
			return fmt.Sprintf("%s: %s", f.Name(), f.What)
		}
	}
	return ""
}

// countAgents returns nil if the number is unknown. The number never makes the cluster unhealthy, because hosts come and go.
func countAgents(ctx context.Context, cl *connect.Client) *int {
	ctx, cancel := context.WithTimeout(ctx, connect.CallLimit)
	defer cancel()
	n, err := agent.Count(ctx, cl.Store, cl.Root)
	if err != nil {
		return nil
	}
	return &n
}
