package demo

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
)

// ChildCommand is the hidden command that runs Child.
const ChildCommand = "demo-child"

// processes starts the children of the demo. They share a process group, so that Ctrl-C
// reaches only the demo. The first child leads that group; see keep.
type processes struct {
	ctx     context.Context // kills all children when it ends
	fail    context.CancelCauseFunc
	program string
	leader  *process
	work    sync.WaitGroup
}

type process struct {
	pid      *os.Process
	stdin    io.Writer
	stopping atomic.Bool
	ended    chan struct{}
	err      error // how it ended
}

// command returns a child that has not started.
func (ps *processes) command(args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ps.ctx, ps.program, args...)
	// The user's settings are for the user's cluster, and NOTIFY_SOCKET is for the user's service.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "MUSTER_") || strings.HasPrefix(v, "NOTIFY_SOCKET=")
	})
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if ps.leader != nil {
		cmd.SysProcAttr.Pgid = ps.leader.pid.Pid
	}
	return cmd
}

// spawn starts the program. If the child ends before it is told to, the demo fails.
func (ps *processes) spawn(name string, stdout io.Writer, args ...string) (*process, error) {
	cmd := ps.command(args...)
	var log logTail
	cmd.Stdout, cmd.Stderr = stdout, &log
	stdin, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	p := &process{pid: cmd.Process, stdin: stdin, ended: make(chan struct{})}
	if ps.leader == nil {
		ps.leader = p
	}
	ps.work.Go(func() {
		defer close(p.ended)
		err := cmd.Wait()
		ended := fmt.Errorf("%s ended unexpectedly (%v)%s", name, cmd.ProcessState, log.text)
		if err != nil {
			p.err = ended
		}
		if !p.stopping.Load() {
			ps.fail(ended)
		}
	})
	return p, nil
}

// spawnChild starts a process that runs Child.
func (ps *processes) spawnChild(r role, stdout io.Writer) (*process, error) {
	arg, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	return ps.spawn(r.Name, stdout, ChildCommand, string(arg))
}

// signal sends a signal that ends the process, and waits for that.
func (p *process) signal(ctx context.Context, sig syscall.Signal) error {
	p.stopping.Store(true)
	if err := p.pid.Signal(sig); err != nil {
		return err
	}
	return waitFor(ctx, func(context.Context) error {
		select {
		case <-p.ended:
			return nil
		default:
			return fmt.Errorf("process %d has not ended", p.pid.Pid)
		}
	})
}

// keep kills the process group that this process leads as soon as stdin ends. That happens
// however the demo ends, so even kill -9 leaves no daemon and no member behind.
func keep(stdin io.Reader) error {
	_, _ = io.Copy(io.Discard, stdin)
	return syscall.Kill(-os.Getpid(), syscall.SIGKILL)
}

// logTail keeps the last lines of a child's stderr, each after a newline.
type logTail struct{ text []byte }

const logTailBytes = 1 << 10

func (t *logTail) Write(p []byte) (int, error) {
	t.text = append(append(t.text, '\n'), bytes.TrimSpace(p)...)
	t.text = t.text[max(len(t.text)-logTailBytes, 0):]
	return len(p), nil
}
