package wire

import (
	"net"
	"syscall"
)

// resetIfEmpty resets a connection, unless bytes wait to be read: a reset discards them. raw may
// be nil, and then the caller's own knowledge of a silence has to do.
func resetIfEmpty(nc net.Conn, raw syscall.RawConn) (reset bool) {
	if raw != nil {
		return disconnectIfEmpty(raw)
	}
	if tcp, ok := nc.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
	_ = nc.Close()
	return true
}

// closeWrite closes the sending side of a connection, and reports whether that was possible.
func closeWrite(nc net.Conn) bool {
	tcp, ok := nc.(interface{ CloseWrite() error })
	return ok && tcp.CloseWrite() == nil
}
