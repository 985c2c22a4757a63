package conformance

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/rig"
)

// keepVariable keeps the directory of a failed test.
const keepVariable = "MUSTER_CONFORMANCE_KEEP"

// raceStatus is the exit status of a process in which a race was seen.
const raceStatus = 66

// patience is for what takes milliseconds on a machine that is not busy, and has to
// come about on one that is.
const patience = 90 * time.Second

// sandbox is a test's directory and all processes that it starts there.
type sandbox struct {
	t    testing.TB
	dir  string
	root string // the registry root of all Muster processes; empty for the default

	mu    sync.Mutex
	procs []*process
	names map[string]int
	ports []*net.UDPConn // one for each port that was given away
}

func newSandbox(t testing.TB) *sandbox {
	t.Helper()
	dir, err := os.MkdirTemp("", "muster-conformance-")
	if err != nil {
		t.Fatal(err)
	}
	b := &sandbox{t: t, dir: dir, names: map[string]int{}}
	t.Cleanup(b.close)
	return b
}

// close ends what still runs, by pid, and shows the logs if the test failed.
func (b *sandbox) close() {
	for _, p := range b.procs {
		p.Kill()
	}
	for _, p := range b.procs {
		p.checkRaces()
	}
	for _, lock := range b.ports {
		lock.Close()
	}
	if b.t.Failed() {
		for _, p := range b.procs {
			if p.Cmd.ProcessState.Success() && strings.HasPrefix(p.Name, "tool") {
				continue
			}
			b.t.Logf("--- %s (pid %d, %s): %s\n%s", p.Name, p.Pid(), p.State(), strings.Join(p.Cmd.Args[1:], " "), tail(p.stderr))
		}
		if os.Getenv(keepVariable) != "" {
			b.t.Logf("kept %s", b.dir)
			return
		}
		b.t.Logf("set %s=1 to keep the directory", keepVariable)
	}
	if err := os.RemoveAll(b.dir); err != nil {
		b.t.Error(err)
	}
}

func (b *sandbox) path(name string) string { return filepath.Join(b.dir, name) }

// process is a running program with its output in two files.
type process struct {
	*rig.Process
	t              testing.TB
	stdout, stderr string
	races          sync.Once
}

// start runs a program. Its stdout goes to <name>.out unless out is given; stdin
// may be nil.
func (b *sandbox) start(name string, stdin io.Reader, out io.Writer, argv ...string) *process {
	b.t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.names[name]++; b.names[name] > 1 {
		name = fmt.Sprintf("%s-%d", name, b.names[name])
	}
	p := &process{t: b.t, stdout: b.path(name + ".out"), stderr: b.path(name + ".err")}
	if out == nil {
		file := must(b.t, func() (*os.File, error) { return os.Create(p.stdout) })
		defer file.Close()
		out = file
	}
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdin, cmd.Stdout = stdin, out
	cmd.Dir, cmd.Env = b.dir, cleanEnvironment()
	if b.root != "" {
		cmd.Env = append(cmd.Env, "MUSTER_REGISTRY_ROOT="+b.root)
	}
	p.Process = must(b.t, func() (*rig.Process, error) { return rig.Start(name, cmd, p.stderr) })
	b.procs = append(b.procs, p)
	return p
}

// cleanEnvironment is this process's, without settings of Muster. The race
// detector gives other threads a second to report at exit, by default, which is
// most of the time that a tool runs; a tenth is left. And etcdctl gives up sooner than we do:
// see also etcdctlArgs.
func cleanEnvironment() []string {
	env := rig.EnvironmentWithout("MUSTER_", "ETCDCTL_", "GORACE=")
	return append(env, "ETCDCTL_API=3", "ETCDCTL_DIAL_TIMEOUT=60s", fmt.Sprintf("GORACE=halt_on_error=0 exitcode=%d atexit_sleep_ms=100", raceStatus))
}

func (p *process) signal(s syscall.Signal) {
	p.t.Helper()
	if err := p.Signal(s); err != nil {
		p.t.Fatal(err)
	}
}

// exits waits for the end of the process and requires a status.
func (p *process) exits(status int, limit time.Duration) {
	p.t.Helper()
	// A cleanup may call this, and the test's context has ended by then.
	if err := p.AwaitEnd(context.Background(), limit); err != nil {
		p.t.Fatal(err)
	}
	p.checkRaces()
	if got := p.Cmd.ProcessState.ExitCode(); got != status {
		p.t.Fatalf("%s ended with %s, want exit status %d; stderr ends: %s\nstdout ends: %s", p.Name, p.State(), status, tail(p.stderr), tail(p.stdout))
	}
}

// stopInOrder sends SIGTERM and requires a good end.
func (p *process) stopInOrder() {
	p.t.Helper()
	p.signal(syscall.SIGTERM)
	p.exits(0, patience)
}

// checkRaces fails the test if the process, which has ended, saw a data race or survived a panic.
func (p *process) checkRaces() {
	p.races.Do(func() {
		data, err := os.ReadFile(p.stderr)
		if err != nil {
			p.t.Error(err)
		}
		rig.CheckLog(p.t, p.Name, string(data))
		if p.Cmd.ProcessState.ExitCode() == raceStatus {
			p.t.Errorf("%s ended with the status of a data race", p.Name)
		}
	})
}

// freeze stops the process and returns when each of its threads stands.
func (p *process) freeze() {
	p.t.Helper()
	p.signal(syscall.SIGSTOP)
	stands := func(task string) bool {
		state, err := os.ReadFile(filepath.Join(task, "stat"))
		// The state follows the command's name, which is in parentheses.
		_, rest, ok := bytes.Cut(state, []byte(") "))
		return err != nil || ok && (rest[0] == 'T' || rest[0] == 'Z' || rest[0] == 'X')
	}
	for end := time.Now().Add(patience); !p.everyThread(stands); time.Sleep(100 * time.Microsecond) {
		if time.Now().After(end) {
			p.t.Fatalf("%s does not stand after SIGSTOP", p.Name)
		}
	}
}

func (p *process) thaw() { p.signal(syscall.SIGCONT) }

// writing tells of a frozen process whether it was stopped in the write of a
// record, with more to come: one thread stands in the system call write, or at its
// return, with file 1.
func (p *process) writing() bool {
	write := map[string]string{"amd64": "1 0x1 ", "arm64": "64 0x1 "}[runtime.GOARCH]
	return !p.everyThread(func(task string) bool {
		call, err := os.ReadFile(filepath.Join(task, "syscall"))
		// A kernel that does not tell must not hold us up.
		return err == nil && write != "" && !strings.HasPrefix(string(call), write)
	})
}

func (p *process) everyThread(is func(task string) bool) bool {
	tasks, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", p.Pid()))
	if err != nil {
		p.t.Fatal(err)
	}
	for _, task := range tasks {
		if !is(task) {
			return false
		}
	}
	return true
}

// size is how much the process has written to its stdout.
func (p *process) size() int64 {
	p.t.Helper()
	info, err := os.Stat(p.stdout)
	if err != nil {
		p.t.Fatal(err)
	}
	return info.Size()
}

// repeat calls f ten times a second, until stop is called or the test ends.
func (b *sandbox) repeat(f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(b.t.Context())
	var loop sync.WaitGroup
	loop.Go(func() {
		for tick := time.Tick(100 * time.Millisecond); ctx.Err() == nil; <-tick {
			f(ctx)
		}
	})
	b.t.Cleanup(loop.Wait)
	return func() { cancel(); loop.Wait() }
}
