//go:build !linux

package consume

import (
	"context"
	"io"
)

// onClosedPipe leaves it to the next write to find that a pipe is closed.
func onClosedPipe(context.Context, io.Writer, func()) {}

// abandonedBytes returns 0, because only Linux tells the writer what is left in a pipe.
func abandonedBytes(io.Writer) int64 { return 0 }
