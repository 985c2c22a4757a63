package page

import (
	"net/url"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/registry"
)

// defaultEndpoint is that of the command line.
const defaultEndpoint = "http://127.0.0.1:2379"

// commands writes the commands that the page offers to copy.
type commands struct {
	flags string // that lead to this registry, each after a space
}

func newCommands(endpoints []string, root registry.Root) commands {
	var c commands
	var public []string
	for _, e := range endpoints {
		if u, err := url.Parse(e); err == nil && u.User != nil {
			u.User = nil
			e = u.String()
		}
		public = append(public, e[strings.LastIndexByte(e, '@')+1:]) // without a scheme, Parse finds no user
	}
	if len(public) > 0 && !slices.Contains(public, defaultEndpoint) {
		c.flags += " --etcd-endpoints " + safetext.ShellWord(strings.Join(public, ","))
	}
	if root.String() != "/" {
		c.flags += " --registry-root " + safetext.ShellWord(root.String())
	}
	return c
}

// plain returns a command without an argument.
func (c commands) plain(words string) string { return "muster " + words + c.flags }

// on returns a command with one argument, or "" if no shell can pass that argument.
func (c commands) on(words, argument string) string {
	switch {
	case strings.ContainsRune(argument, 0):
		return ""
	case strings.HasPrefix(argument, "-"), slices.Contains([]string{"help", "status", "advance", "rollback"}, argument):
		// The command line would take it for a flag or a subcommand.
		return c.plain(words) + " -- " + safetext.ShellWord(argument)
	}
	return "muster " + words + " " + safetext.ShellWord(argument) + c.flags
}
