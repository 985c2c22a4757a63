//go:build !linux

package diskspace

import (
	"errors"
	"os"
	"syscall"
)

// Allocate is supported only on Linux.
func Allocate(*os.File, int64, int64) error { return errors.ErrUnsupported }

// ReallocationNeedsSpace is false where Allocate is unsupported.
func ReallocationNeedsSpace(string) bool { return false }

func blockSize(s *syscall.Statfs_t) int64 { return int64(s.Bsize) }
