package cmdline

import (
	"strings"

	"github.com/urfave/cli/v3"
)

// verbSynonyms are the other names of subcommands.
var verbSynonyms = map[string][]string{
	"list": {"ls"}, "ls": {"list"}, "describe": {"show"}, "show": {"describe"}, "delete": {"rm", "remove"},
}

// shortcuts lead to one command when they stand alone, and to another before a name.
var shortcuts = map[string]struct{ bare, named string }{
	"doctor": {"registry doctor", "registry doctor"},
	"status": {named: "groups describe"}, // alone, it is a command
	"lag":    {"offsets lag", "offsets lag"},
}

// ArgumentFlag is a flag whose value becomes an argument of its command.
type ArgumentFlag struct{ *cli.StringFlag }

// AddSynonyms gives c its other names, and a flag for the name that it takes as an argument.
func AddSynonyms(parent, c *cli.Command) {
	names := verbSynonyms[c.Name]
	if IsMenu(c) {
		names = []string{strings.TrimSuffix(c.Name, "s")}
	}
	for _, name := range names {
		// Below a command that takes arguments, a synonym would hide a group of that name.
		if IsMenu(parent) && parent.Command(name) == nil {
			c.Aliases = append(c.Aliases, name)
		}
	}
	argument, _, _ := strings.Cut(c.ArgsUsage, " ")
	argument = strings.Trim(argument, "[].…")
	var flag string
	switch argument {
	case "GROUP", "TOPIC":
		flag = strings.ToLower(argument)
	case "NAME", "ID":
		flag = strings.TrimSuffix(parent.Name, "s")
	}
	if flag != "" && FindFlag(c, flag) == nil {
		f := ArgumentFlag{&cli.StringFlag{Name: flag, Usage: "same as the argument `" + argument + "`"}}
		c.Flags = append([]cli.Flag{f}, c.Flags...)
	}
}

// findShortcut resolves a shortcut, or a verb before its noun as in "get groups". It
// returns the number of words used, or root and 0.
func findShortcut(root *cli.Command, words []string, named bool) (*cli.Command, int) {
	if s, ok := shortcuts[words[0]]; ok {
		target := s.bare
		if named {
			target = s.named
		}
		noun, verb, _ := strings.Cut(target, " ")
		return root.Command(noun).Command(verb), 1
	}
	if len(words) < 2 || root.Command(words[1]) == nil {
		return root, 0
	}
	verbs := words[:1]
	if words[0] == "get" || words[0] == "show" {
		verbs = []string{"list", "describe"}
		if named {
			verbs = []string{"get", "describe", "list"}
		}
	}
	for _, verb := range verbs {
		if c := root.Command(words[1]).Command(verb); c != nil {
			return c, 2
		}
	}
	return root, 0
}
