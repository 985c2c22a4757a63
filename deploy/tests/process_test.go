//go:build linux

package deploy

import (
	"bytes"
	"context"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/rig"
)

// process is a program that runs, with its output in memory.
type process struct {
	*rig.Process
	t              testing.TB
	stdout, stderr buffer
}

// buffer is output that may be read while it grows.
type buffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// start runs a command in a process group of its own, which ends with the test.
func start(t testing.TB, name string, cmd *exec.Cmd) *process {
	t.Helper()
	p := &process{t: t}
	if cmd.Stdout == nil {
		cmd.Stdout = &p.stdout
	}
	if cmd.Stderr == nil {
		cmd.Stderr = &p.stderr
	}
	// A child that keeps the output open must not keep us.
	cmd.WaitDelay = time.Second
	var err error
	if p.Process, err = rig.Start(name, cmd, ""); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.KillGroup()
		rig.CheckLog(t, name, p.stdout.String()+p.stderr.String())
		if t.Failed() {
			t.Logf("--- %s (%s)\n%s%s", name, cmd.ProcessState, tail(p.stdout.String()), tail(p.stderr.String()))
		}
	})
	return p
}

// run runs a command to its end and returns its output; it must succeed.
func run(t testing.TB, limit time.Duration, argv ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", strings.Join(argv, " "), err, out)
	}
	return string(out)
}

func (p *process) ended() bool { return !p.Running() }

// stop sends SIGTERM and requires a good end.
func (p *process) stop(limit time.Duration) {
	p.t.Helper()
	stopAll(p.t, limit, p)
}

// stopAll sends SIGTERM to all at once, as an engine does, and requires good ends.
func stopAll(t testing.TB, limit time.Duration, all ...*process) {
	t.Helper()
	for _, p := range all {
		if err := p.Signal(syscall.SIGTERM); err != nil {
			t.Fatal(err)
		}
	}
	for _, p := range all {
		until(t, limit, p.Name+" has ended after SIGTERM", p.ended)
		if status := p.Cmd.ProcessState.ExitCode(); status != 0 {
			t.Errorf("%s ended with status %d after SIGTERM, want 0", p.Name, status)
		}
	}
}

// patience is for what takes a moment on a machine that is not busy, and has to come
// about on one that is.
const patience = 2 * time.Minute

var client = http.Client{Timeout: 10 * time.Second}

// answers says whether a GET is answered with 200.
func answers(url string) bool {
	res, err := client.Get(url)
	if err != nil {
		return false
	}
	res.Body.Close()
	return res.StatusCode == http.StatusOK
}

func writeFile(t testing.TB, path, text string, mode os.FileMode) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), mode); err != nil {
		t.Fatal(err)
	}
}
