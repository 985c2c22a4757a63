// Package peerclosed tells whether the peer has given up on a connection. The kernel accepts
// connections and requests for a daemon that stands still. When the daemon goes on they look new,
// although their clients may have continued at another daemon.
package peerclosed

import (
	"crypto/tls"
	"net"
	"syscall"
)

// Happened reports whether the peer has closed or reset c, even if unread requests precede that.
// It is false if c is nil or no socket.
func Happened(c net.Conn) bool {
	if encrypted, ok := c.(*tls.Conn); ok {
		c = encrypted.NetConn()
	}
	socket, ok := c.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := socket.SyscallConn()
	return err == nil && peerClosed(raw)
}
