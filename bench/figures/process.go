package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/muster-io/muster/internal/testkit/rig"
)

const (
	// startLimit bounds the wait for a process to do what it was started for.
	startLimit = 30 * time.Second
	// stopLimit bounds an orderly stop.
	stopLimit = 15 * time.Second
)

// process is a child with its stderr in a file.
type process struct{ *rig.Process }

// spec says how a child is run. Without stdin, stdout or lines, it gets /dev/null.
type spec struct {
	name   string
	args   []string
	env    []string // besides childEnv
	stdin  *os.File
	stdout *os.File
	lines  func(line string, at time.Time) // is given stdout line by line
}

var processNumber atomic.Int64

// start runs a child; its stderr goes to a file of its own.
func (b *bench) start(s spec) (*process, error) {
	cmd := exec.Command(s.args[0], s.args[1:]...)
	cmd.Env = append(childEnv(), s.env...)
	if s.stdin != nil {
		cmd.Stdin = s.stdin
	}
	if s.stdout != nil {
		cmd.Stdout = s.stdout
	}
	if s.lines != nil {
		cmd.Stdout = &lineWriter{each: s.lines}
	}
	p, err := rig.Start(s.name, cmd, filepath.Join(b.dir, fmt.Sprintf("%03d-%s.log", processNumber.Add(1), s.name)))
	if err != nil {
		return nil, err
	}
	return &process{p}, nil
}

// lineWriter calls a function with each whole line that is written to it.
type lineWriter struct {
	each func(line string, at time.Time)
	rest string // the beginning of the next line
}

func (w *lineWriter) Write(data []byte) (int, error) {
	w.rest += string(data)
	for {
		line, rest, whole := strings.Cut(w.rest, "\n")
		if !whole {
			return len(data), nil
		}
		w.rest = rest
		w.each(line, time.Now())
	}
}

// childEnv keeps settings of the caller's shell out of what is measured.
func childEnv() []string {
	return append(rig.EnvironmentWithout("MUSTER_", "ETCDCTL_", "KCAT_"), "ETCDCTL_API=3")
}

// wait returns when the child has ended: nil if in order.
func (p *process) wait(ctx context.Context, limit time.Duration) error {
	if err := p.AwaitEnd(ctx, limit); err != nil {
		return err
	}
	return p.Explain(p.Err)
}

// stop ends the child in order, and by force if it does not.
func (p *process) stop(ctx context.Context) error {
	if err := p.Alive(); err != nil {
		return fmt.Errorf("before it was asked to stop: %w", err)
	}
	err := p.Signal(syscall.SIGTERM)
	if err == nil {
		err = p.wait(ctx, stopLimit)
	}
	p.Kill()
	return err
}

// call runs a child to its end.
func (b *bench) call(ctx context.Context, name string, args ...string) error {
	p, err := b.start(spec{name: name, args: args})
	if err != nil {
		return err
	}
	defer p.Kill()
	return p.wait(ctx, startLimit)
}

// capture is call for a child that prints a little, which is returned.
func (b *bench) capture(ctx context.Context, limit time.Duration, name string, args ...string) (string, error) {
	var text strings.Builder
	p, err := b.start(spec{name: name, args: args, lines: func(line string, _ time.Time) {
		text.WriteString(line)
		text.WriteByte('\n')
	}})
	if err != nil {
		return "", err
	}
	defer p.Kill()
	if err := p.wait(ctx, limit); err != nil {
		return "", err
	}
	return text.String(), nil
}

// until polls f until it is true or fails.
func until(ctx context.Context, every, limit time.Duration, what string, f func() (bool, error)) error {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("%s: not within %s", what, limit))
	defer cancel()
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		if ok, err := f(); ok || err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// memory is what /proc/PID/status says, in MiB, since the kernel counts in KiB.
func (p *process) memory(field string) (float64, error) {
	text := lineAfter(readText(fmt.Sprintf("/proc/%d/status", p.Pid())), field, ":")
	kib, err := strconv.ParseFloat(strings.TrimSuffix(text, " kB"), 64)
	if err != nil {
		return 0, fmt.Errorf("%s (pid %d): no %s in its status: %w", p.Name, p.Pid(), field, err)
	}
	return kib / 1024, nil
}

// cpu is the time that the child has used, of user and system.
func (p *process) cpu() (time.Duration, error) { return rig.CPUTime(p.Pid()) }
