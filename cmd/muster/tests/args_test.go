package tests

import (
	"io"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
)

// newApp returns an app with all commands, for tests that replace an action.
func newApp(stdin io.Reader, stdout, stderr io.Writer) *cli.Command {
	return &cli.Command{Commands: app.Root().Commands, Reader: stdin, Writer: stdout, ErrWriter: stderr}
}

// allCommands returns the visible commands by path, such as "topics create".
func allCommands() map[string]*cli.Command {
	all := map[string]*cli.Command{}
	var add func(prefix string, commands []*cli.Command)
	add = func(prefix string, commands []*cli.Command) {
		for _, c := range commands {
			if !c.Hidden {
				all[prefix+c.Name] = c
				add(prefix+c.Name+" ", c.Commands)
			}
		}
	}
	add("", app.Root().Commands)
	return all
}

func wantLine(t *testing.T, root *cli.Command, typed, want string) {
	t.Helper()
	l := cmdline.Parse(root, strings.Fields(typed))
	if got := strings.Join(slices.Concat([]string{cmdline.FullName(l.Command)}, l.Flags, []string{"--"}, l.Args), " "); got != "muster "+want || l.Err != nil || l.Help || l.Version {
		t.Errorf("%s\n got  %s (%v)\n want muster %s", typed, got, l.Err, want)
	}
}

func TestCommandLineForms(t *testing.T) {
	root := app.Root()
	for typed, want := range map[string]string{
		"topics create orders --partitions 6":       "topics create --partitions=6 -- orders",
		"topics create -partitions=6 orders":        "topics create --partitions=6 -- orders",
		"topics --topic orders --create --no-log":   "topics create --no-log -- orders",
		"topic rm -t a b -- -c":                     "topics delete -- a b -c",
		"topics --list":                             "topics list --",
		"-o json group ls --output json":            "groups list --output=json --output=json --",
		"groups -ojson show h":                      "groups describe --output=json -- h",
		"get groups -o wide":                        "groups list --output=wide --",
		"get group shop":                            "groups describe -- shop",
		"get group --group=shop":                    "groups describe -- shop",
		"describe broker --broker 1":                "brokers describe -- 1",
		"doctor --fix":                              "registry doctor --fix --",
		"status --settle 1s":                        "status --settle=1s --",
		"status shop":                               "groups describe -- shop",
		"lag shop --help=false":                     "offsets lag -- shop",
		"lag -g shop":                               "offsets lag -- shop",
		"offsets reset g --shift-by -5 -t a:0":      "offsets reset --shift-by=-5 --topic=a:0 -- g",
		"offsets migrate show":                      "offsets migrate -- show",
		"offsets migrate --group status":            "offsets migrate -- status",
		"offsets migrate --dry-run advance g":       "offsets migrate advance --dry-run -- g",
		"produce orders -K:":                        "produce --key-separator=: -- orders",
		"produce -K --help orders":                  "produce --key-separator=--help -- orders",
		"registry get -- --odd":                     "registry get -- --odd",
		"run -g g -- help -h --version -ojson -- x": "run --group=g -- help -h --version -ojson -- x",
		"run git log --group g -- file":             "run --group=g -- git log -- file",
	} {
		wantLine(t, root, typed, want)
	}
}

func TestFlagsOfEveryCommand(t *testing.T) {
	parallel(t)
	root := app.Root()
	for path, c := range allCommands() {
		for _, f := range c.Flags {
			flag := "--" + f.Names()[0]
			want := path + " " + flag + " --"
			if cmdline.TakesValue(f) {
				flag, want = flag+" 0", path+" "+flag+"=0 --"
			}
			if _, ok := f.(cmdline.ArgumentFlag); ok {
				want = path + " -- 0"
			}
			wantLine(t, root, path+" "+flag, want)
			wantLine(t, root, flag+" "+path, want)
		}
		noun, _, _ := strings.Cut(path, " ")
		name := map[string]string{"topics": "topic", "groups": "group", "offsets": "group", "brokers": "broker"}[noun]
		if name != "" && c.ArgsUsage != "" && cmdline.FindFlag(c, name) == nil {
			t.Errorf("%s has no --%s", path, name)
		}
	}
}

func TestHelpOfEveryCommand(t *testing.T) {
	parallel(t)
	_, man, _ := call(t, "man")
	man = strings.ReplaceAll(man, `\-`, "-")
	for path, c := range allCommands() {
		forms := []string{"help " + path, path + " help", "-h " + path, path + " --nosuch --help"}
		if len(c.Commands) == 0 && path != "status" { // with a name, that is another command
			forms = append(forms, path+" shop --help", path+" shop -h -o json")
		}
		_, want, _ := call(t, strings.Fields(path+" --help")...)
		for _, form := range forms {
			if status, out, stderr := call(t, strings.Fields(form)...); status != 0 || out != want || !strings.Contains(out, "muster "+path) {
				t.Errorf("%s: status %d, %s%s", form, status, stderr, out)
			}
		}
		for line := range strings.SplitSeq(want, "\n") {
			if len([]rune(line)) > 80 {
				t.Errorf("%s: help is too wide: %s", path, line)
			}
		}
		for _, f := range c.VisibleFlags() {
			if name := "--" + f.Names()[0]; !strings.Contains(want, name) || !strings.Contains(man, name) || !strings.Contains(man, "muster "+path) {
				t.Errorf("%s %s is missing from the help or the man page", path, name)
			}
		}
	}
}

