//go:build unix

package fetchcache

import "golang.org/x/sys/unix"

// mapMemory returns memory outside the heap, or nil if the system has none to give.
func mapMemory(size int) []byte {
	b, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return nil
	}
	return b
}

// unmapMemory can fail only for memory that is not from mapMemory.
func unmapMemory(b []byte) { _ = unix.Munmap(b) }
