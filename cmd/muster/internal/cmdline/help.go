package cmdline

import (
	"cmp"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/terminal"
)

const (
	helpWidth  = 80 // of help that does not go to a terminal
	helpIndent = 28 // column at which explanations begin
)

// PrintHelp prints the help of c, wrapped to the width of out.
func PrintHelp(out io.Writer, c *cli.Command) error {
	width := cmp.Or(terminal.Width(out), helpWidth)
	var b strings.Builder
	section := func(title, text string) {
		fmt.Fprintf(&b, "\n%s:\n", title)
		for line := range strings.Lines(text) {
			fmt.Fprintln(&b, terminal.WrapLine("  "+strings.TrimSuffix(line, "\n"), width))
		}
	}
	item := func(name, text string) {
		name = "  " + name
		if terminal.TextWidth(name)+2 > helpIndent {
			fmt.Fprintln(&b, name)
			name = ""
		}
		for _, line := range terminal.FillLines(terminal.Words(text), width-helpIndent) {
			fmt.Fprintln(&b, terminal.PadRight(name, min(helpIndent, width-terminal.TextWidth(line)))+line) // a long word starts further left
			name = ""
		}
	}
	section("NAME", FullName(c)+" - "+c.Usage)
	section("USAGE", Synopsis(c))
	if c.Description != "" {
		section("DESCRIPTION", c.Description)
	}
	if len(c.Commands) > 0 {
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
	first, rest := SplitFlags(c)
	section("OPTIONS", "")
	for _, f := range first {
		item(FlagHelp(f))
	}
	if c.Name == ProgramName {
		item("--version, -v", "print the version")
	}
	item("--help, -h", "show help")
	for _, s := range rest {
		section(strings.ToUpper(s.Title), "")
		for _, f := range s.Flags {
			item(FlagHelp(f))
		}
	}
	_, err := io.WriteString(out, b.String()[1:])
	return err
}

// Synopsis returns the usage line of c.
func Synopsis(c *cli.Command) string {
	if IsMenu(c) {
		return FullName(c) + " COMMAND [options]"
	}
	return strings.TrimSpace(FullName(c) + " [options] " + c.ArgsUsage)
}

// FlagHelp returns how f is written and what it does.
func FlagHelp(f cli.Flag) (form, text string) {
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
	value := cmp.Or(doc.GetDefaultText(), doc.GetValue())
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
