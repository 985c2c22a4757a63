package storage

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
)

// The log start offset is the first that can be read. It moves up when records are
// deleted, in this order, each step on the disk before the next begins:
//
//  1. the file "log-start-offset" says the new one
//  2. readers do not get what is below it any more
//  3. the segments that lie wholly below it are removed
//
// So what is left of them after a crash is known to be of no use. Without the file the
// log starts where its first segment does.

const (
	startName   = "log-start-offset"
	startFormat = "version: 0\nstart: %d\n"
)

// DeleteRecords makes an offset the first that can be read, for good. It returns the one
// that is: the same, or a higher one that was there before. An offset beyond Durable is
// refused with OFFSET_OUT_OF_RANGE. The files go with the next RemoveSegments.
func (l *Log) DeleteRecords(offset int64) (start int64, err error) {
	v, err := l.acquire() // the directory is ours as long as it is held
	if err != nil {
		return 0, err
	}
	defer v.readers.leave()
	l.startMu.Lock()
	defer l.startMu.Unlock()
	if start := l.start.Load(); offset <= start {
		return start, nil
	}
	if end := l.Durable(); offset > end {
		return 0, fmt.Errorf("delete the records of %s below %d, it ends at %d: %w", l.dir, offset, end, kerr.OffsetOutOfRange)
	}
	if offset > l.synced.Load() {
		// After a crash the log must not end before it starts.
		if err := l.syncOwn(); err != nil {
			return 0, err
		}
	}
	text := fmt.Appendf(nil, startFormat, offset)
	err = writeSmallFile(l.opts.FS, l.dir, startName, text)
	if err != nil && isDiskFull(err) && l.giveUpSnapshot() {
		err = writeSmallFile(l.opts.FS, l.dir, startName, text)
	}
	if err != nil {
		return 0, fmt.Errorf("delete the records of %s below %d: %w", l.dir, offset, err)
	}
	l.start.Store(offset)
	l.durable.remind()
	return offset, nil
}

// giveUpSnapshot makes a little room on a full disk, which may need just this deletion to
// get more: it removes the snapshot of producers that is there to fall back on. It tells
// whether there was one.
func (l *Log) giveUpSnapshot() bool {
	l.mu.Lock() // so that no other is written meanwhile
	defer l.mu.Unlock()
	offsets, err := listOffsets(l.opts.FS, l.dir, producersSuffix)
	return err == nil && len(offsets) > 1 && l.opts.FS.Remove(fileName(l.dir, offsets[0], producersSuffix)) == nil
}

// Removed tells which files RemoveSegments has removed.
type Removed struct {
	Segments int
	Bytes    int64
}

// RemoveSegments removes the segments of which all records were deleted. Whoever reads
// one of them goes on. While a compaction runs it does nothing: call it again.
func (l *Log) RemoveSegments() (done Removed, err error) {
	c := &l.compaction
	if !c.mu.TryLock() {
		return done, nil
	}
	defer c.mu.Unlock()
	select {
	case <-c.closing:
		return done, ErrClosed
	default:
	}
	if err := c.why(); err != nil {
		return done, err
	}
	gone, readers := l.hideDeleted()
	if len(gone) == 0 {
		return done, nil
	}
	for _, s := range gone {
		for _, suffix := range segmentSuffixes() {
			err = errors.Join(err, removeIfThere(l.opts.FS, fileName(l.dir, s.base, suffix)))
		}
		done.Segments++
		done.Bytes += s.size
	}
	readers.close()
	for _, s := range gone {
		err = errors.Join(err, s.close())
	}
	if err != nil {
		return done, fmt.Errorf("remove segments of %s: %w", l.dir, err)
	}
	return done, nil
}

// hideDeleted takes out of the view the segments that can go, and returns the gate of
// those who may read them still. Of the others all is on disk, their names too.
func (l *Log) hideDeleted() ([]*segment, *readerGate) {
	l.viewMu.Lock()
	defer l.viewMu.Unlock()
	before := l.view.Load()
	end := min(l.start.Load(), l.settled.Load())
	n := 0
	for n < len(before.segments)-1 && before.segments[n].next <= end {
		n++
	}
	if n == 0 {
		return nil, nil
	}
	next := *before
	next.readers, next.segments = &readerGate{}, slices.Clone(before.segments[n:])
	l.view.Store(&next)
	return before.segments[:n], before.readers
}

// SegmentInfo is what tells whether a segment is old enough to be deleted.
type SegmentInfo struct {
	Base, Next int64
	Bytes      int64
	// Newest is the largest timestamp of its records; where none has one, when the segment
	// was last written. Milliseconds since 1970.
	Newest int64
	// Begun is when the active segment got its first record, likewise; 0 of a sealed one.
	Begun int64
}

// Segments appends to list what is known of the segments, in order. The last one is active.
func (l *Log) Segments(list []SegmentInfo) ([]SegmentInfo, error) {
	v, err := l.acquire()
	if err != nil {
		return list, err
	}
	defer v.readers.leave()
	for i, s := range v.segments {
		info := SegmentInfo{Base: s.base, Next: s.next, Bytes: s.size, Newest: s.written}
		if i == len(v.segments)-1 {
			info.Next, info.Bytes, info.Newest, info.Begun = v.durable, v.position, l.written.Load(), l.began.Load()
		}
		if _, latest := v.timesOf(i); latest.timestamp >= 0 {
			info.Newest = latest.timestamp
		}
		list = append(list, info)
	}
	return list, nil
}

// dropDeleted removes what is left of segments below it.
func (o *opener) dropDeleted(bases []int64) ([]int64, error) {
	for len(bases) > 1 && bases[1] <= o.start {
		for _, suffix := range segmentSuffixes() {
			if err := removeIfThere(o.fs, fileName(o.dir, bases[0], suffix)); err != nil {
				return nil, fmt.Errorf("remove segment %d of %s, whose records were deleted: %w", bases[0], o.dir, err)
			}
		}
		bases = bases[1:]
	}
	if o.start > 0 && (len(bases) == 0 || bases[0] > o.start) {
		return nil, &CorruptionError{Dir: o.dir, Offset: o.start, Reason: "the segment of the log start offset is missing"}
	}
	return bases, nil
}

func readLogStart(fs FS, dir string) (int64, error) {
	data, err := readSmallFile(fs, dir, startName)
	if errors.Is(err, ErrNotExist) {
		return 0, nil
	}
	start := int64(0)
	if err == nil {
		if _, scanErr := fmt.Sscanf(string(data), startFormat, &start); scanErr != nil || fmt.Sprintf(startFormat, start) != string(data) || start < 0 {
			// Without it deleted records would be back.
			return 0, &CorruptionError{Dir: dir, Reason: "the file " + startName + " is malformed"}
		}
	}
	if err != nil {
		return 0, fmt.Errorf("read %s: %w", filepath.Join(dir, startName), err)
	}
	return start, nil
}

// lastWritten is when a segment was written last, if none of its records can tell.
func lastWritten(fs FS, dir string, base int64, latest timeEntry) (int64, error) {
	if latest.timestamp >= 0 {
		return 0, nil
	}
	ms, err := fs.Modified(fileName(dir, base, logSuffix))
	if err != nil {
		return 0, fmt.Errorf("open segment %d: %w", base, err)
	}
	return ms, nil
}
