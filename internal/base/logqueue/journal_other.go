//go:build !linux

package logqueue

import "io"

func isJournal(io.Writer) bool { return false }
