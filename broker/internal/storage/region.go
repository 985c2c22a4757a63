package storage

import (
	"fmt"
	"io"
	"os"
	"sort"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
)

// sharedFile is the log file of a segment. The log is one of its users, each Region
// another: the file is closed when the last of them is done, so that who reads
// slowly holds up neither Close nor a compaction nor the removal of the directory.
type sharedFile struct {
	bufferedFile
	users atomic.Int64
}

func share(f File) *sharedFile {
	s := &sharedFile{bufferedFile: bufferedFile{File: f}}
	s.users.Store(1)
	return s
}

// Close ends the use by one user.
func (f *sharedFile) Close() error {
	if f.users.Add(-1) > 0 {
		return nil
	}
	return f.File.Close()
}

// Region is whole batches, back to back, as they lie in a segment file: for who passes
// them on without a look into them. The bytes stay what they are, and readable,
// until Release, whatever becomes of the log. It is used by one goroutine at a time.
type Region struct {
	dir     string
	segment int64
	file    *sharedFile
	at      int64 // in the file
	size    int64
	base    int64
	next    int64
	gaps    bool // see segment
}

// Size is the length in bytes, at least that of a batch header.
func (r *Region) Size() int { return int(r.size) }

// Next is the offset after the last record.
func (r *Region) Next() int64 { return r.next }

// Compacted reports whether some of the batches may have no records.
func (r *Region) Compacted() bool { return r.gaps }

// String names the region for errors.
func (r *Region) String() string {
	return fmt.Sprintf("%d bytes of %s, segment %020d, from position %d, offset %d", r.size, r.dir, r.segment, r.at, r.base)
}

// ReadAt reads from a position in the region. It fills b, or returns an error.
func (r *Region) ReadAt(b []byte, at int64) (int, error) {
	if at < 0 || at+int64(len(b)) > r.size {
		return 0, fmt.Errorf("read %d bytes at %d of %s: %w", len(b), at, r, io.ErrUnexpectedEOF)
	}
	if err := readFull(r.file, b, r.at+at); err != nil {
		return 0, fmt.Errorf("read %s: %w", r, err)
	}
	return len(b), nil
}

// File is the open file of the system that the region lies in, and where; nil if
// there is none. It is not to be closed, nor used after Release.
func (r *Region) File() (*os.File, int64) {
	if !r.file.flushedTo(r.at + r.size) {
		return nil, 0
	}
	file := r.file.File
	if w, ok := file.(interface{ Unwrap() File }); ok { // a wrapper that leaves reads alone
		file = w.Unwrap()
	}
	if f, ok := file.(osFile); ok {
		return f.File, r.at
	}
	return nil, 0
}

// Release ends the use of the region. An error of closing a file that was only read
// says nothing that anybody could use.
func (r *Region) Release() { _ = r.file.Close() }

// Region returns whole batches as Read does, without reading them: from the one that
// holds offset on, below the durable offset, until maxBytes are reached or the segment
// ends, and at least one if there is one. It is nil if there is none. The caller
// releases it.
//
// Of the batches only the headers at both ends are looked at. Damage between them is
// found by whoever checks the CRCs, as clients do.
func (l *Log) Region(offset int64, maxBytes int) (*Region, error) {
	v, err := l.readable(offset)
	if err != nil {
		return nil, err
	}
	defer v.readers.leave()
	return l.regionBelow(v, offset, v.durable, maxBytes)
}

// Committed is what a read_committed reader needs beside its batches. It is of the same
// moment as they are.
type Committed struct {
	// Aborted lists the aborted transactions that begin before the region's end and have their
	// marker at or after the offset asked for. The reader drops their batches.
	Aborted []Aborted
	// Durable must be passed before the last stable offset can move.
	Durable int64
}

// CommittedRegion is Region for batches below the last stable offset.
func (l *Log) CommittedRegion(offset int64, maxBytes int) (*Region, Committed, error) {
	v, err := l.readable(offset)
	if err != nil {
		return nil, Committed{}, err
	}
	defer v.readers.leave()
	c := Committed{Durable: v.durable}
	r, err := l.regionBelow(v, offset, v.transactionState().Stable, maxBytes)
	if r == nil {
		return nil, c, err
	}
	if c.Aborted, err = v.aborted(offset, r.next); err != nil {
		r.Release()
		return nil, c, fmt.Errorf("log %s: %w", l.dir, err)
	}
	return r, c, nil
}

// regionBelow is Region up to limit, which is the durable offset or the first of a batch.
func (l *Log) regionBelow(v *view, offset, limit int64, maxBytes int) (*Region, error) {
	if offset >= limit {
		return nil, nil
	}
	i := v.find(offset)
	c, first, err := l.locate(v, i, offset)
	if err != nil {
		return nil, err
	}
	r := &Region{dir: l.dir, segment: c.seg.base, file: c.seg.log, at: c.position, base: first.BaseOffset, gaps: c.seg.gaps}
	end, next := v.cut(i, c, &first, int64(maxBytes))
	if next > limit {
		if c, _, err = l.locate(v, i, limit); err != nil || c.position == r.at {
			return nil, err
		}
		end, next = c.position, limit
	}
	r.size, r.next = end-r.at, next
	l.bookmarks.move(offset, bookmark{file: r.file, offset: next, position: end})
	r.file.users.Add(1) // the view is held, and by it the log's own use
	return r, nil
}

// readable returns the view to read from an offset, if that is in it. Its gate must be left.
func (l *Log) readable(offset int64) (*view, error) {
	end := l.end.Load() // before the view, which must not be newer
	v, err := l.acquire()
	if err != nil {
		return nil, err
	}
	if start := l.Start(); offset < start || offset > max(end, v.durable) {
		v.readers.leave()
		return nil, fmt.Errorf("read offset %d of %s, which has %d to %d: %w",
			offset, l.dir, start, end, kerr.OffsetOutOfRange)
	}
	return v, nil
}

// cut returns where a read of whole batches ends that begins with the batch under the
// cursor, and the offset after it.
func (v *view) cut(i int, c *cursor, first *Header, maxBytes int64) (end, next int64) {
	if maxBytes >= c.end-c.position {
		if i < len(v.segments)-1 {
			return c.end, v.segments[i].next
		}
		return c.end, v.durable
	}
	limit := c.position + maxBytes
	end, next = c.position+first.Size(), first.Next()
	if end >= limit {
		return end, next
	}
	// The last batch in the index that begins before the limit; if the index is wrong
	// about it, the way there is walked.
	index, _ := v.indexOf(i)
	n := sort.Search(index.len(), func(i int) bool {
		e, err := index.at(i)
		return err != nil || e.position > limit
	})
	if n > 0 {
		if e, err := index.at(n - 1); err == nil && e.position > end {
			c.position = e.position
			if h, err := c.header(); err == nil && h.lastOffset() == e.offset {
				end, next = e.position, h.BaseOffset
			}
		}
	}
	for c.position = end; ; {
		h, err := c.header()
		// What is wrong here is told to who begins to read here.
		if err != nil || !c.seg.follows(&h, next) || c.position+h.Size() > limit {
			return end, next
		}
		c.skip(&h)
		end, next = c.position, h.Next()
	}
}
