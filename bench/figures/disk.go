package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"
)

// producerBuffer is what the client may have unacknowledged, and so the most that syncs can cover at a time.
const producerBuffer = 32 << 20

// measureDisk only appends to files and syncs them, which bounds the rate of a synced produce.
func (b *bench) measureDisk(files int) error {
	dir, err := os.MkdirTemp(b.dir, "disk-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	var written atomic.Int64
	chunk, began := bytes.Repeat([]byte{1}, producerBuffer/files), time.Now()
	err = together(files, func(i int) error {
		f, err := os.Create(filepath.Join(dir, fmt.Sprint(i)))
		if err != nil {
			return err
		}
		for err == nil && time.Since(began) < b.synced {
			_, err = f.Write(chunk)
			err = errors.Join(err, syscall.Fdatasync(int(f.Fd())))
			written.Add(int64(len(chunk)))
		}
		return errors.Join(err, f.Close())
	})
	if err != nil {
		return fmt.Errorf("measure the disk: %w", err)
	}
	b.figure("produce", fmt.Sprintf("the disk alone, files: %d", files), "MB/s").add(float64(written.Load()) / 1e6 / time.Since(began).Seconds())
	return nil
}
