package tests

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	servercmd "github.com/muster-io/muster/cmd/muster/internal/commands/server"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/internal/testkit/pages"
)

// The page on commands describes each command that the man page has.
func TestGeneratedCommands(t *testing.T) {
	const page = "docs/commands.md"
	common := flagItems(append(profile.RegistryFlags(profile.DefaultEndpoint), output.Flag()), nil)
	pages.Section(t, page, "common flags", strings.Join(common, ""))

	var b strings.Builder
	explained := map[string]string{}
	var describe func(parent *cli.Command)
	describe = func(parent *cli.Command) {
		for _, c := range parent.VisibleCommands() {
			if !cmdline.IsMenu(c) {
				b.WriteString(commandSection(c, common, explained))
			}
			describe(c)
		}
	}
	describe(app.Root())
	pages.Section(t, page, "commands", b.String()[1:])
}

// commandSection describes c. It omits the common flags, and links to the server's. explained
// has the command under which each item stands, so that no flag is explained twice.
func commandSection(c *cli.Command, common []string, explained map[string]string) string {
	form := strings.TrimSpace(cmdline.FullName(c) + " " + c.ArgsUsage)
	text := fmt.Sprintf("\n### `%s`\n\n%s%s.", form, strings.ToUpper(c.Usage[:1]), pages.Prose(c.Usage[1:]))
	if len(c.Aliases) > 0 {
		text += " Also: `" + strings.Join(c.Aliases, "`, `") + "`."
	}
	if cmdline.FindFlag(c, "broker-id") != nil {
		text += " See [Settings](settings.md)."
		common = flagItems(servercmd.DaemonFlags(), nil)
	}
	text += "\n"
	var own []string
	repeated := map[string][]string{}
	for _, f := range c.VisibleFlags() {
		items := flagItems([]cli.Flag{f}, common)
		if _, isArgument := f.(cmdline.ArgumentFlag); isArgument || items == nil {
			continue
		}
		if first, ok := explained[items[0]]; ok {
			repeated[first] = append(repeated[first], "`--"+f.Names()[0]+"`")
		} else {
			explained[items[0]] = strings.TrimPrefix(cmdline.FullName(c), "muster ")
			own = append(own, items[0])
		}
	}
	for _, first := range slices.Sorted(maps.Keys(repeated)) {
		own = append(own, fmt.Sprintf("- %s: see `%s`\n", strings.Join(repeated[first], ", "), first))
	}
	if own != nil {
		text += "\n" + strings.Join(own, "")
	}
	return text
}

var variableInHelp = regexp.MustCompile(`\[\$(\w+)\]`)

// flagItems returns a list item for each flag, as the help explains it, unless the item is in except.
func flagItems(flags []cli.Flag, except []string) (items []string) {
	for _, f := range flags {
		form, text := cmdline.FlagHelp(f)
		item := "- `" + form + "`: " + pages.Prose(variableInHelp.ReplaceAllString(text, "[`$1`]")) + "\n"
		if !slices.Contains(except, item) {
			items = append(items, item)
		}
	}
	return items
}
