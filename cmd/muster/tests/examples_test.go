package tests

import (
	"regexp"
	"strings"
	"testing"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
)

// exampleCommand matches the arguments of an example, up to a pipe or a redirection.
var exampleCommand = regexp.MustCompile(`(?m)^muster ([^|<>\n]*)`)

// The examples name other hosts and the default ports, so they are parsed and never run.
func TestEveryCommandHasAnExample(t *testing.T) {
	parallel(t)
	root, all := app.Root(), allCommands()
	all[""] = root
	for name := range app.Examples {
		if all[strings.TrimSpace(strings.TrimPrefix(name, cmdline.ProgramName))] == nil {
			t.Errorf("%q has examples, but is no command", name)
		}
	}
	for path, c := range all {
		found := exampleCommand.FindAllStringSubmatch(strings.ReplaceAll(c.UsageText, "\\\n", ""), -1)
		if len(found) == 0 {
			t.Errorf("%s has no example", cmdline.FullName(c))
		}
		_, help, _ := call(t, strings.Fields(path+" --help")...)
		says(t, help, strings.Split(c.UsageText, "\n")...)
		for _, m := range found {
			l := cmdline.Parse(root, strings.Fields(m[1]))
			if l.Err != nil || cmdline.IsMenu(l.Command) || !strings.HasPrefix(cmdline.FullName(l.Command), cmdline.FullName(c)) {
				t.Errorf("%s: %q runs %s: %v", cmdline.FullName(c), m[0], cmdline.FullName(l.Command), l.Err)
			}
			usage := l.Command.ArgsUsage
			if optional := strings.HasPrefix(usage, "["); !optional && (usage == "") != (len(l.Args) == 0) {
				t.Errorf("%q has the arguments %q, want %q", m[0], l.Args, usage)
			}
		}
	}
}

func TestServerHelpBeginsWithTheMainFlags(t *testing.T) {
	parallel(t)
	_, help, _ := call(t, "server", "--help")
	head, _, _ := strings.Cut(help, "  --help, -h")
	if flags, shown := strings.Count(head, "\n  --"), strings.Count(head, "\n  # "); flags != 13 || shown != 3 {
		t.Errorf("%d flags and %d examples, want 13 and 3:\n%s", flags, shown, head)
	}
	for _, s := range cmdline.ServerSections {
		says(t, help, "\n"+strings.ToUpper(s.Title)+":\n  --")
	}
}
