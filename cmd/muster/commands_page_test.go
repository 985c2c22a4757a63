package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/testkit/pages"
)

// The page on commands describes each command that the man page has.
func TestGeneratedCommands(t *testing.T) {
	const page = "reference/commands.md"
	common := flagRows(append(registryFlags(defaultEndpoint), outputFlag()), nil)
	pages.Section(t, page, "common flags", pages.Table(append(flagHeader(), common...)))

	index := [][]string{{"command", "purpose"}}
	var b strings.Builder
	var describe func(parent *cli.Command)
	describe = func(parent *cli.Command) {
		for _, c := range parent.VisibleCommands() {
			if !isMenu(c) {
				link := fmt.Sprintf("[`%s`](#%s)", strings.TrimPrefix(c.HelpName, "muster "), strings.ReplaceAll(c.HelpName, " ", "-"))
				index = append(index, []string{link, pages.Prose(c.Usage)})
			}
			if !isMenu(c) || c.Description != "" {
				b.WriteString(commandSection(c, common))
			}
			describe(c)
		}
	}
	describe(rootCommand())
	pages.Section(t, page, "index", pages.Table(index))
	pages.Section(t, page, "commands", b.String()[1:])
}

// commandSection describes c. It only names the common flags, and links to the server's.
func commandSection(c *cli.Command, common [][]string) string {
	text := fmt.Sprintf("\n### %s\n\n%s%s.", c.HelpName, strings.ToUpper(c.Usage[:1]), pages.Prose(c.Usage[1:]))
	if len(c.Aliases) > 0 {
		text += " Also: `" + strings.Join(c.Aliases, "`, `") + "`."
	}
	flags := c.VisibleFlags()
	if slices.ContainsFunc(flags, func(f cli.Flag) bool { return f.Names()[0] == "broker-id" }) {
		text += " See [Server settings](settings.md)."
		common = flagRows(serverCommand().Flags, nil)
	} else if shared := commonFlagNames(flags, common); shared != "" {
		text += " [Common flags](#common-flags): " + shared + "."
	}
	text += "\n\n```text\n"
	for line := range strings.SplitSeq(strings.TrimSpace(synopsis(c)+"\n\n"+c.Description), "\n") {
		text += wrapLine(line, 120) + "\n"
	}
	text += "```\n"
	if own := flagRows(flags, common); own != nil {
		text += "\n" + pages.Table(append(flagHeader(), own...))
	}
	return text
}

// commonFlagNames lists the common flags among flags. The flags of etcd always come together.
func commonFlagNames(flags []cli.Flag, common [][]string) string {
	var names []string
	for _, f := range flags {
		if flagRows([]cli.Flag{f}, common) == nil {
			names = append(names, regexp.MustCompile(`etcd-.*`).ReplaceAllString("`--"+f.Names()[0], "etcd-…")+"`")
		}
	}
	return strings.Join(slices.Compact(names), ", ")
}

var variableInHelp = regexp.MustCompile(`\[\$(\w+)\]`)

func flagHeader() [][]string { return [][]string{{"flag", "meaning"}} }

// flagRows returns a row for each flag, as the help explains it, unless the row is in except.
func flagRows(flags []cli.Flag, except [][]string) (rows [][]string) {
	for _, f := range flags {
		form, text := flagHelp(f)
		row := []string{"`" + form + "`", pages.Prose(variableInHelp.ReplaceAllString(text, "[`$1`]"))}
		if !slices.ContainsFunc(except, func(other []string) bool { return slices.Equal(row, other) }) {
			rows = append(rows, row)
		}
	}
	return rows
}
