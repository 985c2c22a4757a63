package storage

import (
	"fmt"
	"io"
	"sync"
	"time"
)

// With JournalOptions.BufferAppends, a busy log collects small appends in memory and writes
// them to its segment together. The journal makes them durable, as it does for unsynced pages.
const (
	// bufferBlock is the usual block size of file systems. Only appends to the rest of a block
	// are buffered, so that the disk has already found room for them.
	bufferBlock = 4 << 10

	// bufferGap is the longest pause between appends of a busy log.
	bufferGap = 10 * time.Millisecond

	// bufferTime is how long the file may lag, for tools that read it.
	bufferTime = 100 * time.Millisecond
)

// buffer keeps an append in memory if it qualifies. It is called with mu held.
func (l *Log) buffer(b []byte, now int64) bool {
	j, used := l.opts.Journal, l.position%bufferBlock
	if j == nil || !j.buffering.Load() || l.full.Load() != nil {
		return false
	}
	if used == 0 || used+int64(len(b)) > bufferBlock || now-l.written.Load() > bufferGap.Milliseconds() {
		return false
	}
	l.active.log.add(b, l.position)
	l.flushAfter(bufferTime)
	return true
}

// writeBuffered is called with mu held. On a full disk the bytes stay readable in memory.
func (l *Log) writeBuffered() {
	switch err := l.active.log.flush(); {
	case isDiskFull(err):
		l.flushAfter(bufferTime)
	case err != nil:
		l.fail("write", err)
	}
}

// bufferedFile is a File whose last bytes may be in memory. Size leaves them out.
type bufferedFile struct {
	File

	mu      sync.Mutex
	pending []byte
	at      int64 // position of pending
}

// add buffers b. at must be the end of the file, including what is buffered.
func (f *bufferedFile) add(b []byte, at int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.at = at - int64(len(f.pending))
	f.pending = append(f.pending, b...)
}

// flush writes the buffer. It can be repeated after an error.
func (f *bufferedFile) flush() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.pending) == 0 {
		return nil
	}
	n, err := f.File.WriteAt(f.pending, f.at)
	if err == nil && n < len(f.pending) {
		err = io.ErrShortWrite
	}
	if err != nil {
		return fmt.Errorf("write buffered appends: %w", err)
	}
	f.pending = f.pending[:0]
	return nil
}

// flushedTo reports whether all bytes before end are in the underlying file.
func (f *bufferedFile) flushedTo(end int64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.pending) == 0 || end <= f.at
}

func (f *bufferedFile) ReadAt(b []byte, at int64) (int, error) {
	inFile, copied := len(b), 0
	f.mu.Lock()
	if len(f.pending) > 0 && at+int64(len(b)) > f.at {
		inFile = int(max(f.at-at, 0))
		skip := min(max(at-f.at, 0), int64(len(f.pending)))
		copied = copy(b[inFile:], f.pending[skip:])
	}
	f.mu.Unlock()
	if n, err := f.File.ReadAt(b[:inFile], at); n < inFile {
		return n, err
	}
	if inFile+copied < len(b) {
		return inFile + copied, io.EOF
	}
	return len(b), nil
}

func (f *bufferedFile) WriteAt(b []byte, at int64) (int, error) {
	if err := f.flush(); err != nil {
		return 0, err
	}
	return f.File.WriteAt(b, at)
}

func (f *bufferedFile) Sync() error {
	if err := f.flush(); err != nil {
		return err
	}
	return f.File.Sync()
}

// Truncate only shortens the file.
func (f *bufferedFile) Truncate(size int64) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.pending) > 0 {
		f.pending = f.pending[:min(max(size-f.at, 0), int64(len(f.pending)))]
		size = min(size, f.at)
	}
	return f.File.Truncate(size)
}
