// Package locked has a buffer that a test can read while goroutines write to it.
package locked

import (
	"slices"
	"strings"
	"sync"
)

// A Buffer collects a log or a command's output. The zero value is empty.
type Buffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *Buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// Contains reports whether text has been written.
func (b *Buffer) Contains(text string) bool { return strings.Contains(b.String(), text) }

// HasLine reports whether one line contains all the parts.
func (b *Buffer) HasLine(parts ...string) bool {
	for line := range strings.Lines(b.String()) {
		if !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(line, part) }) {
			return true
		}
	}
	return false
}
