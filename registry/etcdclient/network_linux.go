package etcdclient

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// prepareSocket sets ackTimeout, and returns the round trip of TCP's handshake, or 0. It ignores
// errors, because gRPC's pings notice a lost connection too.
func prepareSocket(c *net.TCPConn) (roundTrip time.Duration) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0
	}
	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(ackTimeout.Milliseconds()))
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			roundTrip = time.Duration(info.Rtt) * time.Microsecond
		}
	})
	return roundTrip
}
