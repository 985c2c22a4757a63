package main

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/testkit/pages"
)

// The page on settings has a row for each flag of muster server.
func TestGeneratedSettings(t *testing.T) {
	flags := serverCommand().Flags
	// A flag belongs to the first section that matches its name.
	for _, section := range []struct{ name, pattern string }{
		{"zookeeper", `^zookeeper-`},
		{"security", `^(listener|listen-allow|tls-|acls|connections-)`},
		{"kafka", `^kafka`},
		{"embedded etcd", `^(etcd-(name|listen|advertise|initial)|insecure)`},
		{"registry", `^(etcd-|registry-|session-)`},
		{"offsets", `^offset`},
		{"share groups", `^(group-share-|errors-)`},
		{"topics", `topic|partitions|segment|retention`},
		{"consumer-protocol groups", `^group-consumer-`},
		{"classic groups", `^group-`},
		{"node", ``},
	} {
		rows := [][]string{{"flag", "environment variable", "default", "meaning"}}
		pattern := regexp.MustCompile(section.pattern)
		flags = slices.DeleteFunc(flags, func(f cli.Flag) bool {
			if !pattern.MatchString(f.Names()[0]) {
				return false
			}
			doc := f.(cli.DocGenerationFlag)
			rows = append(rows, []string{"`--" + f.Names()[0] + "`", "`" + doc.GetEnvVars()[0] + "`", defaultCell(doc), pages.Prose(doc.GetUsage())})
			return true
		})
		pages.Section(t, "reference/settings.md", section.name, pages.Table(rows))
	}
}

// defaultCell returns a flag's default as code, or as prose if it is a description.
func defaultCell(f cli.DocGenerationFlag) string {
	text := f.GetDefaultText()
	if unquoted, err := strconv.Unquote(text); err == nil {
		text = unquoted
	}
	if text == "" || strings.Contains(text, " ") {
		return cmp.Or(pages.Prose(text), "none")
	}
	return "`" + text + "`"
}
