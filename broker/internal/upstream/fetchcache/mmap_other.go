//go:build !unix

package fetchcache

func mapMemory(size int) []byte { return make([]byte, size) }

func unmapMemory([]byte) {}
