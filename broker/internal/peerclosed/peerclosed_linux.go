package peerclosed

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// Detectable says that Happened sees a close before anybody has read up to it.
const Detectable = true

func peerClosed(raw syscall.RawConn) bool {
	closed := true // if Control fails, the connection has ended
	_ = raw.Control(func(fd uintptr) {
		fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}
		n, _ := unix.Poll(fds, 0) // a signal interrupts it only if there is no event
		closed = n > 0
	})
	return closed
}
