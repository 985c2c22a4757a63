// Package complete completes commands, flags and names in bash, zsh and fish. Any client can choose
// a name in the registry, so a name reaches the command line only as quoted text.
package complete

import (
	"context"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/demo"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/rebalance"
)

// CandidatesCommand returns the hidden command that the scripts call. root returns the tree of all commands.
func CandidatesCommand(root func() *cli.Command) *cli.Command {
	action := func(ctx context.Context, c *cli.Command) error {
		r := readRequest(c.String("shell"), c.Args().Slice())
		words, orFiles := candidates(ctx, root(), r.before, r.last)
		var lines strings.Builder
		for _, word := range words {
			if spelled, ok := r.spell(word); ok && strings.HasPrefix(word, r.last) {
				lines.WriteString(spelled + "\n")
			}
		}
		kind := "words\n"
		if r.shell == "" {
			kind = ""
		} else if orFiles && lines.Len() == 0 {
			kind = "files\n"
		}
		_, err := io.WriteString(c.Writer, kind+lines.String())
		return err
	}
	return &cli.Command{Name: "__complete", Hidden: true, Flags: []cli.Flag{&cli.StringFlag{Name: "shell"}}, Action: action}
}

// candidates returns the words that may follow before, and whether a file may if none begins with last.
func candidates(ctx context.Context, root *cli.Command, before []string, last string) (words []string, orFiles bool) {
	l := cmdline.Parse(root, before)
	flag, value, attached := strings.Cut(last, "=")
	switch {
	case slices.Contains(before, "--"):
		return nil, true
	case l.Incomplete != nil:
		return valuesOfFlag(ctx, l, l.Incomplete, last)
	case !strings.HasPrefix(last, "-"):
		return arguments(ctx, root, before, last)
	case !attached:
		return withPrefix("--", cmdline.FlagNames(l.Command)), false
	}
	if f := cmdline.FindFlag(l.Command, strings.TrimLeft(flag, "-")); f != nil {
		words, orFiles = valuesOfFlag(ctx, l, f, value)
	}
	return withPrefix(flag+"=", words), orFiles
}

func withPrefix(prefix string, words []string) []string {
	for i := range words {
		words[i] = prefix + words[i]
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
	"sort":      "name lag",
	"state":     "stable empty moving ownerless shared refused waiting unknown needs-you held-up",
	"store":     "registry topic both",
	"strategy":  strings.Join(rebalance.Strategies(), " "),
}

func valuesOfFlag(ctx context.Context, l *cmdline.Line, f cli.Flag, typed string) (words []string, orFiles bool) {
	name := f.Names()[0]
	switch name {
	case "profile":
		return profile.Names(), true
	case "group":
		return askCluster(ctx, l, listGroups, typed), false
	case "topic":
		return askCluster(ctx, l, listTopics, typed), false
	case "user":
		return askCluster(ctx, l, listUsers, typed), false
	case "without":
		return askCluster(ctx, l, membersOf(l.Args), typed), false
	case "replace":
		return listHosts(l), false
	}
	// A flag's help names those of the values that its command accepts.
	form, text := cmdline.FlagHelp(f)
	return slices.DeleteFunc(strings.Fields(flagValues[name]), func(value string) bool { return !strings.Contains(text, value) }), fileFlag.MatchString(form)
}

// fileFlag matches how a flag is written if its value is a file or a directory.
var fileFlag = regexp.MustCompile(`FILE|DIR|PATH|-(file|dir|cert|cacert|key|socket|config)\b.* VALUE$`)

// arguments is candidates for a word that is neither a flag nor its value.
func arguments(ctx context.Context, root *cli.Command, before []string, typed string) (words []string, orFiles bool) {
	l := cmdline.Parse(root, before)
	switch {
	case l.Command.Name == "demo":
		for _, scene := range demo.Scenes() {
			words = append(words, scene.Name)
		}
	case len(l.Args) > 0:
	case l.Command.Name == "completion":
		words = strings.Split(l.Command.ArgsUsage, "|")
	default:
		words = cmdline.CommandNames(l.Command)
	}
	// A shortcut such as "get groups" leads to another command before a name.
	l = cmdline.Parse(root, append(slices.Clip(before), "NAME"))
	usage := l.Command.ArgsUsage
	list := listerOf(l.Command)
	takesMore := len(l.Args) == 1 || strings.Contains(usage, "…") || strings.Contains(usage, "...")
	if list != nil && takesMore && !l.Help {
		for _, name := range askCluster(ctx, l, list, typed) {
			if !strings.HasPrefix(name, "-") { // it would be a flag
				words = append(words, name)
			}
		}
	}
	return words, strings.Contains(usage, "FILE") || strings.HasPrefix(usage, "-- COMMAND")
}

// listerOf returns the lister for the arguments of c, or nil.
func listerOf(c *cli.Command) lister {
	argument, _, _ := strings.Cut(c.ArgsUsage, " ")
	argument = strings.Trim(argument, "[].…")
	isBelow := func(noun string) bool {
		return strings.HasPrefix(cmdline.FullName(c), cmdline.ProgramName+" "+noun+" ")
	}
	switch {
	case c.Name == "create":
	case argument == "GROUP", argument == "NAME" && isBelow("groups"):
		return listGroups
	case argument == "TOPIC", argument == "NAME" && isBelow("topics"):
		return listTopics
	case argument == "KEY", argument == "PATH" && isBelow("registry"):
		return listPaths
	case argument == "NAME" && isBelow("users"):
		return listUsers
	case argument == "NAME" && isBelow("profiles"):
		return listProfiles
	case argument == "ID" && isBelow("brokers"):
		return listBrokers
	case c.Name == "remove" && isBelow("cluster"):
		return listEtcdMembers
	}
	return nil
}
