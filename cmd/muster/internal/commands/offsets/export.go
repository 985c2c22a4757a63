package offsets

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/cmd/muster/internal/terminal"
	"github.com/muster-io/muster/internal/base/atomicfile"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
)

func offsetsExportCommand() *cli.Command {
	return &cli.Command{
		Name: "export", Usage: "write offsets to a file, stdout, or a Kafka", ArgsUsage: "[GROUP…] [FILE]",
		Flags: connect.Flags(slices.Concat([]cli.Flag{
			groupFlag(),
			&cli.StringFlag{Name: "store", Usage: "registry, topic or both; json and Kafka default to both, and lines to each group's own store, or the registry if it uses both"},
			&cli.StringFlag{Name: "format", Value: string(transfer.FormatLines), Usage: "lines, kafka-0.8.2 (lines with its plain partition numbers) or json"},
			&cli.StringFlag{Name: "file", Value: "-", Usage: "`FILE` to write, - for stdout"},
			settings.KafkaFlag("commit to the Kafka cluster at `HOST:PORT,…`"),
		}, settings.KafkaLoginFlags(), moveFlags())...),
		Action: exportOffsets,
	}
}

func exportOffsets(ctx context.Context, c *cli.Command) error {
	from, err := which(c)
	if err != nil {
		return err
	}
	format := transfer.Format(c.String("format"))
	if output.WantsData(c) && !c.IsSet("format") {
		if c.String("output") == output.YAML && !c.IsSet("kafka") {
			return cmdline.WrongUse("-o yaml: offsets import could not read such an export; use -o json")
		}
		format = transfer.FormatJSON
	}
	if !slices.Contains([]transfer.Format{transfer.FormatLines, transfer.FormatPlain, transfer.FormatJSON}, format) {
		return cmdline.WrongUse("--format %q: want lines, kafka-0.8.2 or json", format)
	}
	open := transfer.Which{Registry: true, Topic: true}
	switch {
	case from != (transfer.Which{}):
		open = from
	case format == transfer.FormatJSON || c.IsSet("kafka"):
		from = open
	}
	if from.Registry && from.Topic && format != transfer.FormatJSON && !c.IsSet("kafka") {
		return cmdline.WrongUse("--store both: lines do not tell the stores apart; use --format json")
	}
	move, err := moveOf(c)
	if err != nil {
		return err
	}
	return connect.WithLimit(ctx, c, connect.LongLimit, func(ctx context.Context, cl *connect.Client) error {
		return cl.ReadStores(ctx, open, func(s connect.Stores) error {
			groups, file, err := exportArguments(ctx, c, s)
			if err != nil {
				return err
			}
			if err := cl.RefuseShare(ctx, c, connect.ShareNoExport, groups...); err != nil {
				return err
			}
			lines, bad, err := s.Export(ctx, from, groups...)
			cl.Warn(bad)
			switch partial := errors.Is(err, transfer.ErrIncomplete); {
			case partial && c.IsSet("kafka"):
				return fmt.Errorf("nothing was written: %w", err)
			case errors.Is(err, transfer.ErrNotFound) && len(groups) > 1 && file == "-" && !c.IsSet("kafka"):
				return fmt.Errorf("%w; if that is a file to write, name it with --file", err)
			case err != nil && !partial:
				return err
			case c.IsSet("kafka"):
				move.Lines = lines
				err = settings.WithKafka(c, func(kafka *groupapi.Client) error { return exportToKafka(ctx, c, kafka, move) })
			default:
				err = errors.Join(err, writeExport(c, file, format, lines, partial))
			}
			if len(bad) > 0 && err == nil {
				err = fmt.Errorf("%s could not be read and had to be skipped", safetext.Count(len(bad), "record"))
			}
			return err
		})
	})
}

// exportArguments returns the groups and the file of an export. The last argument is the
// file if it looks like one and no group has that name. A plain word may be a misspelled
// group, so it never is.
func exportArguments(ctx context.Context, c *cli.Command, s connect.Stores) (groups []string, file string, err error) {
	groups, file = slices.Concat(c.StringSlice("group"), c.Args().Slice()), c.String("file")
	if !c.Args().Present() || c.IsSet("file") || c.IsSet("kafka") {
		return groups, file, nil
	}
	last := groups[len(groups)-1]
	extensions := []string{".txt", ".json", ".csv", ".offsets", ".out", ".bak", ".backup", ".dump", ".dat", ".lines"}
	if last != "-" && !strings.Contains(last, "/") && !slices.Contains(extensions, strings.ToLower(filepath.Ext(last))) {
		return groups, file, nil
	}
	switch found, _, err := s.Show(ctx, last); {
	case err == nil || found != nil && len(found.Rows) > 0:
		return groups, file, nil
	case !errors.Is(err, transfer.ErrNotFound):
		return nil, "", fmt.Errorf("cannot tell whether %s is a group or a file, use --group or --file: %w", last, err)
	}
	if info, err := os.Stat(last); err == nil && info.Size() > 0 && last != "-" {
		return nil, "", fmt.Errorf("%s exists; to replace it, name it with --file", last)
	}
	return groups[:len(groups)-1], last, nil
}

func exportToKafka(ctx context.Context, c *cli.Command, kafka *groupapi.Client, in transfer.Import) error {
	in.Logs, in.Progress = &connect.LogAsker{Command: c, Client: kafka}, output.EverySecond(c, "%d offsets written")
	result, err := transfer.ToKafka(ctx, kafka, in)
	if err != nil {
		return rangeHint(err)
	}
	if len(result) > 0 {
		if _, err := kafka.Describe(ctx, result[0].Group); errors.Is(err, errors.ErrUnsupported) {
			output.Notice(c, "this Kafka cannot report running consumers, which would overwrite the offsets; only consumers with offsets.storage=kafka read them")
		}
	}
	return showImported(c, result, in.DryRun, false)
}

// writeExport writes lines to the named file, or to stdout for "-". A partial export is
// marked and gets another name, so that it does not replace a complete one.
func writeExport(c *cli.Command, name string, format transfer.Format, lines []transfer.Line, partial bool) error {
	write := transfer.Write
	if partial {
		write = transfer.WriteIncomplete
	}
	if name == "-" && terminal.Is(c.Writer) {
		var b strings.Builder
		err := write(&b, format, lines)
		_, shown := io.WriteString(c.Writer, safetext.EscapeLines(b.String()))
		return cmp.Or(err, shown)
	}
	if name == "-" {
		return write(c.Writer, format, lines)
	}
	if info, err := os.Stat(name); partial && (err != nil || info.Mode().IsRegular()) {
		name += ".partial"
	}
	if c.Bool("dry-run") {
		output.Notice(c, "would write %s to %s", safetext.Count(len(lines), "offset"), name)
		return nil
	}
	if err := atomicfile.Write(name, 0o644, func(w io.Writer) error { return write(w, format, lines) }); err != nil {
		return err
	}
	output.Notice(c, "wrote %s to %s", safetext.Count(len(lines), "offset"), name)
	if format != transfer.FormatJSON && slices.ContainsFunc(lines, func(l transfer.Line) bool { return l.NoLog }) {
		output.Notice(c, "some are checkpoints, which only --format json says; before an import of this file, their topic must exist without a log")
	}
	return nil
}
