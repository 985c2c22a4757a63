// Package diskspace measures and preallocates disk space.
package diskspace

import (
	"errors"
	"io/fs"
	"syscall"
)

// Stat returns the size of the file system that holds path, and the bytes that an
// unprivileged process can still use. Both are 0 if the file system does not report them.
func Stat(path string) (total, free int64) {
	var s syscall.Statfs_t
	if syscall.Statfs(path, &s) != nil {
		return 0, 0
	}
	return int64(s.Blocks) * blockSize(&s), int64(s.Bavail) * blockSize(&s)
}

// Allocated returns the bytes that a file occupies on disk. info must come from package os.
func Allocated(info fs.FileInfo) int64 { return info.Sys().(*syscall.Stat_t).Blocks * 512 }

// IsFull reports whether err was caused by a full disk or an exhausted quota.
func IsFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}
