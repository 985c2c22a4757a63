//go:build !linux

package hangup

import "syscall"

// peerClosed knows only of an end that the connection's reader has reached.
func peerClosed(raw syscall.RawConn) bool { return raw.Control(func(uintptr) {}) != nil }
