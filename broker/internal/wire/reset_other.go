//go:build !linux

package wire

import "syscall"

// disconnectIfEmpty is not called, because a connection has no RawConn here.
func disconnectIfEmpty(syscall.RawConn) bool { return false }
