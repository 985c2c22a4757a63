package complete

import (
	"context"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/internal/base/safetext"
)

// scripts ask the binary for candidates, so they stay right after an upgrade. The first line of its
// answer is "files" or "words". No script evaluates the other lines.
var scripts = map[string]string{
	"bash": `_muster() {
  # COMP_WORDS splits at colons, so the program splits the line itself.
  local line=${COMP_LINE:0:COMP_POINT} program kind word
  read -r program _ <<<"$line"
  COMPREPLY=()
  {
    read -r kind
    while IFS= read -r word; do COMPREPLY+=("$word"); done
  } < <("${program/#\~/$HOME}" __complete --shell bash -- "$line" "${2-${line##* }}" 2>/dev/null)
  [[ $kind == words ]] && compopt +o default 2>/dev/null
  [[ ${COMPREPLY[0]-} == */ ]] && compopt -o nospace 2>/dev/null
  return 0
}
complete -o default -F _muster muster
`,
	"zsh": `#compdef muster
_muster() {
  local -a found
  found=(${(f)"$(${words[1]/#\~/$HOME} __complete --shell zsh -- "${(@Q)words[2,CURRENT-1]}" "$QIPREFIX$PREFIX" 2>/dev/null)"})
  if [[ $found[1] != words ]]; then _files; return; fi
  shift found
  compadd -S '' -- ${(M)found:#*/}
  compadd -- ${found:#*/}
  (( $#found ))
}
if [[ $funcstack[1] == _muster ]]; then _muster; else compdef _muster muster; fi
`,
	"fish": `function __muster_complete
    set -l words (commandline -opc)
    set -l last (commandline -ct)
    set -l program (string replace -r '^~' $HOME -- $words[1])
    set -l found ($program __complete --shell fish -- $words[2..] "$last" 2>/dev/null)
    if test "$found[1]" = words
        string join -- \n $found[2..]
    else
        __fish_complete_path "$last"
    end
end
complete -c muster -f -a '(__muster_complete)'
`,
}

// ScriptCommand returns muster completion.
func ScriptCommand() *cli.Command {
	return &cli.Command{
		Name: "completion", Usage: "print a script that completes commands, flags and names in a shell", ArgsUsage: "bash|zsh|fish",
		Description: `In ~/.bashrc:
  eval "$(muster completion bash)"
In ~/.zshrc, after compinit:
  eval "$(muster completion zsh)"
In ~/.config/fish/config.fish:
  muster completion fish | source
Paths, groups and topics come from the cluster. If that is far away, raise
MUSTER_COMPLETION_TIMEOUT from its default of 700ms.`,
		Action: func(_ context.Context, c *cli.Command) error {
			script, ok := scripts[c.Args().First()]
			if !ok || c.NArg() != 1 {
				return cmdline.WrongUse("want one argument: bash, zsh or fish")
			}
			_, err := io.WriteString(c.Writer, script)
			return err
		},
	}
}

// A request is a command line up to the cursor, without the program's name and without quoting.
type request struct {
	shell  string // empty for the scripts of early releases
	before []string
	last   string
	quote  byte   // that is open at the cursor, or 0
	kept   string // the start of last that bash does not replace
}

// readRequest reads the arguments of a script. Bash sends the line, and the end of it that it will
// replace. The others send words, of which the last is as it was typed.
func readRequest(shell string, args []string) request {
	r := request{shell: shell}
	if len(args) == 0 {
		return r
	}
	r.before, r.last = args[:len(args)-1], args[len(args)-1]
	switch shell {
	case "bash":
		_, r.kept, _ = splitWords(strings.TrimSuffix(args[0], r.last))
		r.before, r.last, r.quote = splitWords(args[0])
		r.before = r.before[min(1, len(r.before)):]
	case "zsh", "fish":
		_, r.last, r.quote = splitWords(r.last)
	}
	return r
}

// splitWords splits an unfinished line as a shell does, but expands nothing.
func splitWords(line string) (before []string, last string, quote byte) {
	var word []byte
	begun, escaped := false, false
	for _, c := range []byte(line) {
		switch {
		case escaped:
			if quote == '"' && strings.IndexByte(escapedInQuotes, c) < 0 {
				word = append(word, '\\')
			}
			word, escaped = append(word, c), false
		case c == '\\' && quote != '\'':
			escaped = true
		case c == quote:
			quote = 0
		case quote != 0:
			word = append(word, c)
		case c == '\'' || c == '"':
			quote = c
		case c == ' ' || c == '\t' || c == '\n':
			if begun {
				before = append(before, string(word))
			}
			word, begun = nil, false
			continue
		default:
			word = append(word, c)
		}
		begun = true
	}
	return before, string(word), quote
}

// escapedInQuotes are the characters that need a backslash between double quotes.
const escapedInQuotes = "$`\"\\"

// special matches the ASCII characters that may mean something to a shell.
var special = regexp.MustCompile(`[^\w./%+\-[:^ascii:]]`)

// spell returns a candidate as the script takes it. It reports false if the shell might take the
// candidate for more than text.
func (r request) spell(word string) (_ string, ok bool) {
	if safetext.Escape(word) != word {
		return "", false
	}
	switch r.shell {
	case "bash":
		return quoteForBash(strings.TrimPrefix(word, r.kept), r.quote)
	case "zsh":
		return word, true
	case "fish": // it quotes all but a leading tilde
		return word, !strings.HasPrefix(word, "~")
	}
	return word, !special.MatchString(word)
}

// quoteForBash is needed because bash inserts a candidate as it is. Within quotes, readline drops
// or adds a quote beside another, and nothing hides a "!" between double ones.
func quoteForBash(text string, quote byte) (_ string, ok bool) {
	switch quote {
	case '\'':
		return text, !strings.Contains(text, "'")
	case '"':
		return strings.NewReplacer(`\`, `\\`, "$", `\$`, "`", "\\`").Replace(text), !strings.ContainsAny(text, `"!`)
	}
	return special.ReplaceAllString(text, `\$0`), true
}

// TranslateOld translates the request that package cli's own scripts send.
func TranslateOld(words []string) []string {
	n := len(words) - 1
	if n < 0 || words[n] != "--generate-bash-completion" || slices.Contains(words, "--") {
		return words
	}
	request := append([]string{"__complete", "--"}, words[:n]...)
	if n == 0 || !strings.HasPrefix(words[n-1], "-") {
		request = append(request, "")
	}
	return request
}
