package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/inspect"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/rebalance/groups"
)

// doctorLimit bounds an examination: two looks, and up to a minute between them.
const doctorLimit = 3 * time.Minute

func doctorCommand() *cli.Command {
	return &cli.Command{
		Name:  "doctor",
		Usage: "find what is wrong in the registry; the exit status is 1 if anything is",
		Flags: clientFlags(
			&cli.BoolFlag{Name: "fix", Usage: "repair what can be repaired without loss, after showing it and asking"},
			&cli.BoolFlag{Name: "yes", Usage: "with --fix: repair without asking"},
			&cli.StringSliceFlag{Name: "only", Usage: "with --fix: repair only findings of this `CODE`, even if the repair loses data; may be repeated"},
			&cli.DurationFlag{Name: "settle", Value: inspect.DefaultSettle, Usage: "how long a possible problem must last unchanged to count as a finding"},
		),
		Action: doctor,
	}
}

func doctor(c *cli.Context) error {
	only, err := doctorUse(c)
	if err != nil {
		return err
	}
	return withClient(c, func(ctx context.Context, cl *client) error {
		report, failed, err := cl.examine(ctx, c, only, nil, func(n int, wait time.Duration) { noticeSecondLook(c, n, wait) })
		if err != nil {
			return err
		}
		if err := show(c, report, func(w io.Writer) { printReport(w, report, c.Bool("fix")) }); err != nil {
			return err
		}
		return errors.Join(oneLine(failed), remaining(report))
	})
}

// examine runs the doctor, and with --fix its repairs. failed has the errors of those.
func (cl *client) examine(ctx context.Context, c *cli.Context, only []inspect.Code, known []groups.Report,
	waiting func(int, time.Duration)) (_ *inspect.Report, failed []error, _ error) {
	d := &inspect.Doctor{Store: cl.store, Root: cl.root, Ask: inspect.NetworkWith(cl.dialer), Settle: c.Duration("settle"), CheckLimits: cl.store.CheckLimits, Waiting: waiting}
	if !c.Bool("fix") { // a repair always needs the second look
		d.Known = func(f inspect.Finding) bool { return slices.ContainsFunc(known, f.IsToldBy) }
	}
	limited, cancel := context.WithTimeout(ctx, doctorLimit)
	defer cancel()
	report, err := d.Examine(limited)
	for i := 0; err == nil && i < len(report.Findings); i++ {
		if f := &report.Findings[i]; f.Record != nil {
			f.Command = commandsOf(c).ShareRecord(*f.Record)
		}
	}
	if err == nil && c.Bool("fix") {
		failed = repair(ctx, c, d, report, inspect.Repairable(report.Findings, only))
		cl.repaired = slices.ContainsFunc(report.Findings, func(f inspect.Finding) bool { return f.Repaired })
	}
	return report, failed, err
}

func noticeSecondLook(c *cli.Context, problems int, wait time.Duration) {
	fmt.Fprintf(c.App.ErrWriter, "%s; checking again in %s\n", safetext.Count(problems, "possible problem"), wait.Round(time.Second))
}

// doctorUse checks the flags and reads the codes of --only.
func doctorUse(c *cli.Context) ([]inspect.Code, error) {
	if err := errors.Join(noArguments(c), checkOutput(c)); err != nil {
		return nil, err
	}
	if c.Duration("settle") <= 0 {
		return nil, wrongUse("--settle %s: want more than 0", c.Duration("settle"))
	}
	if !c.Bool("fix") && (c.Bool("yes") || c.IsSet("only")) {
		return nil, wrongUse("--yes and --only go with --fix")
	}
	var only []inspect.Code
	for _, text := range c.StringSlice("only") {
		code := inspect.Code(text)
		if !slices.Contains(inspect.Codes(), code) {
			return nil, wrongUse("--only %q is not the code of a finding", text)
		}
		only = append(only, code)
	}
	return only, nil
}

// remaining is the error of a registry in which something is still wrong.
func remaining(r *inspect.Report) error {
	if r.Healthy {
		return nil
	}
	n := 0
	for _, f := range r.Findings {
		if f.Severity != inspect.Notice && !f.Repaired {
			n++
		}
	}
	return fmt.Errorf("%s in the registry", safetext.Count(n, "finding"))
}

