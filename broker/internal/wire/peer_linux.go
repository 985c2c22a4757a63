package wire

import (
	"syscall"

	"golang.org/x/sys/unix"
)

func acknowledge(raw syscall.RawConn) {
	// An even value sends the pending acknowledgement, and goes on delaying later ones.
	_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 2) })
}
