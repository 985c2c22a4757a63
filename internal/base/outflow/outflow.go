// Package outflow tells a writer what has become of its output: whether a pipe's reader has taken it or has
// left, and whether a file has it on disk.
package outflow

import (
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"
)

// Sync puts what has been written to out on disk, if out is a regular file. The caller must not try again after an
// error, because the kernel drops the pages that it could not write, and the next sync succeeds.
func Sync(out io.Writer) error {
	f, ok := out.(*os.File)
	if !ok {
		return nil
	}
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return err
	}
	// Some file systems have no sync, and say so with EINVAL.
	if err := f.Sync(); err != nil && !errors.Is(err, syscall.EINVAL) && !errors.Is(err, errors.ErrUnsupported) {
		return fmt.Errorf("put the output on disk: %w", err)
	}
	return nil
}
