package consume

import (
	"context"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-io/muster/internal/base/pause"
)

// onClosedPipe calls stop if out is a pipe whose reader exits before ctx ends. Otherwise
// "consume | head" would hang until the next record.
func onClosedPipe(ctx context.Context, out io.Writer, stop func()) {
	f, ok := out.(*os.File)
	if !ok {
		return
	}
	// Only anonymous pipes count, because a FIFO may get a new reader.
	fds := []unix.PollFd{{Fd: int32(f.Fd())}}
	var fs unix.Statfs_t
	if unix.Fstatfs(int(fds[0].Fd), &fs) != nil || fs.Type != unix.PIPEFS_MAGIC {
		return
	}
	for pause.Sleep(ctx, 200*time.Millisecond) {
		if _, err := unix.Poll(fds, 0); err == nil && fds[0].Revents&unix.POLLERR != 0 {
			stop()
			return
		}
	}
}
