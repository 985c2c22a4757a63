package disk

import (
	"os"
	"sync"
	"sync/atomic"

	"github.com/muster-io/muster/internal/base/diskspace"
)

// reserve is a file that only occupies space. It needs no sync, and may be deleted at any
// time. It stays empty on a file system that cannot preallocate.
type reserve struct {
	name string
	size atomic.Int64
	mu   sync.Mutex // held while the size changes
}

func (r *reserve) open(name string) {
	r.name = name
	r.stat()
}

// stat reads the size from the file. A copy of the file may be sparse.
func (r *reserve) stat() int64 {
	var size int64
	if info, err := os.Stat(r.name); err == nil {
		size = min(info.Size(), diskspace.Allocated(info))
	}
	r.size.Store(size)
	return size
}

// grow adds at most n bytes, up to a size of limit. After an error the size is unchanged.
func (r *reserve) grow(n, limit int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	size := r.stat()
	n = min(n, limit-size)
	if n <= 0 {
		return
	}
	f, err := os.OpenFile(r.name, os.O_WRONLY|os.O_CREATE, 0o640)
	if err != nil {
		return
	}
	defer f.Close()
	if diskspace.Allocate(f, size, n) == nil {
		size += n
	}
	_ = f.Truncate(size) // also frees a partial allocation; stat has the outcome
	r.stat()
}

// spend repeats a write of n bytes that has failed with err, each time after freeing more
// space, but keeps keep bytes. It frees little at first, because another process may take
// what is left over. File systems differ in how much they need for their own records.
func (r *reserve) spend(n, keep int64, write func() error, err error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, more := range []int64{n + 8<<10, 64 << 10, 512 << 10, 4 << 20} {
		size := r.stat() - more
		if !diskspace.IsFull(err) || size < keep || os.Truncate(r.name, size) != nil {
			break
		}
		r.size.Store(size)
		err = write()
	}
	return err
}
