//go:build !linux

package run

import "syscall"

// parseSignal takes any text, because the Runner refuses the platform.
func parseSignal(string) (syscall.Signal, error) { return 0, nil }
