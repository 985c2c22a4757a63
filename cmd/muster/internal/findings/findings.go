// Package findings runs the doctor and its repairs for a command, and prints the findings.
package findings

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
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/cmd/muster/internal/terminal"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/advice"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

// Limit bounds an examination: two looks, and up to a minute between them.
const Limit = 3 * time.Minute

// Flags returns the flags of a command that runs the doctor.
func Flags() []cli.Flag {
	return connect.Flags(
		&cli.BoolFlag{Name: "fix", Usage: "repair what can be repaired without loss, after showing it and asking"},
		&cli.BoolFlag{Name: "yes", Usage: "with --fix: repair without asking"},
		&cli.StringSliceFlag{Name: "only", Config: cmdline.Trimmed(), Usage: "with --fix: repair only problems of this `CODE`, even if the repair loses data; may be repeated"},
		&cli.DurationFlag{Name: "settle", Value: doctor.DefaultSettle, Usage: "how long a suspicious state must last unchanged to count as a problem"},
	)
}

// Examine runs the doctor, and with --fix its repairs. failed has the errors of those.
func Examine(ctx context.Context, c *cli.Command, cl *connect.Client, only []doctor.Code, known []groups.Report,
	waiting func(int, time.Duration)) (_ *doctor.Report, failed []error, _ error) {
	d := &doctor.Doctor{Store: cl.Store, Root: cl.Root, Ask: doctor.Network(cl.Dialer), Settle: c.Duration("settle"), Etcd: cl.Store, Waiting: waiting}
	if !c.Bool("fix") { // a repair always needs the second look
		d.Known = func(f doctor.Finding) bool { return slices.ContainsFunc(known, f.IsToldBy) }
	}
	limited, cancel := context.WithTimeout(ctx, Limit)
	defer cancel()
	report, err := d.Examine(limited)
	for i := 0; err == nil && i < len(report.Findings); i++ {
		if f := &report.Findings[i]; f.Record != nil {
			f.Command = profile.Commands(c).ShareRecord(*f.Record)
		} else if f.LostLogs != nil {
			f.Command = profile.Commands(c).ResetAfterLoss(*f.Group, f.LostLogs, f.ShorterLogs)
		}
	}
	if err == nil && c.Bool("fix") {
		failed = repair(ctx, c, d, report, doctor.Repairable(report.Findings, only))
		cl.Repaired = slices.ContainsFunc(report.Findings, func(f doctor.Finding) bool { return f.Repaired })
	}
	return report, failed, err
}

// NoticeSecondLook tells the user why the doctor waits.
func NoticeSecondLook(c *cli.Command, problems int, wait time.Duration) {
	fmt.Fprintf(c.ErrWriter, "%s; checking again in %s\n", safetext.Count(problems, "possible problem"), wait.Round(time.Second))
}

// ReadFlags checks the flags and reads the codes of --only.
func ReadFlags(c *cli.Command) ([]doctor.Code, error) {
	if err := errors.Join(cmdline.NoArguments(c), output.Check(c)); err != nil {
		return nil, err
	}
	if c.Duration("settle") <= 0 {
		return nil, cmdline.WrongUse("--settle %s: want more than 0", c.Duration("settle"))
	}
	if !c.Bool("fix") && (c.Bool("yes") || c.IsSet("only")) {
		return nil, cmdline.WrongUse("--yes and --only go with --fix")
	}
	var only []doctor.Code
	for _, text := range c.StringSlice("only") {
		code := doctor.Code(text)
		if !slices.Contains(doctor.Codes(), code) {
			return nil, cmdline.WrongUse("--only %q is not the code of a finding", text)
		}
		only = append(only, code)
	}
	return only, nil
}

// Remaining is the error of a registry in which something is still wrong.
func Remaining(r *doctor.Report) error {
	if r.Healthy {
		return nil
	}
	n := 0
	for _, f := range r.Findings {
		if f.Severity != doctor.Notice && !f.Repaired {
			n++
		}
	}
	return fmt.Errorf("%s in the registry", safetext.Count(n, "finding"))
}

