package registry

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/findings"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/problem"
)

func doctorCommand() *cli.Command {
	return &cli.Command{
		Name:   "doctor",
		Usage:  "find what is wrong in the registry; the exit status is 1 if anything is",
		Flags:  findings.Flags(),
		Action: runDoctor,
	}
}

func runDoctor(ctx context.Context, c *cli.Command) error {
	only, err := findings.ReadFlags(c)
	if err != nil {
		return err
	}
	return connect.WithClient(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		report, failed, err := findings.Examine(ctx, c, cl, only, nil, func(n int, wait time.Duration) { findings.NoticeSecondLook(c, n, wait) })
		if err != nil {
			return err
		}
		if empty, _ := cl.RootIsEmpty(ctx); empty { // or a monitor with a typo would be green for ever
			report.Findings, report.Healthy = slices.Insert(report.Findings, 0, noCluster()), false
		}
		if err := output.Show(c, report, func(w io.Writer) { findings.PrintReport(w, report, c.Bool("fix")) }); err != nil {
			return err
		}
		return errors.Join(cmdline.OneLine(failed), findings.Remaining(report))
	})
}

func noCluster() doctor.Finding {
	row, _ := problem.OfKind(groups.TroubleNoCluster)
	return doctor.Finding{
		Code:     doctor.Code(row.Code),
		Severity: doctor.Severity(row.Severity),
		Key:      "/",
		What:     "the registry root has no cluster",
		Means:    row.Means,
		Do:       row.Do,
	}
}
