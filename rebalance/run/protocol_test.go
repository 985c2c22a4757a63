package run

import (
	"strings"
	"testing"
)

// A watchdog's last report counts the lost lines, and may be read only after the watchdog has exited.
func TestLinesThatFitAreDeliveredAfterTheWriterHasEnded(t *testing.T) {
	const n = 64
	to, ended := make(chan int, n), make(chan struct{})
	close(ended)
	readLines(strings.NewReader(strings.Repeat("1\n", n)), to, ended)
	if len(to) != n {
		t.Errorf("got %d lines, want %d", len(to), n)
	}
}
