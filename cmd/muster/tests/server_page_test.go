package tests

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	servercmd "github.com/muster-io/muster/cmd/muster/internal/commands/server"
	"github.com/muster-io/muster/internal/testkit/pages"
)

// The page on settings has a row for each flag of muster server.
func TestGeneratedSettings(t *testing.T) {
	server := servercmd.Command()
	server.Flags = servercmd.DaemonFlags() // --check is no setting
	first, rest := cmdline.SplitFlags(server)
	var b strings.Builder
	for _, section := range append([]cmdline.FlagSection{{Title: "most daemons", Flags: first}}, rest...) {
		rows := [][]string{{"flag", "default", "meaning"}}
		for _, f := range section.Flags {
			name, doc := f.Names()[0], f.(cli.DocGenerationFlag)
			if want := "MUSTER_" + strings.ToUpper(strings.ReplaceAll(name, "-", "_")); doc.GetEnvVars()[0] != want {
				t.Errorf("--%s has the variable %s, and the page promises %s", name, doc.GetEnvVars()[0], want)
			}
			rows = append(rows, []string{"`--" + name + "`", defaultCell(doc), pages.Prose(doc.GetUsage())})
		}
		fmt.Fprintf(&b, "\n### Flags: %s\n\n%s", section.Title, pages.Table(rows))
	}
	pages.Section(t, "docs/settings.md", "server", b.String()[1:])
}

// defaultCell returns a flag's default as code, or as prose if it is a description.
func defaultCell(f cli.DocGenerationFlag) string {
	text := cmp.Or(f.GetDefaultText(), f.GetValue())
	if unquoted, err := strconv.Unquote(text); err == nil {
		text = unquoted
	}
	if text == "" || strings.Contains(text, " ") {
		return cmp.Or(pages.Prose(text), "none")
	}
	return "`" + text + "`"
}
