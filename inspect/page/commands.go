package page

import (
	"fmt"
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
		c.flags += " --etcd-endpoints " + shellWord(strings.Join(public, ","))
	}
	if root.String() != "/" {
		c.flags += " --registry-root " + shellWord(root.String())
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
		return c.plain(words) + " -- " + shellWord(argument)
	}
	return "muster " + words + " " + shellWord(argument) + c.flags
}

// shellWord quotes s for a POSIX shell. The result has no character that a terminal would
// interpret or that could disguise the command, except for newlines at the end of s.
func shellWord(s string) string {
	if s != "" && !strings.ContainsFunc(s, needsQuotes) {
		return s
	}
	// Command substitution drops final newlines, so those can only be written as they are.
	head := strings.TrimRight(s, "\n")
	if safetext.Escape(head) == head {
		return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
	}
	var format strings.Builder // dash has no $'…'
	for i, b := range []byte(head) {
		if needsQuotes(rune(b)) || i == 0 && b == '-' {
			fmt.Fprintf(&format, `\%03o`, b)
		} else {
			format.WriteByte(b)
		}
	}
	word := `"$(printf '` + format.String() + `')"`
	if head != s {
		word += "'" + s[len(head):] + "'"
	}
	return word
}

func needsQuotes(r rune) bool {
	return !('a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || strings.ContainsRune("_-./:,@", r))
}
