package main

import (
	"cmp"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"
)

const (
	helpWidth  = 80 // of help that does not go to a terminal
	helpIndent = 28 // column at which explanations begin
)

// printHelp prints the help of c, wrapped to the width of out.
func printHelp(out io.Writer, c *cli.Command) error {
	width := cmp.Or(terminalWidth(out), helpWidth)
	var b strings.Builder
	section := func(title, text string) {
		fmt.Fprintf(&b, "\n%s:\n", title)
		for line := range strings.Lines(text) {
			fmt.Fprintln(&b, wrapLine("  "+strings.TrimSuffix(line, "\n"), width))
		}
	}
	item := func(name, text string) {
		name = "  " + name
		if textWidth(name)+2 > helpIndent {
			fmt.Fprintln(&b, name)
			name = ""
		}
		for _, line := range fillLines(strings.SplitAfter(text, " "), width-helpIndent) {
			fmt.Fprintln(&b, padRight(name, min(helpIndent, width-textWidth(line)))+line) // a long word starts further left
			name = ""
		}
	}
	section("NAME", c.HelpName+" - "+c.Usage)
	section("USAGE", synopsis(c))
	if c.Description != "" {
		section("DESCRIPTION", c.Description)
	}
	if len(c.Subcommands) > 0 {
		section("COMMANDS", "")
		for _, sub := range c.VisibleCommands() {
			item(strings.Join(sub.Names(), ", "), sub.Usage)
		}
	}
	if c.UsageText != "" {
		section("EXAMPLES", "")
		for line := range strings.SplitSeq(c.UsageText, "\n") {
			fmt.Fprintln(&b, strings.TrimRight("  "+line, " "))
		}
	}
	first, rest := splitFlags(c)
	section("OPTIONS", "")
	for _, f := range first {
		item(flagHelp(f))
	}
	if c.Name == programName {
		item("--version, -v", "print the version")
	}
	item("--help, -h", "show help")
	for _, s := range rest {
		section(strings.ToUpper(s.title), "")
		for _, f := range s.flags {
			item(flagHelp(f))
		}
	}
	_, err := io.WriteString(out, b.String()[1:])
	return err
}

func synopsis(c *cli.Command) string {
	if isMenu(c) {
		return c.HelpName + " COMMAND [options]"
	}
	return strings.TrimSpace(c.HelpName + " [options] " + c.ArgsUsage)
}

// flagHelp returns how f is written and what it does.
func flagHelp(f cli.Flag) (form, text string) {
	var names []string
	for _, name := range f.Names() {
		names = append(names, strings.Repeat("-", min(len(name), 2))+name)
	}
	doc := f.(cli.DocGenerationFlag) // as are all flags of package cli
	form = strings.Join(names, ", ")
	parts := strings.Split(doc.GetUsage(), "`")
	if len(parts) > 2 && doc.TakesValue() {
		form += " " + parts[1]
	} else if doc.TakesValue() {
		form += " VALUE"
	}
	text = strings.Join(parts, "")
	value := doc.GetDefaultText()
	if unquoted, err := strconv.Unquote(value); err == nil {
		value = unquoted
	}
	if value != "" && value != "0" && value != "0s" && value != "false" {
		text += " (default: " + value + ")"
	}
	for _, name := range doc.GetEnvVars() {
		text += " [$" + name + "]"
	}
	return form, text
}
