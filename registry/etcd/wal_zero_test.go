package etcd

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/etcd/server/v3/storage/wal"
)

func TestZeroSegmentTouchesNoSegment(t *testing.T) {
	dir := t.TempDir()
	used, next := filepath.Join(dir, "0.tmp"), filepath.Join(dir, "1.tmp")
	// A crash has left the draft's name on a file that etcd has written since.
	if err := errors.Join(os.WriteFile(used, []byte("entries"), 0o600), os.Link(used, filepath.Join(dir, "zeros.tmp")),
		zeroSegment(used), zeroSegment(next)); err != nil {
		t.Fatal(err)
	}
	if b, err := os.ReadFile(used); string(b) != "entries" {
		t.Errorf("the used file has %.20q, %v", b, err)
	}
	if info, err := os.Stat(next); err != nil || info.Size() != wal.SegmentSizeBytes {
		t.Errorf("the next file: %+v, %v", info, err)
	}
	if files, err := os.ReadDir(dir); len(files) != 2 {
		t.Errorf("files: %v, %v", files, err)
	}
}
