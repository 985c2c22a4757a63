package wire

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// disconnectIfEmpty is resetIfEmpty in two adjacent system calls. Close would leave the reset to
// the reader's goroutine, and a request that arrived before that ran would be lost.
func disconnectIfEmpty(raw syscall.RawConn) (reset bool) {
	_ = raw.Control(func(fd uintptr) { // fails only if the connection has ended
		if n, err := unix.IoctlGetInt(int(fd), unix.SIOCINQ); err != nil || n > 0 {
			return
		}
		none := unix.RawSockaddr{Family: unix.AF_UNSPEC} // see connect(2)
		_, _, errno := unix.RawSyscall(unix.SYS_CONNECT, fd, uintptr(unsafe.Pointer(&none)), unsafe.Sizeof(none))
		reset = errno == 0
	})
	return reset
}
