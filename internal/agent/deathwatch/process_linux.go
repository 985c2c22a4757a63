package deathwatch

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/base/pause"
)

const supported = true

// process is a process that is watched. It holds a file until it is closed.
type process struct {
	pid  int32 // as this process sees it; 0 if it cannot, since it is in another namespace
	uid  uint32
	file *os.File
	// closed tells wait why it failed: a raw connection whose file was closed meanwhile
	// says so with an error that is not os.ErrClosed.
	closed atomic.Bool
}

// peerProcess is the process that connected c. Its pidfd comes from the kernel, or
// with a kernel before 6.5 is opened by number. That number may be another's by then:
// who calls must see afterwards that the peer has not gone.
func peerProcess(c *net.UnixConn) (*process, error) { return findPeer(c, peerPidfd) }

// peerProcessByNumber is peerProcess as an older kernel has it.
func peerProcessByNumber(c *net.UnixConn) (*process, error) {
	return findPeer(c, func(int) (int, error) { return -1, unix.ENOPROTOOPT })
}

func peerPidfd(socket int) (int, error) {
	return unix.GetsockoptInt(socket, unix.SOL_SOCKET, unix.SO_PEERPIDFD)
}

func openPid(pid int) (int, error) { return unix.PidfdOpen(pid, 0) }

func findPeer(c *net.UnixConn, pidfd func(socket int) (int, error)) (*process, error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return nil, fmt.Errorf("find the peer of a socket: %w", err)
	}
	var p *process
	controlled := raw.Control(func(fd uintptr) {
		var cred *unix.Ucred
		if cred, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err != nil {
			return
		}
		var peer int
		peer, err = pidfd(int(fd))
		if errors.Is(err, unix.ENOPROTOOPT) {
			if cred.Pid <= 0 {
				err = errors.New("it is in another pid namespace, which needs Linux 6.5")
				return
			}
			peer, err = openPid(int(cred.Pid))
		}
		if err != nil {
			return
		}
		unix.CloseOnExec(peer)
		if err = unix.SetNonblock(peer, true); err != nil { // for Go to poll it
			_ = unix.Close(peer)
			return
		}
		p = &process{pid: cred.Pid, uid: cred.Uid, file: os.NewFile(uintptr(peer), "pidfd")}
	})
	if err = errors.Join(controlled, err); err != nil {
		return nil, fmt.Errorf("find the peer of a socket: %w", err)
	}
	return p, nil
}

// wait returns true when the process has ended, all of its threads; false if the
// process was closed before, or an error says why it cannot be waited for.
func (p *process) wait() (ended bool, err error) { return p.waitUntil(readable) }

// waitUntil is wait with the function that polls the pidfd.
func (p *process) waitUntil(readable func(fd int) bool) (ended bool, err error) {
	raw, err := p.file.SyscallConn()
	if err != nil && p.closed.Load() {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("wait for process %d: %w", p.pid, err)
	}
	err = raw.Read(func(fd uintptr) bool {
		ended = readable(int(fd))
		return ended
	})
	if err != nil && !p.closed.Load() {
		return false, fmt.Errorf("wait for process %d: %w", p.pid, err)
	}
	return ended, nil
}

func readable(fd int) bool { return polls(fd, unix.POLLIN) }

// polls reports whether fd has the event now.
func polls(fd int, event int16) bool {
	for {
		fds := []unix.PollFd{{Fd: int32(fd), Events: event}}
		n, err := unix.Poll(fds, 0)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		return err == nil && n == 1 && fds[0].Revents&event != 0
	}
}

// cgroupID returns the control group that the process is in, or has exited in. It returns 0 before
// Linux 6.13, for a reaped process before 6.15, and for a process in a pid namespace that is hidden from this one.
func (p *process) cgroupID() (id uint64) {
	raw, err := p.file.SyscallConn()
	if err != nil {
		return 0
	}
	_ = raw.Control(func(fd uintptr) {
		info := unix.PidfdInfo{Mask: unix.PIDFD_INFO_CGROUPID | unix.PIDFD_INFO_EXIT}
		if unix.IoctlPidfdInfo(int(fd), &info) == nil && info.Mask&unix.PIDFD_INFO_CGROUPID != 0 {
			id = info.Cgroupid
		}
	})
	return id
}

// close makes wait return.
func (p *process) close() {
	p.closed.Store(true)
	_ = p.file.Close()
}

// lockPoll is the pause between two attempts to lock a directory. A flock that waits cannot be interrupted.
const lockPoll = 5 * time.Millisecond

// lockDir keeps other daemons from looking at the sockets of a directory, until
// unlock. It waits for the lock until ctx ends.
func lockDir(ctx context.Context, dir string) (unlock func(), err error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	for {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			return func() { _ = forksafe.Unlock(f) }, nil
		}
		if errors.Is(err, unix.EWOULDBLOCK) {
			if pause.Sleep(ctx, lockPoll) {
				continue
			}
			err = errors.New("another process holds the lock")
		}
		_ = f.Close()
		return nil, fmt.Errorf("lock %s: %w", dir, err)
	}
}
