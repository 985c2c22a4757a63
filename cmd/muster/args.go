package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
)

// commandLine is a command line sorted into its parts. People put flags anywhere, while
// package cli reads them only between the command and its first argument.
type commandLine struct {
	command       *cli.Command
	flags         []string // as --name or --name=value
	args          []string
	help, version bool
	incomplete    cli.Flag // the last word, if it is a flag that lacks its value
	err           error    // the first mistake
}

// words returns the line in the order that package cli reads.
func (l *commandLine) words() []string {
	return slices.Concat([]string{l.command.HelpName}, l.flags, []string{"--"}, l.args)
}

// parseCommandLine sorts the words that follow the program's name.
func parseCommandLine(root *cli.Command, words []string) *commandLine {
	read := func(named bool) *commandLine {
		l := &commandLine{command: root}
		l.readRest(l.findCommand(words, named))
		return l
	}
	// Some shortcuts lead to another command if a name follows: get groups [NAME].
	bare, named := read(false), read(true)
	if (len(bare.args) > 0 || bare.err != nil && named.err == nil) && len(named.args) > 0 {
		return named
	}
	return bare
}

// findCommand descends to the command that words name, and returns the other words.
func (l *commandLine) findCommand(words []string, named bool) (rest []string) {
	root := l.command
	for len(words) > 0 && words[0] != "--" {
		word, used := words[0], 1
		if isMenu(l.command) && l.command != root && l.command.Command(strings.TrimPrefix(word, "--")) != nil {
			word = strings.TrimPrefix(word, "--") // as in kafka-topics --list
		}
		switch sub := l.command.Command(word); {
		case word == "help", word == "h" && isMenu(l.command):
			l.help = true
		case sub != nil && !(named && l.command == root && shortcuts[word].named != ""):
			l.command = sub
		case isFlag(word):
			if f, _, _, attached := splitFlag(l.command, word); takesValue(f) && !attached {
				used = min(2, len(words))
			}
			rest = append(rest, words[:used]...)
		case l.command == root:
			l.command, used = findShortcut(root, words, named)
			if used == 0 {
				return append(rest, words...)
			}
		default:
			return append(rest, words...)
		}
		words = words[used:]
	}
	return append(rest, words...)
}

// readRest reads the flags and arguments of l.command.
func (l *commandLine) readRest(words []string) {
	for len(words) > 0 {
		word := words[0]
		words = words[1:]
		switch {
		case word == "--":
			// In "run git log -- file" the dashes belong to the child.
			if len(l.args) > 0 && strings.HasPrefix(l.command.ArgsUsage, "--") {
				l.args = append(l.args, word)
			}
			l.args, words = append(l.args, words...), nil
		case word == "--help", word == "-help", word == "-h", word == "--h":
			l.help = true
		case word == "--version", word == "-version", word == "-v" && l.command.Name == programName:
			l.version = true
		case isFlag(word):
			words = l.readFlag(word, words)
		case isMenu(l.command):
			l.help, l.err = false, cmp.Or(l.err, unknownCommand(l.command, word))
			return
		default:
			l.args = append(l.args, word)
		}
	}
	if isMenu(l.command) && len(l.flags)+len(l.args) > 0 {
		l.err = cmp.Or(l.err, errors.New("want a command"))
	}
}

// readFlag reads the flag in word, whose value may be the first of rest. It returns
// what remains of rest.
func (l *commandLine) readFlag(word string, rest []string) []string {
	f, typed, value, attached := splitFlag(l.command, word)
	switch {
	case typed == "--help", typed == "-h": // with a value
		l.help, _ = strconv.ParseBool(value)
		return rest
	case f == nil:
		l.err = cmp.Or(l.err, unknownFlag(l.command, typed))
		return rest
	case attached:
	case !takesValue(f):
		l.flags = append(l.flags, "--"+f.Names()[0])
		return rest
	case len(rest) == 0:
		l.incomplete, l.err = f, cmp.Or(l.err, fmt.Errorf("%s needs a value", typed))
		return nil
	default:
		value, rest = rest[0], rest[1:]
	}
	if want, err := checkFlagValue(f, value); err != nil {
		l.err = cmp.Or(l.err, fmt.Errorf("%s %q: want %s", typed, value, want))
	}
	if _, ok := f.(argumentFlag); ok {
		l.args = append(l.args, value)
	} else {
		l.flags = append(l.flags, "--"+f.Names()[0]+"="+value)
	}
	return rest
}

// splitFlag reads --name, --name=value or -nvalue. The flag is nil if c has no such flag.
func splitFlag(c *cli.Command, word string) (f cli.Flag, typed, value string, attached bool) {
	typed, value, attached = strings.Cut(word, "=")
	name := strings.TrimPrefix(typed[1:], "-")
	f = findFlag(c, name)
	if f != nil {
		return f, typed, value, attached
	}
	// -topics is a misspelt flag, not the topic "opics".
	if short := findFlag(c, word[1:2]); takesValue(short) && len(closestNames(name, flagNames(c))) == 0 {
		return short, word[:2], word[2:], true
	}
	return nil, typed, value, attached
}

// findFlag returns the flag of c with that name, or nil. A menu accepts the flags of all
// commands below it.
func findFlag(c *cli.Command, name string) cli.Flag {
	for _, f := range c.Flags {
		if slices.Contains(f.Names(), name) {
			return f
		}
	}
	if isMenu(c) {
		for _, sub := range c.Subcommands {
			if f := findFlag(sub, name); f != nil {
				return f
			}
		}
	}
	switch name {
	case "t":
		return findFlag(c, "topic")
	case "g":
		return findFlag(c, "group")
	}
	return nil
}

// checkFlagValue parses value as package cli will, whose own message is "parse error".
func checkFlagValue(f cli.Flag, value string) (want string, err error) {
	switch f.(type) {
	case *cli.IntFlag, *cli.Int64Flag:
		_, err = strconv.ParseInt(value, 0, 64)
		return "a whole number", err
	case *cli.DurationFlag:
		_, err = time.ParseDuration(value)
		return "a duration such as 30s or 5m", err
	case *cli.BoolFlag:
		_, err = strconv.ParseBool(value)
		return "true or false", err
	}
	return "", nil
}

func isFlag(word string) bool { return len(word) > 1 && word[0] == '-' }

func takesValue(f cli.Flag) bool {
	doc, ok := f.(cli.DocGenerationFlag)
	return ok && doc.TakesValue()
}

// isMenu reports whether c does nothing but hold other commands.
func isMenu(c *cli.Command) bool { return c.Action == nil }
