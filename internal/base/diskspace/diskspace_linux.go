package diskspace

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// Allocate assigns disk blocks to a range of f. It changes neither the content nor the
// length, so it is safe while another goroutine writes the file.
func Allocate(f *os.File, offset, length int64) error {
	for {
		if err := unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, offset, length); err != unix.EINTR {
			return os.NewSyscallError("fallocate", err)
		}
	}
}

// ReallocationNeedsSpace reports whether Allocate needs as much free space as its range is
// long, even if the range already has blocks. That is so on XFS.
func ReallocationNeedsSpace(path string) bool {
	var s syscall.Statfs_t
	return syscall.Statfs(path, &s) == nil && s.Type == unix.XFS_SUPER_MAGIC
}

func blockSize(s *syscall.Statfs_t) int64 { return int64(s.Frsize) }
