package output

import (
	"context"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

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

// AbandonedBytes returns how much is left in out, if that is a pipe without a reader.
func AbandonedBytes(out io.Writer) int64 {
	f, ok := out.(*os.File)
	if !ok {
		return 0
	}
	if info, err := f.Stat(); err != nil || info.Mode()&os.ModeNamedPipe == 0 {
		return 0
	}
	fds := []unix.PollFd{{Fd: int32(f.Fd())}}
	if _, err := unix.Poll(fds, 0); err != nil || fds[0].Revents&unix.POLLERR == 0 {
		return 0
	}
	n, _ := unix.IoctlGetUint32(int(fds[0].Fd), unix.TIOCINQ) // FIONREAD
	return int64(n)
}
