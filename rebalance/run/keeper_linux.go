package run

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"
)

// answerWait is how long the watchdog's output is still copied after it has exited. That only
// concerns writers that are no files.
const answerWait = 20 * time.Second

// keeper is the main process's handle on a watchdog.
type keeper struct {
	cmd      *exec.Cmd
	commands *lines
	pipes    *net.UnixConn // passes the pipes of children
	reports  chan report   // closed when the watchdog ends
	ended    chan struct{} // closed when the watchdog has been reaped, and its output copied
	closing  time.Duration // how long close waits for a silent watchdog before it kills it
	dropped  lineCounts    // the children's lines that close has heard to be lost
}

// startKeeper starts a watchdog by the given command line.
func startKeeper(cfg *Config) (_ *keeper, err error) {
	if err := cmp.Or(checkProc(), becomeSubreaper()); err != nil {
		return nil, err
	}
	pipes, pipesThere, err := socketPair()
	if err != nil {
		return nil, fmt.Errorf("start the watchdog: %w", err)
	}
	defer func() {
		pipesThere.Close()
		if err != nil {
			pipes.Close()
		}
	}()
	commands, toWatchdog, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("start the watchdog: %w", err)
	}
	defer commands.Close()
	reports, fromWatchdog, err := os.Pipe()
	if err != nil {
		toWatchdog.Close()
		return nil, fmt.Errorf("start the watchdog: %w", err)
	}
	defer fromWatchdog.Close()
	k := &keeper{cmd: exec.Command(cfg.Watchdog[0], cfg.Watchdog[1:]...), commands: newLines(), pipes: pipes,
		reports: make(chan report, 100), ended: make(chan struct{}), closing: cfg.limits.closing}
	k.cmd.Stdout, k.cmd.Stderr, k.cmd.WaitDelay = cfg.Stdout, cfg.Stderr, answerWait
	k.cmd.ExtraFiles = []*os.File{commandsFD - 3: commands, reportsFD - 3: fromWatchdog, pipesFD - 3: pipesThere}
	// In its own session the watchdog is not stopped by a terminal along with the main
	// process. If it is stopped anyway, SIGCONT wakes it when the main process dies. The
	// signal is also sent when only this thread ends, which is harmless.
	k.cmd.SysProcAttr = &unix.SysProcAttr{Setsid: true, Pdeathsig: unix.SIGCONT}
	if err := k.cmd.Start(); err != nil {
		toWatchdog.Close()
		reports.Close()
		return nil, fmt.Errorf("start the watchdog: %w", err)
	}
	written := make(chan struct{})
	go func() {
		defer close(written)
		k.commands.run(toWatchdog)
	}()
	read := make(chan struct{})
	go func() {
		defer close(read)
		defer reports.Close()
		readLines(reports, k.reports, k.ended)
	}()
	go func() {
		_ = k.cmd.Wait() // how it ended makes no difference
		k.commands.close()
		pipes.Close()
		<-written
		close(k.ended)
		<-read
	}()
	return k, nil
}

// socketPair returns a connection, and its other end for another process.
func socketPair() (*net.UnixConn, *os.File, error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, err
	}
	here, there := os.NewFile(uintptr(fds[0]), "socket"), os.NewFile(uintptr(fds[1]), "socket")
	defer here.Close()
	conn, err := net.FileConn(here)
	if err != nil {
		there.Close()
		return nil, nil, err
	}
	return conn.(*net.UnixConn), there, nil
}

func (k *keeper) send(c command) { k.commands.send(c) }

// kill ends the watchdog, and with it its children.
func (k *keeper) kill() { _ = k.cmd.Process.Kill() }

// close tells the watchdog to kill the remaining children and exit, and waits for that. If it
// is silent for too long, perhaps because it is stopped, close kills it and all its
// descendants.
func (k *keeper) close() (err error) {
	k.commands.close()
	late := time.AfterFunc(k.closing, k.kill)
	for p := range k.reports {
		if p.Dropped != (lineCounts{}) {
			k.dropped = p.Dropped
		}
		if late.Stop() {
			late.Reset(k.closing)
		}
	}
	if !late.Stop() {
		err = sweep() // first, because descendants may hold the pipes of the output
	}
	<-k.ended
	return err
}
