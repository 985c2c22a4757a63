package cutover

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
)

func ignoreCommand() *cli.Command {
	return &cli.Command{
		Name: "ignore", ArgsUsage: "[PATTERN…]", Usage: "leave dead groups behind, in ZooKeeper or at Muster; without a pattern, list the patterns",
		Description: `PATTERN is a name in which * stands for any text, or a regular expression for the whole name. While a matching group
has no consumers, status, verify, finish and take --all-idle leave it out. Without --zookeeper-from, it starts at Muster without its offsets.
A group is not left out if it has skipped records, or if it has moved on to Kafka and would skip records at its next start.`,
		Flags:  connect.Flags(&cli.BoolFlag{Name: "undo", Usage: "remove the patterns"}),
		Action: ignoreGroups,
	}
}

func ignoreGroups(ctx context.Context, c *cli.Command) error {
	if !c.Args().Present() && !c.Bool("undo") {
		return listPatterns(ctx, c)
	}
	patterns, err := patternArguments(c)
	if err != nil {
		return err
	}
	return connect.WithLimit(ctx, c, connect.LongLimit, func(ctx context.Context, cl *connect.Client) error {
		m, err := cutover.Ignore(ctx, cl.Store, cl.Root, patterns, c.Bool("undo"))
		if err != nil {
			return err
		}
		result := struct {
			Pattern  string   `json:"pattern"` // the first of Patterns
			Patterns []string `json:"patterns"`
			Groups   []string `json:"groups"`
			AtMuster []string `json:"at_muster"`
		}{patterns[0].Text, patternTexts(patterns), append([]string{}, m.Changed...), append([]string{}, m.AtMuster...)}
		verb := "stored"
		if c.Bool("undo") {
			verb = "removed"
		}
		return output.Show(c, result, func(w io.Writer) {
			for _, p := range patterns {
				output.Say(w, "%s the pattern %s, which matches %s", verb, safetext.Name(p.Text), matchesText(p, m))
			}
		})
	})
}

// patternArguments returns the command's arguments as patterns, each once.
func patternArguments(c *cli.Command) (patterns cutover.Patterns, _ error) {
	if !c.Args().Present() {
		return nil, cmdline.WrongUse("want one or more patterns, each in quotes")
	}
	for _, text := range c.Args().Slice() {
		pattern, err := cutover.ParsePattern(text)
		if err != nil {
			return nil, cmdline.WrongUse("%w", err)
		}
		if !patterns.Has(pattern) {
			patterns = append(patterns, pattern)
		}
	}
	return patterns, nil
}

func patternTexts(patterns cutover.Patterns) []string {
	texts := []string{}
	for _, p := range patterns {
		texts = append(texts, p.Text)
	}
	return texts
}

// matchesText returns a text such as "1 group in ZooKeeper (a) and 2 groups at Muster (b, c)".
func matchesText(pattern cutover.Pattern, m cutover.Matches) string {
	var parts []string
	add := func(groups []string, where string) {
		groups = slices.DeleteFunc(slices.Clone(groups), func(group string) bool { return !cutover.Patterns{pattern}.Match(group) })
		if len(groups) > 0 {
			parts = append(parts, fmt.Sprintf("%s %s (%s)", safetext.Count(len(groups), "group"), where, safetext.List(groups, 10)))
		}
	}
	add(m.InZooKeeper, "in ZooKeeper")
	add(m.AtMuster, "at Muster")
	return cmp.Or(strings.Join(parts, " and "), "no known group")
}

func listPatterns(ctx context.Context, c *cli.Command) error {
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		estate, err := cutover.Read(ctx, cl.Store, cl.Root)
		if err != nil {
			return err
		}
		texts := patternTexts(estate.Ignored)
		return output.Show(c, texts, func(w io.Writer) {
			output.Row(w, "PATTERN")
			for _, text := range texts {
				output.Row(w, output.Cell(text))
			}
		})
	})
}
