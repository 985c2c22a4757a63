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
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/oldzk/spout"
)

// spoutQuiet is how long after its last commit a spout may well be running. It commits every 2 s
// while it gets records.
const spoutQuiet = 10 * time.Second

func cutoverCopySpoutCommand() *cli.Command {
	return &cli.Command{
		Name: "copy-spout", ArgsUsage: "PATH…", Usage: "copy the offsets of Storm's spouts from ZooKeeper to Muster",
		Description: `PATH is a spout's zkRoot and id, as muster cutover status lists it. Stop the topology first, and start it with
Muster's ZooKeeper port afterwards. The command only reads ZooKeeper, and can be repeated.`,
		Flags: connect.Flags(append([]cli.Flag{
			&cli.StringFlag{Name: "zookeeper", Usage: "read the ZooKeeper at `HOST:PORT,…[/CHROOT]`", DefaultText: "the daemons' --zookeeper-from"},
			&cli.BoolFlag{Name: "backwards", Usage: "also replace a larger offset by a smaller one"},
			&cli.BoolFlag{Name: "dry-run", Usage: "only say what would be copied"},
		}, settings.ZooKeeperLoginFlags()...)...),
		Action: copySpouts,
	}
}

func copySpouts(ctx context.Context, c *cli.Command) error {
	if !c.Args().Present() {
		return cmdline.WrongUse("want the path of a spout; see: muster cutover status")
	}
	var paths []string
	for _, text := range c.Args().Slice() {
		path, err := spout.ParsePath(text)
		if err != nil {
			return cmdline.WrongUse("%w", err)
		}
		paths = append(paths, path)
	}
	if c.IsSet("zookeeper") {
		if _, _, err := oldzk.ParseAddress(c.String("zookeeper")); err != nil {
			return cmdline.WrongUse("--zookeeper: %w", err)
		}
	}
	login, err := settings.ZooKeeperLogin(c)
	if err != nil {
		return err
	}
	return connect.WithLimit(ctx, c, connect.LongLimit, func(ctx context.Context, cl *connect.Client) error {
		spouts, err := spout.ReadAllOld(ctx, cl.Store, cl.Root, c.String("zookeeper"), login, paths)
		if err == spout.ErrNoAddress {
			return cmdline.WrongUse("%w", err)
		}
		if err != nil {
			return err
		}
		options := spout.CopyOptions{Backwards: c.Bool("backwards"), DryRun: c.Bool("dry-run")}
		results := []spout.Copied{}
		var failed error
		for _, s := range spouts {
			copied, err := spout.Copy(ctx, cl.Store, cl.Root, s, options)
			if failed = errors.Join(failed, err); err != nil {
				continue
			}
			results = append(results, copied)
			if time.Since(s.LastCommit) < spoutQuiet {
				output.Notice(c, "spout %s has just committed to ZooKeeper: if it still runs, stop it and repeat the copy, or records are read twice", safetext.Name(s.Path))
			}
		}
		return errors.Join(failed, output.Show(c, results, func(w io.Writer) { printCopiedSpouts(w, results, options.DryRun) }))
	})
}

func printCopiedSpouts(w io.Writer, results []spout.Copied, dry bool) {
	written := "written"
	if dry {
		written = "would be written"
	}
	for _, r := range results {
		name := safetext.Name(r.Spout)
		output.Say(w, "spout %s: %s %s, %d unchanged, %d kept", name, safetext.Count(r.Written, "offset"), written, r.Unchanged, r.Kept)
		if r.Kept > 0 {
			output.Say(w, "spout %s may have skipped up to %s, if it has started without these offsets; to read them, repeat this with --backwards", name, safetext.Count(r.Ahead, "record"))
		}
		if r.To != r.Spout {
			output.Say(w, "spout %s cannot have that path at Muster: set its zkRoot so that its offsets are at %s", name, safetext.Name(r.To))
		}
	}
}

func printSpouts(w io.Writer, spouts []survey.Spout, now time.Time) {
	if len(spouts) == 0 {
		return
	}
	output.Row(w, "SPOUT", "AT", "TOPOLOGY", "TOPICS", "PARTITIONS", "LAST-COMMIT", "NEXT")
	for _, s := range spouts {
		output.Row(w, output.Cell(s.Path), s.At, output.Cell(s.Topology), safetext.List(s.Topics, shownHosts+1), s.Partitions, output.Age(&s.LastCommit, now), output.Or(s.Next, "-"))
	}
	fmt.Fprintln(w)
}
