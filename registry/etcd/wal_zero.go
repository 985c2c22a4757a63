package etcd

import (
	"errors"
	"os"
	"path/filepath"

	"go.etcd.io/etcd/server/v3/storage/wal"
)

// zeroSegment creates the file at which etcd will find its next segment of the write-ahead
// log, and fills it with zeros. A sync into blocks that were allocated but never written
// must also update the file system's metadata, which doubles its time.
//
// The file gets its name only when it is complete, and only if etcd has not created it.
func zeroSegment(name string) (err error) {
	if _, err := os.Stat(name); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	// etcd ignores the extension. A file that a crash has left may be a second name of a segment.
	draft := filepath.Join(filepath.Dir(name), "zeros.tmp")
	_ = os.Remove(draft)
	f, err := os.OpenFile(draft, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close(), os.Remove(draft)) }()
	zeros := make([]byte, 32<<10)
	for left := wal.SegmentSizeBytes; left > 0; left -= int64(len(zeros)) {
		if _, err := f.Write(zeros[:min(left, int64(len(zeros)))]); err != nil {
			return err
		}
	}
	if err := f.Sync(); err != nil {
		return err
	}
	return os.Link(draft, name)
}
