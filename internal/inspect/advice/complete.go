package advice

import (
	"regexp"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
)

// Messages suggest commands in prose, and most come from a library or a daemon that does not know how
// its reader reaches the cluster. So the flags are added when a message is shown. They may stand
// between any two arguments, so a wrong guess at a command's end only makes it look odd.

// quoted matches a Go string literal, such as a user's text from safetext.Cite. A quote within a word begins none.
const quoted = `\B"(?:[^"\\\n]|\\.)*"`

var (
	// recovery matches the command that needs a daemon's --config, or else quoted text.
	recovery = regexp.MustCompile(quoted + `|\bmuster recover\b`)
	// suggestion matches the name of a command that uses a registry, or else quoted text.
	suggestion = regexp.MustCompile(quoted + `|\bmuster (?:status|doctor|consume|produce|cluster (?:members|remove)|offsets migrate (?:status|advance|rollback)|` +
		`(?:topics|groups|offsets|cutover|brokers|users|profiles|acls|registry) [a-z][a-z-]*)(?:$|[\s,.:;)])`)
	// argument matches a space and a word of the shell.
	argument = regexp.MustCompile(`^ (?:'[^']*'|"[^"]*"|\\'|[^\s'"();])+`)
	// prose matches the words with which a sentence goes on after a command.
	prose = regexp.MustCompile(`^(?:after|again|and|before|ends|first|for|has|if|instead|lists|names|on|or|says|sets|shows|then|to|when|while|with)[,.:]?$`)
)

// Complete adds the flags to each command that text suggests, unless it has them or is in quotes.
func (c Commands) Complete(text string) string {
	if c.Config != "" && !strings.Contains(text, "muster recover --config") {
		text = recovery.ReplaceAllStringFunc(text, func(match string) string {
			if match[0] == '"' {
				return match
			}
			return match + " --config " + safetext.ShellWord(c.Config)
		})
	}
	if c.flags == "" || !strings.Contains(text, "muster ") {
		return text
	}
	var b strings.Builder
	for {
		at := suggestion.FindStringIndex(text)
		if at == nil {
			return b.String() + text
		}
		end, flags := at[1], ""
		if text[at[0]] != '"' {
			end = len(strings.TrimRight(text[:end], " \t\n,.:;)"))
			size, needsFlags := c.measureArguments(text[end:])
			end += size
			if needsFlags {
				flags = c.flags
			}
		}
		b.WriteString(text[:end] + flags)
		text = text[end:]
	}
}

// measureArguments returns the length of the arguments with which text begins.
func (c Commands) measureArguments(text string) (size int, needsFlags bool) {
	line, _, _ := strings.Cut(text, "\n")
	if own, _, _ := strings.Cut(line, "muster "); strings.Contains(own, c.flags) {
		return 0, false
	}
	beforeFlag := -1 // where the last argument begins, if it is a flag that may have a value
	for {
		word := strings.TrimPrefix(argument.FindString(text[size:]), " ")
		bare := strings.TrimRight(word, ",.:")
		isFlag := strings.HasPrefix(word, "-")
		switch {
		case strings.HasPrefix(text[size:], c.flags), slices.Contains([]string{"--help", "--profile", "--etcd-endpoints", "--registry-root"}, bare):
			return size, false
		case word == "" || word == "--":
			return size, true
		case bare != word || prose.MatchString(word): // a name, too, may end with a dot
			if beforeFlag >= 0 && !isFlag {
				return beforeFlag, true
			}
			return size, true
		case isFlag:
			beforeFlag = size
		default:
			beforeFlag = -1
		}
		size += 1 + len(word)
	}
}
