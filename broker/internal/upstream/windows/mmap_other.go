//go:build !unix

package windows

func mapMemory(size int) []byte { return make([]byte, size) }

func unmapMemory([]byte) {}
