package offsetsource

import (
	"context"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/oldzk/spout"
	"github.com/muster-io/muster/offsets/transfer"
)

// ReadSpout reads the source of an import from --spout.
func ReadSpout(ctx context.Context, c *cli.Command, cl *connect.Client, group string) (from Source, err error) {
	path, _ := spout.ParsePath(c.String("spout")) // checkSpoutImport has checked it
	var names []string
	err = cl.OpenStores(ctx, transfer.Which{}, false, func(s connect.Stores) (err error) {
		from.Lines, names, err = spout.Lines(ctx, cl.Store, cl.Root, path, group, s.Logs(c))
		return err
	})
	from.SameLogs = true
	if slices.Sort(names); len(names) > 0 {
		output.Notice(c, "the spout has committed nothing for %s: the group begins at the start of the log there, as a spout does", safetext.List(names, MaxNotes))
	}
	return from, err
}

// noticeLeftBehind names what an import of all groups does not copy.
func noticeLeftBehind(ctx context.Context, c *cli.Command, login oldzk.Login) {
	found, err := spout.SearchAt(ctx, c.String("zookeeper"), login, nil)
	if err != nil {
		output.Notice(c, "whether ZooKeeper has offsets of Storm's spouts is unknown: %v", err)
		return
	}
	for _, s := range found.Spouts[:min(len(found.Spouts), MaxNotes)] {
		output.Notice(c, "not imported: the offsets of Storm's spout %s; copy them with %s", safetext.Name(s.Path), spout.CopyCommand(s.Path, c.String("zookeeper")))
	}
	if more := len(found.Spouts) - MaxNotes; more > 0 {
		output.Notice(c, "not imported: the offsets of %s; muster cutover status lists all", safetext.Count(more, "more spout"))
	}
	for _, text := range found.Gaps {
		output.Notice(c, "%s", text)
	}
	if len(found.Others) > 0 {
		output.Notice(c, "%s", spout.OthersText(found.Others))
	}
}

// describeAsSpout returns advice if a group without offsets is a spout's id, or else "".
func describeAsSpout(ctx context.Context, address string, login oldzk.Login, group string) string {
	found, _ := spout.SearchAt(ctx, address, login, []string{group}) // the import has failed anyway
	for _, s := range found.Spouts {
		if strings.HasSuffix(s.Path, "/"+group) {
			return "that is the id of a spout of Storm; copy its offsets with " + spout.CopyCommand(s.Path, address)
		}
	}
	return ""
}
