//go:build !linux

package output

import (
	"context"
	"io"
)

// OnClosedPipe leaves it to the next write to find that a pipe is closed.
func OnClosedPipe(context.Context, io.Writer, func()) {}

// AbandonedBytes returns 0, because only Linux tells the writer what is left in a pipe.
func AbandonedBytes(io.Writer) int64 { return 0 }
