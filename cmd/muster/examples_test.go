package main

import (
	"regexp"
	"strings"
	"testing"
)

// exampleCommand matches the arguments of an example, up to a pipe or a redirection.
var exampleCommand = regexp.MustCompile(`(?m)^muster ([^|<>\n]*)`)

// The examples name other hosts and the default ports, so they are parsed and never run.
func TestEveryCommandHasAnExample(t *testing.T) {
	parallel(t)
	root, all := rootCommand(), allCommands()
	all[""] = root
	for name := range examples {
		if all[strings.TrimSpace(strings.TrimPrefix(name, programName))] == nil {
			t.Errorf("%q has examples, but is no command", name)
		}
	}
	for path, c := range all {
		found := exampleCommand.FindAllStringSubmatch(strings.ReplaceAll(c.UsageText, "\\\n", ""), -1)
		if len(found) == 0 {
			t.Errorf("%s has no example", c.HelpName)
		}
		_, help, _ := call(t, strings.Fields(path+" --help")...)
		says(t, help, strings.Split(c.UsageText, "\n")...)
		for _, m := range found {
			l := parseCommandLine(root, strings.Fields(m[1]))
			if l.err != nil || isMenu(l.command) || !strings.HasPrefix(l.command.HelpName, c.HelpName) {
				t.Errorf("%s: %q runs %s: %v", c.HelpName, m[0], l.command.HelpName, l.err)
			}
			usage := l.command.ArgsUsage
			if optional := strings.HasPrefix(usage, "["); !optional && (usage == "") != (len(l.args) == 0) {
				t.Errorf("%q has the arguments %q, want %q", m[0], l.args, usage)
			}
		}
	}
}

func TestServerHelpBeginsWithTheMainFlags(t *testing.T) {
	parallel(t)
	_, help, _ := call(t, "server", "--help")
	head, _, _ := strings.Cut(help, "  --help, -h")
	if flags, shown := strings.Count(head, "\n  --"), strings.Count(head, "\n  # "); flags != 12 || shown != 3 {
		t.Errorf("%d flags and %d examples, want 12 and 3:\n%s", flags, shown, head)
	}
	for _, s := range serverSections {
		says(t, help, "\n"+strings.ToUpper(s.title)+":\n  --")
	}
}
