package app

import (
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/demo"
	"github.com/muster-io/muster/cmd/muster/internal/output"
)

// completionScripts ask the binary for candidates, so they stay right after an upgrade.
// Without a candidate they complete file names.
var completionScripts = map[string]string{
	"bash": `_muster() {
  # COMP_WORDS splits at colons, and so would split URLs.
  local line=${COMP_LINE:0:COMP_POINT} words
  read -ra words <<<"$line"
  [[ $line == *[[:space:]] ]] && words+=("")
  COMPREPLY=($("${words[0]}" __complete -- "${words[@]:1}" 2>/dev/null))
}
complete -o default -F _muster muster
`,
	"zsh": `#compdef muster
_muster() {
  local -a found
  found=(${(f)"$(${words[1]} __complete -- "${(@)words[2,CURRENT]}" 2>/dev/null)"})
  if (( $#found )); then compadd -a found; else _files; fi
}
if [[ $funcstack[1] == _muster ]]; then _muster; else compdef _muster muster; fi
`,
	"fish": `function __muster_complete
    set -l words (commandline -opc)
    set -l last (commandline -ct)
    $words[1] __complete -- $words[2..] "$last" 2>/dev/null | string match -e ''
    or __fish_complete_path "$last"
end
complete -c muster -f -a '(__muster_complete)'
`,
}

func completionCommand() *cli.Command {
	return &cli.Command{
		Name: "completion", Usage: "print a script that completes commands and flags in a shell", ArgsUsage: "bash|zsh|fish",
		Description: `In ~/.bashrc:
  eval "$(muster completion bash)"
In ~/.zshrc, after compinit:
  eval "$(muster completion zsh)"
In ~/.config/fish/config.fish:
  muster completion fish | source`,
		Action: func(c *cli.Context) error {
			script, ok := completionScripts[c.Args().First()]
			if !ok || c.NArg() != 1 {
				return cmdline.WrongUse("want one argument: bash, zsh or fish")
			}
			_, err := io.WriteString(c.App.Writer, script)
			return err
		},
	}
}

// candidatesCommand prints the completions of its last argument.
func candidatesCommand() *cli.Command {
	return &cli.Command{Name: "__complete", Hidden: true, Action: func(c *cli.Context) error {
		before, last := c.Args().Slice(), ""
		if n := len(before) - 1; n >= 0 {
			before, last = before[:n], before[n]
		}
		for _, word := range completions(before, last) {
			if strings.HasPrefix(word, last) {
				output.Say(c.App.Writer, "%s", word)
			}
		}
		return nil
	}}
}

// completions returns the words that may follow before. It never contacts a cluster.
func completions(before []string, last string) (words []string) {
	l := cmdline.Parse(Root(), before)
	switch {
	case slices.Contains(before, "--"):
	case l.Incomplete != nil:
		// A flag's help names those of the values that its command accepts.
		_, text := cmdline.FlagHelp(l.Incomplete)
		words = strings.Fields(flagValues[l.Incomplete.Names()[0]])
		return slices.DeleteFunc(words, func(value string) bool { return !strings.Contains(text, value) })
	case strings.HasPrefix(last, "-"):
		for _, name := range cmdline.FlagNames(l.Command) {
			words = append(words, "--"+name)
		}
	case l.Command.Name == "demo":
		for _, scene := range demo.Scenes() {
			words = append(words, scene.Name)
		}
	case len(l.Args) > 0:
	case l.Command.Name == "completion":
		return strings.Split(l.Command.ArgsUsage, "|")
	default:
		return cmdline.CommandNames(l.Command)
	}
	return words
}

// flagValues are the values of flags that have only a few.
var flagValues = map[string]string{
	"output":    "table wide json yaml csv text",
	"format":    "lines kafka-0.8.2 json",
	"log-level": "debug info warn error",
	"on-exit":   "restart restart-on-failure stop",
	"operation": "read write create delete alter describe describe-configs alter-configs cluster-action idempotent-write all",
	"store":     "registry topic both",
	"strategy":  "range range-numeric roundrobin sticky",
}

// oldCompletion translates the request that package cli's own scripts send.
func oldCompletion(words []string) []string {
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
