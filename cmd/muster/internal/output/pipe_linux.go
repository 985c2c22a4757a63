package output

import (
	"context"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-io/muster/internal/base/outflow"
	"github.com/muster-io/muster/internal/base/pause"
)

// OnClosedPipe calls stop if out is a pipe whose reader exits before ctx ends. Otherwise
// "consume | head" would hang until the next record.
func OnClosedPipe(ctx context.Context, out io.Writer, stop func()) {
	f, ok := out.(*os.File)
	if !ok {
		return
	}
	// Only anonymous pipes count, because a FIFO may get a new reader.
	var fs unix.Statfs_t
	if unix.Fstatfs(int(f.Fd()), &fs) != nil || fs.Type != unix.PIPEFS_MAGIC {
		return
	}
	for pause.Sleep(ctx, 200*time.Millisecond) {
		if outflow.ReaderLeft(f) {
			stop()
			return
		}
	}
}

// AbandonedBytes returns how much is left in out, if that is a pipe without a reader.
func AbandonedBytes(out io.Writer) int64 {
	if pipe := outflow.PipeOf(out); pipe != nil && outflow.ReaderLeft(out) {
		return int64(pipe.Unread())
	}
	return 0
}
