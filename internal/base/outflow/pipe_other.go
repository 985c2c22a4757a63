//go:build !linux

package outflow

import (
	"context"
	"io"
)

// A Pipe needs Linux, which alone tells a writer what is left in a pipe.
type Pipe struct{}

// PipeOf returns nil.
func PipeOf(io.Writer) *Pipe { return nil }

// AwaitTaken is never called.
func (*Pipe) AwaitTaken(context.Context) (unread int) { return 0 }

// ReaderLeft leaves it to the next write to find that out.
func ReaderLeft(io.Writer) bool { return false }