func TestCompletion(t *testing.T) {
	t.Setenv("MUSTER_REGISTRY_ROOT", "invalid") // no line may reach the default endpoint
	offers := func(line string) []string {
		_, out, _ := call(t, strings.Split("__complete -- "+line, " ")...)
		return strings.Fields(out)
	}
	for path, c := range allCommands() {
		if got := offers(path[:len(path)-1]); !slices.Contains(got, c.Name) {
			t.Errorf("%s: offered %q", path, got)
		}
		got := offers(path + " --")
		for _, f := range c.VisibleFlags() {
			if !slices.Contains(got, "--"+f.Names()[0]) {
				t.Errorf("%s --%s: offered %q", path, f.Names()[0], got)
			}
		}
	}
	for line, want := range map[string]string{
		"-o json group des": "describe", "groups ls -o c": "csv", "topics ls -o c": "", "help topics cr": "create",
		"completion z": "zsh", "demo join kil": "kill", "run -- ls --": "", "server --config ": "", "doc": "doctor", "get gr": "groups",
	} {
		if got := strings.Join(offers(line), " "); got != want {
			t.Errorf("%q: offered %q, want %q", line, got, want)
		}
	}
	if _, out, _ := call(t, "topics", "--generate-bash-completion"); !strings.Contains(out, "create") {
		t.Errorf("--generate-bash-completion: %q", out)
	}
}

func TestUsageHints(t *testing.T) {
	// A line that is accepted by mistake must not reach the default endpoint.
	t.Setenv("MUSTER_REGISTRY_ROOT", "invalid")
	for line, want := range map[string]string{
		"-o json gropus list":                   `no command "gropus" (did you mean groups?`,
		"help topics craete":                    "did you mean create?",
		"history shop":                          "did you mean groups history?",
		"list":                                  "topics list",
		"topics create x --partitons 3":         "no flag --partitons (did you mean --partitions?",
		"lag":                                   "muster groups list",
		"topics delete -topics x":               "no flag -topics (did you mean --topic?",
		"topics create x --partitions":          "--partitions needs a value",
		"topics create x --partitions six":      `--partitions "six": want a whole number`,
		"groups verify g --wait 5":              `--wait "5": want a duration`,
		"topics --bootstrap-server b:1 --list":  "--etcd-endpoints",
		"groups list --zookeeper z:1":           "--etcd-endpoints",
		"topics --topic x":                      "want a command",
		"groups history shop --group billing":   "want one argument",
		"groups --delete --group g --topic one": "no flag --topic",
		"produce a -t b":                        "one topic",
		"topics list --\x1b[2J":                 `--\x1b[2J`,
		"demo join kil":                         `no scene "kil": want join, leave, kill,`,
		"demo --pause -1s":                      "--pause -1s: want 0 or more",
		"completion csh":                        "bash, zsh or fish",
	} {
		if status, _, stderr := call(t, strings.Fields(line)...); status != 2 || !strings.Contains(stderr, want) {
			t.Errorf("%q: status %d, %q, want %q", line, status, stderr, want)
		}
	}
}

func TestVersion(t *testing.T) {
	for _, line := range []string{"version", "--version", "-v", "server --version", "-ojson version"} {
		if status, out, stderr := call(t, strings.Fields(line)...); status != 0 || !strings.Contains(out, runtime.Version()) {
			t.Errorf("%s: status %d, %s%s", line, status, out, stderr)
		}
	}
}

func TestBrokenPipeIsQuiet(t *testing.T) {
	parallel(t)
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	r.Close()
	defer w.Close()
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), os.Args[0], "registry", "ls", "--log-level", "error", "--etcd-endpoints", live.daemon.EtcdEndpoints()[0])
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), asMuster+"=1"), w, &stderr
	if err := cmd.Run(); cmd.ProcessState.ExitCode() != cmdline.ExitFailed || stderr.Len() > 0 {
		t.Errorf("%v, %q", err, &stderr)
	}
}

func TestStatusOfAGroupNamesTheCommandThatWaits(t *testing.T) {
	parallel(t)
	mustCall(t, 2, "status shop --wait 5s", "muster groups verify NAME --wait")
}

func TestABadVariableIsNamedWithWhatIsWanted(t *testing.T) {
	t.Setenv("MUSTER_AUTO_CREATE_TOPICS", "maybe")
	var stderr strings.Builder
	status := app.Run(t.Context(), []string{"muster", "server"}, nil, io.Discard, &stderr)
	const want = `MUSTER_AUTO_CREATE_TOPICS "maybe": want true or false; see: muster server --help`
	if status != cmdline.ExitFailed || !strings.Contains(stderr.String(), want) {
		t.Errorf("status %d: %s", status, &stderr)
	}
}
