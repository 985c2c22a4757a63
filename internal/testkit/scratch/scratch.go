// Package scratch has temporary directories for tests that sync many small files.
package scratch

import (
	"os"
	"testing"

	"github.com/muster-io/muster/internal/base/diskspace"
)

const (
	memory  = "/dev/shm"
	minFree = 1 << 30 // a container often has only 64 MiB there
)

// Dir is t.TempDir, but in memory if the machine has such a file system. A sync costs nothing there.
func Dir(t testing.TB) string {
	if _, free := diskspace.Stat(memory); free < minFree {
		return t.TempDir()
	}
	dir, err := os.MkdirTemp(memory, "muster-test")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}
