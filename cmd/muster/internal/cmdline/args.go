package cmdline

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/internal/base/safetext"
)

// Line is a command line sorted into its parts. People put flags anywhere, while
// package cli reads them only after their command.
type Line struct {
	Command       *cli.Command
	Flags         []string // as --name or --name=value
	Args          []string
	Help, Version bool
	Incomplete    cli.Flag // the last word, if it is a flag that lacks its value
	Err           error    // the first mistake

	given map[string]givenFlag // the flags that take one value, by their first names
}

// Run runs action as the line's command, with streams that the caller has set in it. The caller also
// prints the error, and chooses the exit status.
func (l *Line) Run(ctx context.Context, action cli.ActionFunc) error {
	c := l.Command
	c.Action, c.HideHelp = action, true
	c.Commands = nil // or package cli would take an argument for one of them
	c.ExitErrHandler = func(context.Context, *cli.Command, error) {}
	c.DisableSliceFlagSeparator = true // a comma is part of a value: cleanup.policy=compact,delete
	return c.Run(ctx, slices.Concat([]string{c.Name}, l.Flags, []string{"--"}, l.Args))
}

// Parse sorts the words that follow the program's name.
func Parse(root *cli.Command, words []string) *Line {
	read := func(named bool) *Line {
		l := &Line{Command: root, given: map[string]givenFlag{}}
		l.readRest(l.findCommand(words, named))
		return l
	}
	// Some shortcuts lead to another command if a name follows: get groups [NAME].
	bare, named := read(false), read(true)
	if (len(bare.Args) > 0 || bare.Err != nil && named.Err == nil) && len(named.Args) > 0 {
		return named
	}
	return bare
}

