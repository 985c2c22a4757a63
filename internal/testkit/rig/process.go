package rig

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// A Process is a child in a process group of its own. It never outlives this program.
type Process struct {
	Name    string
	Cmd     *exec.Cmd
	Log     string // the file with its stderr, if it has one
	Started time.Time

	// Done is closed when the process has ended and all its output is written.
	// Ended, Err and Cmd.ProcessState are valid from then on.
	Done  <-chan struct{}
	Ended time.Time
	Err   error // the result of Cmd.Wait
}

// Start starts a command. If log is not empty, the command's stderr goes to a new file of that name.
// The caller ends the process with Kill, which also ends the goroutine that waits for it.
func Start(name string, cmd *exec.Cmd, log string) (*Process, error) {
	toReaper, err := reaper()
	if err != nil {
		return nil, fmt.Errorf("start the reaper: %w", err)
	}
	if log != "" {
		file, err := os.Create(log)
		if err != nil {
			return nil, fmt.Errorf("create the log of %s: %w", name, err)
		}
		defer file.Close()
		cmd.Stderr = file
	}
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Setpgid = true
	done := make(chan struct{})
	p := &Process{Name: name, Cmd: cmd, Log: log, Done: done, Started: time.Now()}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	_, err = fmt.Fprintln(toReaper, p.Pid())
	go func() {
		p.Err = cmd.Wait()
		p.Ended = time.Now()
		fmt.Fprintln(toReaper, -p.Pid()) // a reaper that is gone has nothing to forget
		close(done)
	}()
	if err != nil {
		p.Kill()
		return nil, fmt.Errorf("report %s to the reaper: %w", name, err)
	}
	return p, nil
}

// Pid returns the id of the process, which is also that of its group.
func (p *Process) Pid() int { return p.Cmd.Process.Pid }

// Running reports whether Done is still open.
func (p *Process) Running() bool {
	select {
	case <-p.Done:
		return false
	default:
		return true
	}
}

// State says how the process has ended, or that it is running.
func (p *Process) State() string {
	if p.Running() {
		return "running"
	}
	return p.Cmd.ProcessState.String()
}

// Alive returns an error once the process has ended.
func (p *Process) Alive() error {
	if p.Running() {
		return nil
	}
	return p.Explain(fmt.Errorf("ended with %s", p.State()))
}

// Explain adds the name of the process and the end of its log to an error. It returns nil for nil.
func (p *Process) Explain(err error) error {
	switch {
	case err == nil:
		return nil
	case p.Log == "":
		return fmt.Errorf("%s: %w", p.Name, err)
	}
	return fmt.Errorf("%s: %w\n%s", p.Name, err, TailOfFile(p.Log))
}

// Signal sends a signal to the process, but not to the rest of its group.
func (p *Process) Signal(s syscall.Signal) error {
	if err := p.Cmd.Process.Signal(s); err != nil {
		return fmt.Errorf("send signal %q to %s (pid %d, %s): %w", s, p.Name, p.Pid(), p.State(), err)
	}
	return nil
}

// AwaitEnd returns nil if the process ends within the limit, whatever its status is.
func (p *Process) AwaitEnd(ctx context.Context, limit time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("has not ended after %s", limit))
	defer cancel()
	select {
	case <-p.Done:
		return nil
	case <-ctx.Done():
		return p.Explain(context.Cause(ctx))
	}
}

// Kill ends the process and all that it has started, and waits for it. It does nothing after the
// end of the process, because the id may belong to another group by then.
func (p *Process) Kill() {
	if p.Running() {
		p.KillGroup()
	}
}

// KillGroup is like Kill, but also ends the children that an ended process has left behind.
func (p *Process) KillGroup() {
	syscall.Kill(-p.Pid(), syscall.SIGKILL) // the group may be empty
	<-p.Done
}

const reaperVariable = "MUSTER_RIG_REAPER"

// The reaper is a copy of this program that outlives it by a moment. So nothing stays behind even
// when the program is killed, or ends in the panic of a test's timeout, in which no cleanup runs.
var reaper = sync.OnceValues(func() (io.Writer, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(self)
	cmd.Env = append(os.Environ(), reaperVariable+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C is for the program, not for the reaper
	pipe, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	return pipe, cmd.Start()
})

// The copy becomes the reaper before main runs. If main had to ask for that and forgot,
// each copy would run the whole program and start another copy.
func init() {
	if os.Getenv(reaperVariable) != "" {
		reap(os.Stdin)
		os.Exit(0)
	}
}

// reap reads the id of each process that starts, and the negative id of each that ends.
// When its input closes, it kills the groups that are left.
func reap(in io.Reader) {
	alive := map[int]bool{}
	for lines := bufio.NewScanner(in); lines.Scan(); {
		if pid, err := strconv.Atoi(lines.Text()); err == nil && pid > 0 {
			alive[pid] = true
		} else {
			delete(alive, -pid)
		}
	}
	for pid := range alive {
		syscall.Kill(-pid, syscall.SIGKILL)
	}
}

// EnvironmentWithout returns this program's environment without the entries that have one of the prefixes.
func EnvironmentWithout(prefixes ...string) []string {
	return slices.DeleteFunc(os.Environ(), func(entry string) bool {
		return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(entry, prefix) })
	})
}

// Tail returns the end of a log.
func Tail(log string) string {
	const most = 4000
	if len(log) > most {
		return "…" + log[len(log)-most:]
	}
	return log
}

// TailOfFile returns the end of a log file, or the reason why it cannot be read.
func TailOfFile(path string) string {
	data, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	return Tail(string(data))
}

// Stat returns the fields of /proc/PID/stat from the state on. It returns none if the process is gone.
func Stat(pid int) []string {
	data, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	// The state follows the command's name, which is in parentheses.
	return strings.Fields(string(data[strings.LastIndexByte(string(data), ')')+1:]))
}

// CPUTime returns the user and system time of all threads of a process. The kernel counts it in
// hundredths of a second.
func CPUTime(pid int) (time.Duration, error) {
	fields := Stat(pid)
	if len(fields) < 13 {
		return 0, fmt.Errorf("read the CPU time of process %d: it is gone", pid)
	}
	user, err1 := strconv.ParseInt(fields[11], 10, 64)
	system, err2 := strconv.ParseInt(fields[12], 10, 64)
	return time.Duration(user+system) * 10 * time.Millisecond, errors.Join(err1, err2)
}
