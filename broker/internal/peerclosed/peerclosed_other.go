//go:build !linux

package peerclosed

import "syscall"

// Detectable says that Happened sees a close before anybody has read up to it.
const Detectable = false

// peerClosed knows only of an end that the connection's reader has reached.
func peerClosed(raw syscall.RawConn) bool { return raw.Control(func(uintptr) {}) != nil }