// repair shows on stderr what it is about to do, asks, and does it.
func repair(ctx context.Context, c *cli.Context, d *inspect.Doctor, r *inspect.Report, indexes []int) []error {
	if len(indexes) == 0 {
		return nil
	}
	err := printTable(c.App.ErrWriter, func(w io.Writer) {
		fmt.Fprintf(w, "%s:\n", safetext.Count(len(indexes), "repair"))
		for _, i := range indexes {
			f := r.Findings[i]
			action := f.Repair.Action
			if f.Repair.Loses != "" {
				action += "; loses " + f.Repair.Loses
			}
			row(w, cell(f.Key), f.What, action)
		}
	})
	if err != nil {
		return []error{err}
	}
	if !c.Bool("yes") {
		fmt.Fprint(c.App.ErrWriter, "type yes to apply them: ")
		if !saysYes(ctx, c.App.Reader) {
			fmt.Fprintln(c.App.ErrWriter)
			return []error{errors.New("nothing was repaired")}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	return d.Repair(ctx, r, indexes)
}

func saysYes(ctx context.Context, from io.Reader) bool { return readAnswer(ctx, from) == "yes" }

// readAnswer reads a line. A terminal that nobody types at does not hold up a signal:
// the read is then left to the end of the process.
func readAnswer(ctx context.Context, from io.Reader) string {
	line := make(chan string, 1)
	go func() {
		text, _ := bufio.NewReader(from).ReadString('\n')
		line <- strings.TrimSpace(text)
	}()
	select {
	case text := <-line:
		return text
	case <-ctx.Done():
		return ""
	}
}

func printReport(w io.Writer, r *inspect.Report, fixed bool) {
	printFindings(w, r)
	word := "healthy"
	if !r.Healthy {
		word = "not healthy"
	}
	fmt.Fprintf(w, "%s: %s\n", word, examinedText(r))
	printRepairs(w, r, fixed)
}

func examinedText(r *inspect.Report) string {
	return fmt.Sprintf("%s examined at revision %d, %s", safetext.Count(r.Keys, "key"), r.Revision, safetext.Count(len(r.Findings), "finding"))
}

// repairState returns how a finding is repaired: none, done, or the flag that it takes.
func repairState(f inspect.Finding) string {
	switch {
	case f.Repaired:
		return "done"
	case f.Repair == nil:
		return "none"
	case f.Repair.Loses != "":
		return "--only"
	}
	return "--fix"
}

func printFindings(w io.Writer, r *inspect.Report) {
	if len(r.Findings) > 0 {
		row(w, "SEVERITY", "CODE", "KEY", "REPAIR", "WHAT")
	}
	for _, f := range r.Findings {
		row(w, f.Severity, f.Code, cell(f.Key), repairState(f), f.What)
	}
	explained := map[inspect.Code]bool{}
	for _, f := range r.Findings {
		if !explained[f.Code] && !f.Repaired {
			explained[f.Code] = true
			fmt.Fprintf(w, "\n%s: %s.\nwhat to do: %s.\n", f.Code, f.Means, f.Do)
		}
		if f.Command != "" {
			say(w, "to see the record of group %s: %s", *f.Group, f.Command)
		}
	}
	if len(explained) > 0 {
		fmt.Fprintln(w)
	}
	if r.Unsettled > 0 {
		fmt.Fprintf(w, "%s not counted, because related keys changed during the check\n", safetext.Count(r.Unsettled, "possible problem"))
	}
	for _, id := range slices.Sorted(maps.Keys(r.Security)) {
		say(w, "daemon %d has %s", id, securityText(r.Security[id]))
	}
}

func printRepairs(w io.Writer, r *inspect.Report, fixed bool) {
	counts := map[string]int{}
	for _, f := range r.Findings {
		counts[repairState(f)]++
	}
	if counts["--fix"] > 0 && !fixed {
		fmt.Fprintf(w, "%d of them can be repaired without loss: muster registry doctor --fix\n", counts["--fix"])
	}
	if counts["--only"] > 0 {
		fmt.Fprintf(w, "%d of them can be repaired with loss: muster registry doctor --fix --only CODE\n", counts["--only"])
	}
}