// repair shows on stderr what it is about to do, asks, and does it.
func repair(ctx context.Context, c *cli.Command, d *doctor.Doctor, r *doctor.Report, indexes []int) []error {
	if len(indexes) == 0 {
		return nil
	}
	err := output.PrintTable(c.ErrWriter, func(w io.Writer) {
		fmt.Fprintf(w, "%s:\n", safetext.Count(len(indexes), "repair"))
		for _, i := range indexes {
			f := r.Findings[i]
			action := f.Repair.Action
			if f.Repair.Loses != "" {
				action += "; loses " + f.Repair.Loses
			}
			output.Row(w, output.Cell(f.Key), f.What, action)
		}
	})
	if err != nil {
		return []error{err}
	}
	if !c.Bool("yes") {
		fmt.Fprint(c.ErrWriter, "type yes to apply them: ")
		if !terminal.SaysYes(ctx, c.Reader) {
			fmt.Fprintln(c.ErrWriter)
			return []error{errors.New("nothing was repaired")}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, connect.CallLimit)
	defer cancel()
	return d.Repair(ctx, r, indexes)
}

// PrintReport prints the findings, the verdict and the possible repairs.
func PrintReport(w io.Writer, r *doctor.Report, fixed bool) {
	PrintFindings(w, r, true)
	fmt.Fprintf(w, "%s: %s\n", r.Verdict(), r.Examined())
	PrintRepairs(w, r, fixed)
}

// repairState returns how a finding is repaired: none, done, or the flag that it takes.
func repairState(f doctor.Finding) string {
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

// shownAlike is how many findings of one code and severity a folded table has.
const shownAlike = 5

// PrintFindings prints a table of the findings, which it folds unless all is set, and explains each code once.
func PrintFindings(w io.Writer, r *doctor.Report, all bool) {
	if len(r.Findings) > 0 {
		output.Row(w, "SEVERITY", "CODE", "KEY", "REPAIR", "WHAT")
	}
	for alike := range safetext.Runs(r.Findings, func(a, b doctor.Finding) bool { return a.Name() == b.Name() && a.Severity == b.Severity }) {
		for i, f := range alike {
			if i == shownAlike && !all {
				output.Row(w, f.Severity, f.Name(), "-", "-", fmt.Sprintf("and %d more; -o wide shows all", len(alike)-i))
				break
			}
			output.Row(w, f.Severity, f.Name(), output.Cell(f.Key), repairState(f), f.What)
		}
	}
	explained := map[[2]string]bool{}
	for _, f := range r.Findings {
		if kind := [2]string{f.Name(), string(f.Code)}; !explained[kind] && !f.Repaired {
			explained[kind] = true
			fmt.Fprintf(w, "\n%s: %s.\nwhat to do: %s.\n", f.Name(), f.Means, f.Do)
		}
		switch {
		case f.Command == "":
		case f.LostLogs != nil:
			output.Say(w, "to reset group %s: %s", *f.Group, f.Command)
		case f.Record != nil:
			output.Say(w, "to see the %s of group %s: %s", advice.Noun(*f.Record), *f.Group, f.Command)
		}
	}
	if len(explained) > 0 {
		fmt.Fprintln(w)
	}
	if r.Unsettled > 0 {
		fmt.Fprintf(w, "%s not counted, because related keys changed during the check\n", safetext.Count(r.Unsettled, "possible problem"))
	}
	for _, line := range r.Settings() {
		output.Say(w, "%s", line)
	}
}

// PrintRepairs names the commands that would repair findings.
func PrintRepairs(w io.Writer, r *doctor.Report, fixed bool) {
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

// RepairKey gives kv a new value, or deletes it if value is nil. It refuses unless a finding calls for that.
func RepairKey(ctx context.Context, cl *connect.Client, report *doctor.Report, kv registry.KV, value *string) (err error) {
	at := strings.TrimPrefix(kv.Key, string(cl.Root))
	has := func(code doctor.Code) bool {
		return slices.ContainsFunc(report.Findings, func(f doctor.Finding) bool { return f.Code == code && f.Key == at })
	}
	switch {
	case value != nil && has(doctor.CodeUnreadableRecord):
		err = changeKey(ctx, cl, kv, registry.Put(kv.Key, []byte(*value), kv.Lease))
	case value == nil && (has(doctor.CodeUnreadableRecord) || has(doctor.CodeUnreadableName)):
		err = changeKey(ctx, cl, kv, registry.Delete(kv.Key))
	case value == nil && has(doctor.CodeStandInsUnattended):
		err = cl.Store.Revoke(ctx, kv.Lease)
	default:
		return fmt.Errorf("the doctor has no finding about %q that calls for this repair; see: muster registry doctor", at)
	}
	if err != nil {
		return fmt.Errorf("repair %q: %w", at, err)
	}
	return nil
}

func changeKey(ctx context.Context, cl *connect.Client, seen registry.KV, op registry.Op) error {
	res, err := cl.Store.Txn(ctx, registry.Txn{If: []registry.Cond{registry.ModifiedAt(seen.Key, seen.ModRevision)}, Then: []registry.Op{op}})
	if err == nil && !res.Succeeded {
		return fmt.Errorf("it has changed since revision %d", seen.ModRevision)
	}
	return err
}
