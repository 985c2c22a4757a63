package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/inspect"
	"github.com/muster-io/muster/internal/observe/watch"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry/etcd"
)

// shownStatusTroubles is how many troubles muster status prints without -o wide.
const shownStatusTroubles = 20

// unobserved is what the tools say if no daemon tells them what it has observed.
const unobserved = "trends, stalls and problems of groups are unknown, because no daemon observes them"

func statusCommand() *cli.Command {
	return &cli.Command{
		Name:  "status",
		Usage: "check the health of daemons, etcd and groups; the exit status is 1 if there is a problem",
		Description: `The first line names the most severe problem. The findings of muster registry doctor follow,
except those already reported. With a name, this is muster groups describe.`,
		Flags:  doctorCommand().Flags,
		Action: showStatus,
	}
}

// clusterReport is the doctor's report with the status. Healthy covers both.
type clusterReport struct {
	*inspect.Report
	groups.Status
	Cluster *string `json:"cluster"` // its name; null without a profile
}

func showStatus(c *cli.Context) error {
	only, err := doctorUse(c)
	if err != nil {
		return err
	}
	opened := false
	err = withClient(c, func(ctx context.Context, cl *client) error {
		opened = true
		return cl.showStatus(ctx, c, only)
	})
	if opened || !errors.Is(err, etcd.ErrNoQuorum) {
		return err
	}
	r := clusterReport{&inspect.Report{Findings: []inspect.Finding{}}, groups.EtcdFails(time.Now(), err), clusterName(c)}
	return errors.Join(show(c, r, func(w io.Writer) {
		say(w, "%s %s: %s", r.Troubles[0].Subject, r.Troubles[0].What, r.Troubles[0].Why)
	}), err)
}

func (cl *client) showStatus(ctx context.Context, c *cli.Context, only []inspect.Code) error {
	empty, _ := cl.rootIsEmpty(ctx) // before the status, which knows nothing of a cluster that starts meanwhile
	status, late, err := cl.askStatus(ctx)
	if err != nil {
		return err
	}
	if empty { // or a monitor with a typo would be green for ever
		status.Troubles = append(status.Troubles, groups.Report{Subject: "the registry root " + cl.root.Key("/"), Affects: []string{},
			Trouble: groups.Trouble{Kind: "no_cluster", What: "has no cluster", Why: "no daemon has run there, and it has no topic", Since: time.Now()}})
	}
	// The doctor may take a while, and an operator should not wait for it.
	early := len(status.Troubles) > 0 && !wantsData(c)
	if early {
		if err := show(c, nil, func(w io.Writer) { cl.printTroubles(w, c, status) }); err != nil {
			return err
		}
	}
	waited := false
	report, failed, err := cl.examine(ctx, c, only, status.Troubles, func(n int, wait time.Duration) {
		waited = true
		noticeSecondLook(c, n, wait)
	})
	if err == nil && waited && !early {
		status, late, err = cl.askStatus(ctx)
	}
	if err != nil {
		return err
	}
	if late && report.Healthy && len(status.Troubles) == 0 { // nothing else explains the silence
		status.Troubles = append(status.Troubles, lateObserver())
	}
	verdict := remaining(report)
	if n := len(status.Troubles); n > 0 {
		report.Healthy, verdict = false, errors.New(safetext.Count(n, "problem"))
	}
	err = show(c, clusterReport{report, status, clusterName(c)}, func(w io.Writer) {
		if !early {
			cl.printTroubles(w, c, status)
		}
		printStatus(w, clusterName(c), status, report, c.Bool("fix"))
	})
	return errors.Join(err, oneLine(failed), verdict)
}

// askStatus returns the status of the oldest daemon that observes, or else what one look tells. late
// reports that a daemon might have told more, but has not answered in time.
func (cl *client) askStatus(ctx context.Context) (_ groups.Status, late bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, 2*callLimit)
	defer cancel()
	observed := watch.Ask(ctx, cl.store, cl.root, "")
	if observed.Status != nil {
		return *observed.Status, false, nil
	}
	s, err := groups.LookAtDaemons(ctx, cl.store, cl.root)
	s.Groups, s.Unknown = nil, []string{unobserved}
	return s, observed.Late, err
}

func lateObserver() groups.Report {
	return groups.Report{Subject: "the observing daemon", Affects: []string{}, Trouble: groups.Trouble{Kind: groups.TroubleBehind, What: "is behind",
		Why: "it has not answered in time, so the state of the groups is unknown; check its processors", Since: time.Now()}}
}

func (cl *client) printTroubles(w io.Writer, c *cli.Context, s groups.Status) {
	now := time.Now()
	for i, t := range s.Troubles {
		if i == shownStatusTroubles && c.String("output") != outputWide {
			say(w, "and %s; -o wide shows all", safetext.Count(len(s.Troubles)-i, "more problem"))
			break
		}
		if s.Groups == nil { // nobody has seen it begin
			say(w, "%s %s: %s", t.Subject, t.What, t.Why)
		} else {
			say(w, "%s %s, since %s (%s): %s", t.Subject, t.What, t.Since.Local().Format(time.TimeOnly), age(&t.Since, now), t.Why)
		}
		if command := commandsOf(c).For(t); command != "" {
			say(w, "  see: %s", command)
		}
	}
}

// printStatus prints what follows the troubles: further findings, the verdict, and what is unknown.
func printStatus(w io.Writer, cluster *string, s groups.Status, r *inspect.Report, fixed bool) {
	rest := *r
	rest.Findings = slices.DeleteFunc(slices.Clone(r.Findings), func(f inspect.Finding) bool {
		return !f.Repaired && slices.ContainsFunc(s.Troubles, f.IsToldBy)
	})
	word := "healthy"
	if !r.Healthy {
		word = "not healthy"
	}
	daemons := daemonsText(s.Daemons)
	if cluster != nil {
		daemons = "cluster " + *cluster + "; " + daemons
	}
	summary := fmt.Sprintf("%s: %s; %s; %s", word, daemons, groupsText(s), examinedText(&rest))
	switch {
	case r.Healthy:
		say(w, "%s", summary)
	case len(s.Troubles) == 0:
		say(w, "%s", firstFinding(r))
	}
	if len(rest.Findings) > 0 || !r.Healthy {
		fmt.Fprintln(w)
	}
	printFindings(w, &rest)
	if !r.Healthy {
		say(w, "%s", summary)
	}
	printRepairs(w, &rest, fixed)
	for _, text := range s.Unknown {
		say(w, "unknown: %s", text)
	}
}

func firstFinding(r *inspect.Report) string {
	for _, f := range r.Findings {
		if f.Severity != inspect.Notice && !f.Repaired {
			return fmt.Sprintf("%s: %s", f.Code, f.What)
		}
	}
	return ""
}

func daemonsText(list []groups.Daemon) string {
	up := 0
	for _, d := range list {
		if d.State == groups.DaemonUp {
			up++
		}
	}
	if up == len(list) {
		return safetext.Count(up, "daemon") + " up"
	}
	return fmt.Sprintf("%d of %s up", up, safetext.Count(len(list), "daemon"))
}

func groupsText(s groups.Status) string {
	if s.Groups == nil {
		return "groups unknown"
	}
	text := safetext.Count(*s.Groups, "group")
	needy, waiting := s.Counts()
	if waiting > 0 {
		text += fmt.Sprintf(", %d blocked", waiting)
	}
	switch {
	case needy > 0:
		text += fmt.Sprintf(", %d unhealthy", needy)
	case waiting == 0 && *s.Groups > 0:
		text += ", none unhealthy"
	}
	return text
}
