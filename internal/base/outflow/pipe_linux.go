package outflow

import (
	"context"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// A Pipe is the writer's view of a pipe, a FIFO, or a Unix socket, which Node.js and systemd give a child in place of a pipe.
// It changes nothing of the pipe, because other processes may write to it too.
type Pipe struct {
	fd     int
	socket bool
}

// PipeOf returns nil if out is no pipe.
func PipeOf(out io.Writer) *Pipe {
	f, ok := out.(*os.File)
	if !ok {
		return nil
	}
	info, err := f.Stat()
	if err != nil || info.Mode()&(os.ModeNamedPipe|os.ModeSocket) == 0 {
		return nil
	}
	p := &Pipe{fd: int(f.Fd()), socket: info.Mode()&os.ModeSocket != 0}
	if p.socket {
		if domain, _ := unix.GetsockoptInt(p.fd, unix.SOL_SOCKET, unix.SO_DOMAIN); domain != unix.AF_UNIX {
			return nil // a network tells nothing of the reader
		}
	}
	return p
}

// PipeAt returns the pipe that has the descriptor fd at one of its ends.
func PipeAt(fd int) *Pipe { return &Pipe{fd: fd} }

// Unread returns how many bytes have been written and not read. For a socket, it may return more.
func (p *Pipe) Unread() int {
	request := uint(unix.TIOCINQ) // FIONREAD
	if p.socket {
		request = unix.TIOCOUTQ
	}
	n, _ := unix.IoctlGetUint32(p.fd, request) // it cannot fail on an open pipe
	return int(n)
}

// The kernel has no event for a pipe that becomes empty, so a writer must look. The pause between two looks is a
// part of the time that the writer has already waited, within these bounds.
const minPause, maxPause = 50 * time.Microsecond, 20 * time.Millisecond

func pauseAfter(waited time.Duration) time.Duration { return min(max(waited/4, minPause), maxPause) }

// AwaitTaken waits until the reader has taken all that is in the pipe now. If the reader leaves or ctx ends first, it
// returns how many of those bytes may be unread. Otherwise it returns 0.
func (p *Pipe) AwaitTaken(ctx context.Context) (unread int) {
	const unknown = 1<<31 - 1
	began := time.Now()
	unread = unknown
	for before := 0; ; {
		// The order matters: a reader may take the rest and leave, and a socket drops its bytes when its reader leaves.
		left := !p.socket && hungUp(p.fd)
		now := p.Unread()
		if p.socket && hungUp(p.fd) {
			return unread
		}
		// The pipe may never be empty if it has other writers, so each decrease counts too.
		unread = max(min(unread-max(before-now, 0), now), 0)
		if unread == 0 || left || ctx.Err() != nil {
			return unread
		}
		before = now
		// Go's timers may take a millisecond, in which a fast reader could have taken a megabyte.
		_ = unix.Nanosleep(new(unix.NsecToTimespec(int64(pauseAfter(time.Since(began))))), nil) // a signal only shortens the pause
	}
}

// ReaderLeft reports whether out is a pipe, a socket or a terminal that nobody reads any more.
func ReaderLeft(out io.Writer) bool {
	f, ok := out.(*os.File)
	return ok && hungUp(int(f.Fd()))
}

func hungUp(fd int) bool {
	fds := []unix.PollFd{{Fd: int32(fd)}}
	for {
		if _, err := unix.Poll(fds, 0); err != unix.EINTR {
			return fds[0].Revents&(unix.POLLERR|unix.POLLHUP) != 0
		}
	}
}
