// Package logtest has logs for the tests of what a library logs without a logger, or with one that blocks.
package logtest

import (
	"io"
	"log"
	"log/slog"
	"sync"
	"testing"

	"github.com/muster-io/muster/internal/testkit/locked"
)

// Default collects what slog.Default() gets until the test ends. The test must not be parallel.
func Default(t *testing.T) *locked.Buffer {
	out := new(locked.Buffer)
	SetDefault(t, out)
	return out
}

// SetDefault makes slog.Default() write to w until the test ends. The test must not be parallel.
func SetDefault(t *testing.T, w io.Writer) {
	former, output, flags := slog.Default(), log.Writer(), log.Flags()
	slog.SetDefault(slog.New(slog.NewTextHandler(w, nil)))
	t.Cleanup(func() {
		slog.SetDefault(former)
		log.SetOutput(output) // SetDefault has redirected package log too, and does not undo that
		log.SetFlags(flags)
	})
}

// Blocked is a log that takes nothing until Release is called, like a pipe that nobody reads.
type Blocked struct {
	locked.Buffer
	Release  func()
	released chan struct{}
}

// NewBlocked returns a log that is blocked.
func NewBlocked() *Blocked {
	b := &Blocked{released: make(chan struct{})}
	b.Release = sync.OnceFunc(func() { close(b.released) })
	return b
}

func (b *Blocked) Write(text []byte) (int, error) {
	<-b.released
	return b.Buffer.Write(text)
}

// Logger returns a logger that writes to b.
func (b *Blocked) Logger() *slog.Logger { return slog.New(slog.NewTextHandler(b, nil)) }
