//go:build !linux

package wire

import "syscall"

// acknowledge is not called, because a connection has no RawConn here.
func acknowledge(syscall.RawConn) {}
