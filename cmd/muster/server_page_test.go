package main

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
)

// TestServerSettingsPage checks that the page has exactly one row for each flag
// of muster server, with the flag's variable, default and help text.
func TestServerSettingsPage(t *testing.T) {
	const page = "../../docs/reference/settings.md"
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	unseen := map[string]string{}
	for _, flag := range serverCommand().Flags {
		unseen[flag.Names()[0]] = settingRow(flag.(cli.DocGenerationFlag))
	}
	rows := regexp.MustCompile("(?m)^\\| `--([^`]+)` \\|.*$")
	updated := rows.ReplaceAllStringFunc(string(text), func(row string) string {
		name := rows.FindStringSubmatch(row)[1]
		want, ok := unseen[name]
		if !ok {
			t.Errorf("--%s is listed twice or is not a flag", name)
			return row
		}
		delete(unseen, name)
		if row != want && !*rewrite {
			t.Errorf("the page has\n%s\nwant\n%s\nrun go test ./cmd/muster -run ServerSettingsPage -rewrite", row, want)
		}
		return want
	})
	for _, row := range unseen {
		t.Errorf("add this row to docs/reference/settings.md:\n%s", row)
	}
	if *rewrite {
		if err := os.WriteFile(page, []byte(updated), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// codeInHelp matches the parts of a help text that Markdown needs in backquotes.
var codeInHelp = regexp.MustCompile(`--[a-z-]+|__\w+|\S*<[^>]+>`)

func settingRow(flag cli.DocGenerationFlag) string {
	value := flag.GetValue()
	if b, ok := flag.(*cli.BoolFlag); ok {
		value = strconv.FormatBool(b.Value)
	}
	if value != "" {
		value = "`" + value + "`"
	}
	if n, ok := flag.(*cli.Int64Flag); ok && n.DefaultText != "" {
		value = codeInHelp.ReplaceAllString(n.DefaultText, "`$0`")
	}
	// A default that depends on other settings ends the help text.
	meaning, derived, _ := strings.Cut(codeInHelp.ReplaceAllString(flag.GetUsage(), "`$0`"), " (default: ")
	return fmt.Sprintf("| `--%s` | `%s` | %s | %s |", flag.Names()[0], strings.Join(flag.GetEnvVars(), "`, `"),
		cmp.Or(value, strings.TrimSuffix(derived, ")"), "none"), meaning)
}
