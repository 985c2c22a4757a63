package cutover

import (
	"context"
	"io"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/cutover"
)

func ignoreCommand() *cli.Command {
	return &cli.Command{
		Name: "ignore", ArgsUsage: "[PATTERN]", Usage: "leave dead groups behind in ZooKeeper; without a pattern, list the patterns",
		Description: `PATTERN is a name in which * stands for any text, or a regular expression for the whole name. While a matching group
has no consumers, status, verify, finish and take --all-idle leave it out. Without --zookeeper-from, it starts at Muster without its offsets.
A group is not left out if it has skipped records, or if it has moved on to Kafka and would skip records at its next start.`,
		Flags:  connect.Flags(&cli.BoolFlag{Name: "undo", Usage: "remove the pattern"}),
		Action: ignoreGroups,
	}
}

func ignoreGroups(c *cli.Context) error {
	if !c.Args().Present() && !c.Bool("undo") {
		return listPatterns(c)
	}
	text, err := cmdline.OneArgument(c, "a pattern in quotes")
	if err != nil {
		return err
	}
	pattern, err := cutover.ParsePattern(text)
	if err != nil {
		return cmdline.WrongUse("%w", err)
	}
	return connect.WithLimit(c, connect.LongLimit, func(ctx context.Context, cl *connect.Client) error {
		groups, err := cutover.Ignore(ctx, cl.Store, cl.Root, pattern, c.Bool("undo"))
		if err != nil {
			return err
		}
		result := struct {
			Pattern string   `json:"pattern"`
			Groups  []string `json:"groups"`
		}{text, append([]string{}, groups...)}
		return output.Show(c, result, func(w io.Writer) {
			which := strings.TrimSuffix(safetext.Count(len(groups), "group")+" in ZooKeeper: "+safetext.List(groups, 10), ": ")
			if c.Bool("undo") {
				output.Say(w, "removed the pattern %s, which left out %s", safetext.Name(text), which)
			} else {
				output.Say(w, "stored the pattern %s, which newly matches %s", safetext.Name(text), which)
			}
		})
	})
}

func listPatterns(c *cli.Context) error {
	return connect.WithTool(c, func(ctx context.Context, cl *connect.Client) error {
		estate, err := cutover.Read(ctx, cl.Store, cl.Root)
		if err != nil {
			return err
		}
		texts := []string{}
		for _, p := range estate.Ignored {
			texts = append(texts, p.Text)
		}
		return output.Show(c, texts, func(w io.Writer) {
			output.Row(w, "PATTERN")
			for _, text := range texts {
				output.Row(w, output.Cell(text))
			}
		})
	})
}
