//go:build !linux

package consume

import (
	"context"
	"io"
)

// onClosedPipe leaves it to the next write to find that a pipe is closed.
func onClosedPipe(context.Context, io.Writer, func()) {}
