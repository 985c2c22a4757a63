//go:build integration

package tests

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// awkwardName means much to every shell.
const awkwardName = "odd $(echo a) `echo b`;*'\"!x\\ {c,d}&€"

// completionHome fills a cluster, and returns an environment in which the profile "prod" leads to it.
func completionHome(t *testing.T) (home string, env []string) {
	d, st := startDaemon(t, daemonConfig(t))
	for _, line := range []string{"topics create orders", "offsets reset modern --topic orders --to-offset 0 --store topic --execute"} {
		if status, _, stderr := call(t, append(strings.Fields(line), "--etcd-endpoints", d.EtcdEndpoints()[0])...); status != 0 {
			t.Fatal(stderr)
		}
	}
	if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{{Kind: registry.OpDelete, Key: "/consumers/modern/", Prefix: true}}}); err != nil {
		t.Fatal(err)
	}
	for _, group := range []string{"shop", "host:one", "two $words", awkwardName, "line\nbreak", "--execute"} {
		plant(t, st, registry.Root("").Group(group).Offset(registry.Partition{Topic: "orders", Home: 1}), "0", 0)
	}
	home = t.TempDir()
	// Without the second directory, fish starts to convert all manual pages in the background.
	err := errors.Join(os.MkdirAll(home+"/.config/muster", 0o700), os.MkdirAll(home+"/.local/share/fish/generated_completions", 0o700),
		os.MkdirAll(home+"/.cache/fish/generated_completions", 0o700))
	if err != nil {
		t.Fatal(err)
	}
	write(t, home+"/.config/muster/prod.profile", "etcd-endpoints="+d.EtcdEndpoints()[0])
	// Other commands only print the last argument that the shell gives them.
	script := "#!/bin/sh\ncase $1 in completion|__complete) exec \"$PROGRAM\" \"$@\";; esac\nfor last; do :; done\nprintf 'got<%s>\\n' \"$last\"\n"
	syscall.ForkLock.RLock() // a child that inherits the open file would keep it from running
	err = os.WriteFile(home+"/muster", []byte(script), 0o700)
	syscall.ForkLock.RUnlock()
	program, errProgram := os.Executable()
	if err := errors.Join(err, errProgram); err != nil {
		t.Fatal(err)
	}
	return home, []string{"HOME=" + home, "PATH=" + home + ":" + os.Getenv("PATH"), "PROGRAM=" + program, asMuster + "=1", "TERM=dumb", "LANG=C.UTF-8",
		"GORACE=atexit_sleep_ms=1", "MUSTER_PROFILE=prod", "MUSTER_COMPLETION_TIMEOUT=1m"}
}

// startShell runs a shell on a terminal. enter types a line, and returns the last argument of its command.
func startShell(t *testing.T, home string, env, argv []string, setup string) (enter func(line string) string) {
	if _, err := exec.LookPath(argv[0]); err != nil {
		if os.Getenv("CI") == "true" {
			t.Fatal(err)
		}
		t.Skip(err)
	}
	master, tty := openTerminal(t)
	defer tty.Close()
	cmd := exec.CommandContext(t.Context(), argv[0], argv[1:]...)
	cmd.Dir, cmd.Env = home, env
	cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, tty, tty
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var screen locked.Buffer
	var copying sync.WaitGroup
	copying.Go(func() { _, _ = io.Copy(&screen, master) })
	t.Cleanup(func() {
		_ = cmd.Wait() // it is killed
		copying.Wait()
	})
	result := regexp.MustCompile(`(?s)got<(.*)>\r?\n.*READY`)
	enter = func(line string) string {
		from := len(screen.String())
		fmt.Fprintln(master, line)
		wait.For(t, func() string { return unless(result.MatchString(screen.String()[from:]), &screen) })
		return result.FindStringSubmatch(screen.String()[from:])[1]
	}
	enter(setup + "; muster version")
	return enter
}

func TestNamesCompleteInShells(t *testing.T) {
	parallel(t)
	home, env := completionHome(t)
	for shell, setup := range map[string]string{
		"bash --norc":    `PS1=READY; eval "$(muster completion bash)"`,
		"zsh -f":         `PS1=READY; autoload compinit; compinit -u -D; eval "$(muster completion zsh)"`,
		"fish --private": `function fish_prompt; echo READY; end; set fish_autosuggestion_enabled 0; muster completion fish | source`,
	} {
		argv := strings.Fields(shell)
		t.Run(argv[0], func(t *testing.T) {
			enter := startShell(t, home, env, argv, setup)
			for keys, want := range map[string]string{
				"groups descr\t shop mod\t": "modern",
				"status od\t":               awkwardName,
				"lag two\\ \t":              "two $words",
				"lag \"two \t":              "two $words",
				"lag 'two $\t":              "two $words",
				"consume --group=host:o\t":  "--group=host:one",
				"groups delete lin\t":       "lin",
				"produce --profile ~/.config/muster/prod.profile or\t": "orders",
				"status --profile pr\t":                                "prod",
				"registry get /cons\tsh\t\t\t\t":                       "/consumers/shop/offsets/orders/1-0",
				"registry ls /consumers/two\\ \tids":                   "/consumers/two $words/ids",
				"registry ls /us\t":                                    "/us",
				"server --config must\t":                               "muster",
			} {
				if got := enter("muster " + keys); got != want {
					t.Errorf("%q gives %q, want %q", keys, got, want)
				}
			}
		})
	}
	// The scripts of early releases quote nothing.
	cmd := exec.CommandContext(t.Context(), home+"/muster", "__complete", "--", "offsets", "reset", "")
	cmd.Env = env
	if out, err := cmd.CombinedOutput(); err != nil || string(out) != "modern\nshop\n" {
		t.Errorf("%q, %v", out, err)
	}
}

// completeWithoutCluster asks a port that never answers.
func completeWithoutCluster(t testing.TB) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	cmd := exec.CommandContext(t.Context(), os.Args[0], "__complete", "--", "lag", "--etcd-endpoints", "http://"+silent.Addr().String(), "")
	cmd.Env = []string{asMuster + "=1"}
	if out, err := cmd.CombinedOutput(); err != nil || len(out) > 0 {
		t.Errorf("%q, %v", out, err)
	}
}

func TestCompletionGivesUpSilently(t *testing.T) {
	t.Parallel()
	completeWithoutCluster(t)
}

func BenchmarkCompletionWithoutCluster(b *testing.B) {
	for b.Loop() {
		completeWithoutCluster(b)
	}
}