// findCommand descends to the command that words name, and returns the other words.
func (l *Line) findCommand(words []string, named bool) (rest []string) {
	root := l.Command
	for len(words) > 0 && words[0] != "--" {
		word, used := words[0], 1
		if IsMenu(l.Command) && l.Command != root && l.Command.Command(strings.TrimPrefix(word, "--")) != nil {
			word = strings.TrimPrefix(word, "--") // as in kafka-topics --list
		}
		switch sub := l.Command.Command(word); {
		case word == "help", word == "h" && IsMenu(l.Command):
			l.Help = true
		case sub != nil && !(named && l.Command == root && shortcuts[word].named != ""):
			l.Command = sub
		case isFlag(word):
			f, _, _, attached := splitFlag(l.Command, word)
			wantsNextWord := TakesValue(f) && !attached
			if wantsNextWord && !isSwitchBelow(l.Command, f.Names()[0], words[1:]) {
				used = min(2, len(words))
			}
			rest = append(rest, words[:used]...)
		case l.Command == root:
			l.Command, used = findShortcut(root, words, named)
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

// isSwitchBelow reports whether words begin with a command below c in which the flag takes no value.
// Commands may differ in that: --match has a pattern in offsets reset, but none in acls list.
func isSwitchBelow(c *cli.Command, name string, words []string) bool {
	if !IsMenu(c) || !hasSwitch(c, name) {
		return false
	}
	below := &Line{Command: c}
	below.findCommand(words, false)
	return !IsMenu(below.Command) && hasSwitch(below.Command, name)
}

// hasSwitch reports whether c or a command below it has the flag without a value.
func hasSwitch(c *cli.Command, name string) bool {
	if IsMenu(c) {
		return slices.ContainsFunc(c.Commands, func(sub *cli.Command) bool { return hasSwitch(sub, name) })
	}
	f := FindFlag(c, name)
	return f != nil && !TakesValue(f)
}

// readRest reads the flags and arguments of l.command.
func (l *Line) readRest(words []string) {
	for len(words) > 0 {
		word := words[0]
		words = words[1:]
		switch {
		case word == "--":
			// In "run git log -- file" the dashes belong to the child.
			if len(l.Args) > 0 && strings.HasPrefix(l.Command.ArgsUsage, "--") {
				l.Args = append(l.Args, word)
			}
			l.Args, words = append(l.Args, words...), nil
		case word == "--help", word == "-help", word == "-h", word == "--h":
			l.Help = true
		case word == "--version", word == "-version", word == "-v" && l.Command.Name == ProgramName:
			l.Version = true
		case isFlag(word):
			words = l.readFlag(word, words)
		case IsMenu(l.Command):
			l.Help, l.Err = false, cmp.Or(l.Err, unknownCommand(l.Command, word))
			return
		default:
			l.Args = append(l.Args, word)
		}
	}
	if IsMenu(l.Command) && len(l.Flags)+len(l.Args) > 0 {
		l.Err = cmp.Or(l.Err, errors.New("want a command"))
	}
}

// CheckEnvironment finds the first variable of c's flags that has a value of the wrong type.
func CheckEnvironment(c *cli.Command) error {
	for _, f := range c.Flags {
		for _, name := range f.(cli.DocGenerationFlag).GetEnvVars() {
			value := strings.TrimSpace(os.Getenv(name))
			if want, err := checkFlagValue(f, value); value != "" && err != nil {
				return fmt.Errorf("%s %q: want %s", name, value, want)
			}
		}
	}
	return nil
}

// readFlag reads the flag in word, whose value may be the first of rest. It returns
// what remains of rest.
func (l *Line) readFlag(word string, rest []string) []string {
	f, typed, value, attached := splitFlag(l.Command, word)
	switch {
	case typed == "--help", typed == "-h": // with a value
		l.Help, _ = strconv.ParseBool(value)
		return rest
	case f == nil:
		l.Err = cmp.Or(l.Err, unknownFlag(l.Command, typed))
		return rest
	case attached:
	case !TakesValue(f):
		l.refuseRepeat(f, givenFlag{typed, "true"})
		l.Flags = append(l.Flags, "--"+f.Names()[0])
		return rest
	case len(rest) == 0:
		l.Incomplete, l.Err = f, cmp.Or(l.Err, fmt.Errorf("%s needs a value", typed))
		return nil
	default:
		value, rest = rest[0], rest[1:]
	}
	if want, err := checkFlagValue(f, value); err != nil {
		l.Err = cmp.Or(l.Err, fmt.Errorf("%s %q: want %s", typed, value, want))
	}
	if _, ok := f.(ArgumentFlag); ok {
		l.Args = append(l.Args, value)
		return rest
	}
	if TakesValue(f) {
		l.refuseRepeat(f, givenFlag{typed + " " + safetext.ShellWord(value), value})
	} else {
		on, _ := strconv.ParseBool(value) // checked above
		l.refuseRepeat(f, givenFlag{word, strconv.FormatBool(on)})
	}
	l.Flags = append(l.Flags, "--"+f.Names()[0]+"="+value)
	return rest
}

// givenFlag is one occurrence of a flag.
type givenFlag struct{ typed, value string }

// refuseRepeat keeps a flag from losing a value: a list has all its values, and any other flag may be repeated only with the
// same value. A flag still overrides a profile, a file and the environment, because those are not on the line.
func (l *Line) refuseRepeat(f cli.Flag, now givenFlag) {
	if _, isList := f.(*cli.StringSliceFlag); isList || IsMenu(l.Command) {
		return
	}
	name := f.Names()[0]
	if earlier, seen := l.given[name]; seen && earlier.value != now.value {
		l.Err = cmp.Or(l.Err, fmt.Errorf("--%s takes one value, but is given twice: %s and %s", name, safetext.Clip(earlier.typed, maxShown), safetext.Clip(now.typed, maxShown)))
	}
	l.given[name] = now
}

// maxShown is how much of a flag an error repeats.
const maxShown = 200

// Contradiction is the error for two parts of a command line of which only one could count.
func Contradiction(first, second string) error {
	return fmt.Errorf("%s and %s disagree: give only one of them", safetext.Clip(first, maxShown), safetext.Clip(second, maxShown))
}

// splitFlag reads --name, --name=value or -nvalue. The flag is nil if c has no such flag.
func splitFlag(c *cli.Command, word string) (f cli.Flag, typed, value string, attached bool) {
	typed, value, attached = strings.Cut(word, "=")
	name := strings.TrimPrefix(typed[1:], "-")
	f = FindFlag(c, name)
	if f != nil {
		return f, typed, value, attached
	}
	// -topics is a misspelt flag, not the topic "opics".
	if short := FindFlag(c, word[1:2]); TakesValue(short) && len(ClosestNames(name, FlagNames(c))) == 0 {
		return short, word[:2], word[2:], true
	}
	return nil, typed, value, attached
}

// FindFlag returns the flag of c with that name, or nil. A menu accepts the flags of all
// commands below it.
func FindFlag(c *cli.Command, name string) cli.Flag {
	for _, f := range c.Flags {
		if hasName(f, name) {
			return f
		}
	}
	if IsMenu(c) {
		for _, sub := range c.Commands {
			if f := FindFlag(sub, name); f != nil {
				return f
			}
		}
	}
	switch name {
	case "t":
		return FindFlag(c, "topic")
	case "g":
		return FindFlag(c, "group")
	}
	return nil
}

// hasName avoids Flag.Names for the commonest type, because Names runs a regular expression over each name.
func hasName(f cli.Flag, name string) bool {
	if text, ok := f.(*cli.StringFlag); ok {
		return text.Name == name || slices.Contains(text.Aliases, name)
	}
	return slices.Contains(f.Names(), name)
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

// TakesValue reports whether f, which may be nil, needs a value.
func TakesValue(f cli.Flag) bool {
	doc, ok := f.(cli.DocGenerationFlag)
	return ok && doc.TakesValue()
}

// IsMenu reports whether c does nothing but hold other commands.
func IsMenu(c *cli.Command) bool { return c.Action == nil }
