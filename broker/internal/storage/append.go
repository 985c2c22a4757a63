package storage

import (
	"errors"
	"fmt"
	"math"
	"syscall"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// Appended tells where batches were stored.
type Appended struct {
	Base      int64 // offset of the first record
	Next      int64 // offset after the last record
	Duplicate bool  // they had been stored before, at these offsets
	// LogAppendTime is the time that they got, 0 if they have kept their producer's.
	LogAppendTime int64
}

// Append stores batches, back to back in b, at the end: all of them, or none. It
// writes base offsets and the leader epoch into b, which it owns from then on. The
// records are durable once Durable is at least Next.
//
// What is wrong with the batches is told by the Kafka error inside the error. now
// is in milliseconds since 1970.
func (l *Log) Append(b []byte, leaderEpoch int32, now int64) (Appended, error) {
	return l.appendBatches(b, nil, leaderEpoch, now)
}

// appendBatches appends in a transaction unless v is nil.
func (l *Log) appendBatches(b []byte, v *Verification, leaderEpoch int32, now int64) (Appended, error) {
	o := l.current.Load()
	headers, err := o.splitBatches(b, v != nil, now)
	if err != nil {
		return Appended{}, fmt.Errorf("append to %s: %w", l.dir, err)
	}
	if b, err = o.adapt(b, headers, now); err != nil {
		return Appended{}, fmt.Errorf("append to %s: %w", l.dir, err)
	}
	if int64(len(b)) > o.SegmentBytes {
		return Appended{}, fmt.Errorf("append to %s: %d bytes do not fit segment.bytes, %d: %w",
			l.dir, len(b), o.SegmentBytes, kerr.RecordListTooLarge)
	}
	if len(headers) > 1 {
		for i := range headers {
			if headers[i].idempotent() {
				// Part of them could be duplicates, and there is no answer for that. No
				// client sends it, and Kafka refuses it too.
				return Appended{}, fmt.Errorf("append to %s: a batch with a producer id must come alone: %w", l.dir, kerr.InvalidRecord)
			}
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	stored, err := l.admit(b, headers, v, leaderEpoch, now)
	if err != nil && (errors.Is(err, ErrDiskFull) || l.durable.failure() != nil) { // closed, too
		l.producers.miss(&headers[0])
	}
	return stored, err
}

// noteRoom notes whether the disk had room for a write. It is called with mu held.
func (l *Log) noteRoom(size int, err error) {
	switch {
	case err == nil:
		if l.full.Load() != nil {
			l.hasRoom()
		}
	case errors.Is(err, ErrDiskFull):
		l.refused.Store(int64(size))
		if why := err; l.full.Swap(&why) == nil {
			tell(l.opts.Listener.Full, DiskFull{Dir: l.dir, Err: err})
		}
	}
}

// hasRoom ends the trouble of a full disk. It is called with mu held.
func (l *Log) hasRoom() {
	if l.full.Swap(nil) != nil {
		tell(l.opts.Listener.RoomAgain, l.dir)
	}
}

// writable returns why the log takes no appends, or nil. It is called with mu held.
func (l *Log) writable() error {
	if l.closed {
		return ErrClosed
	}
	return l.durable.failure()
}

// beginAppend is the first step of an append with mu held.
func (l *Log) beginAppend(now int64) error {
	err := l.writable()
	if err == nil {
		l.producers.expire(now - l.opts.ProducerExpiry.Milliseconds())
	}
	return err
}

// admit stores batches if their producer's state allows it. It is called with mu held.
func (l *Log) admit(b []byte, headers []Header, v *Verification, leaderEpoch int32, now int64) (Appended, error) {
	if err := l.beginAppend(now); err != nil {
		return Appended{}, err
	}
	first := &headers[0]
	if first.idempotent() {
		stored, err := l.producers.check(first, v)
		if err != nil {
			return Appended{}, fmt.Errorf("append to %s: %w", l.dir, err)
		}
		if stored != nil {
			again := Appended{Base: stored.base, Next: stored.next(), Duplicate: true}
			if first.Attributes&recordbatch.LogAppendTime != 0 {
				again.LogAppendTime = stored.timestamp
			}
			return again, nil
		}
	}
	stored, err := l.store(b, headers, recordbatch.Marker{}, leaderEpoch, now)
	l.noteRoom(len(b), err)
	if err == nil && v != nil && v.Verified {
		l.producers.verified(first.ProducerID, v.Number)
	}
	return stored, err
}

// store writes batches that have passed all checks. m is the record of a control batch.
func (l *Log) store(b []byte, headers []Header, m recordbatch.Marker, leaderEpoch int32, now int64) (Appended, error) {
	end := l.end.Load()
	next, err := place(b, headers, end, leaderEpoch)
	if err != nil {
		return Appended{}, fmt.Errorf("append to %s: %w", l.dir, err)
	}
	if err := l.makeRoom(int64(len(b)), next); err != nil {
		return Appended{}, err
	}
	if err := l.beginEpoch(leaderEpoch, end); err != nil {
		return Appended{}, err
	}
	if err := l.write(b, now); err != nil {
		return Appended{}, err
	}
	position := l.position
	if position == 0 {
		l.began.Store(now)
	}
	for i := range headers {
		l.tail.add(&headers[i], position)
		if aborted, ok := l.producers.apply(&headers[i], m, now); ok {
			l.aborts = append(l.aborts, aborted)
		}
		position += headers[i].Size()
	}
	l.position = position
	l.written.Store(now)
	l.end.Store(next)
	if o := l.current.Load(); o.flushesLater() {
		l.showUnsynced(o)
	} else if l.opts.Journal == nil {
		l.wakeSyncer()
	} else if err := l.opts.Journal.push(l, end, next, b); err != nil {
		return Appended{}, l.fail("writing to the journal", err)
	}
	tell(l.opts.Listener.Appended, Stored{Dir: l.dir, From: end, To: next, Bytes: len(b)})
	stored := Appended{Base: end, Next: next}
	if headers[0].Attributes&recordbatch.LogAppendTime != 0 {
		stored.LogAppendTime = now
	}
	return stored, nil
}

// place gives the batches their offsets, and returns the offset after the last.
func place(b []byte, headers []Header, next int64, leaderEpoch int32) (int64, error) {
	for i := range headers {
		h := &headers[i]
		if next > math.MaxInt64-int64(h.NumRecords) {
			return 0, fmt.Errorf("the offset after %d records from %d does not exist: %w", h.NumRecords, next, kerr.InvalidRecord)
		}
		h.BaseOffset, h.LeaderEpoch = next, leaderEpoch
		h.format().Stamp(b[:h.Size()])
		b = b[h.Size():]
		next = h.Next()
	}
	return next, nil
}

// write puts bytes at the end of the active segment. When the disk is full, what
// was written is taken back and the log goes on. After any other error it is not
// known what the file holds, so the log fails.
func (l *Log) write(b []byte, now int64) error {
	if l.buffer(b, now) {
		return nil
	}
	n, err := l.active.log.WriteAt(b, l.position)
	if err == nil && n == len(b) {
		return nil
	}
	if err == nil {
		err = fmt.Errorf("%d of %d bytes written", n, len(b))
	}
	if truncateErr := l.active.log.Truncate(l.position); truncateErr != nil {
		return l.fail("taking back a write that failed", errors.Join(err, truncateErr))
	}
	if !isDiskFull(err) {
		return l.fail("write", err)
	}
	tell(l.opts.Listener.AppendUndone, AppendUndone{Dir: l.dir, Offset: l.end.Load(), Err: err})
	return fmt.Errorf("append to %s: %w: %w", l.dir, ErrDiskFull, err)
}

func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// beginEpoch notes a leader epoch before its first batch.
func (l *Log) beginEpoch(epoch int32, start int64) error {
	if err := l.minEpoch.save(l.opts.FS, l.dir); err != nil {
		return l.cannot(fmt.Sprintf("beginning leader epoch %d", epoch), err)
	}
	latest := l.epochs.latest()
	if epoch == latest {
		return nil
	}
	if epoch < latest {
		return fmt.Errorf("append to %s with leader epoch %d after %d: %w", l.dir, epoch, latest, kerr.FencedLeaderEpoch)
	}
	list := l.epochs.with(epoch, start)
	if err := writeSmallFile(l.opts.FS, l.dir, epochsName, list.encode()); err != nil {
		return l.cannot(fmt.Sprintf("beginning leader epoch %d", epoch), err)
	}
	l.epochs = list
	return nil
}

// makeRoom seals the active segment if the batches do not fit it: by size, by its aborts,
// or because offsets in its index are 32 bits relative to its base.
func (l *Log) makeRoom(size, next int64) error {
	if l.position == 0 {
		return nil
	}
	if l.position+size <= l.current.Load().SegmentBytes && next-1-l.active.base <= math.MaxInt32 && len(l.aborts) < maxAborts {
		return nil
	}
	return l.rollOver()
}

// rollOver rolls, and says what an error means for the log.
func (l *Log) rollOver() error {
	err := l.roll()
	if err == nil || l.durable.failure() != nil {
		return err
	}
	return l.cannot("beginning a new segment", err)
}

// cannot says what the error of a step before an append means for the log. With a full disk
// it is as it was, and the next append tries again.
func (l *Log) cannot(op string, err error) error {
	if isDiskFull(err) {
		return fmt.Errorf("append to %s: %s: %w: %w", l.dir, op, ErrDiskFull, err)
	}
	return l.fail(op, err)
}

// roll seals the active segment and begins the next. All of the old one is durable
// before the new one exists, unless there is a flush policy.
func (l *Log) roll() error {
	o := l.current.Load()
	later := o.flushesLater()
	fs, files, end := l.opts.FS, l.opts.FS, l.end.Load()
	if later {
		fs, files = laterFS{fs}, laterFiles{laterFS{files}}
	} else if err := l.syncActive(); err != nil {
		return err
	}
	if err := writeIndexes(files, l.dir, l.active.base, &l.tail); err != nil {
		return err
	}
	aborts, err := l.saveProducers(files)
	if err != nil {
		return err
	}
	// Before the next segment is there: only of the newest one anything may be missing.
	if err := fs.SyncDir(l.dir); err != nil {
		return fmt.Errorf("sync %s: %w", l.dir, err)
	}
	sealed, err := l.active.sealed(fs, l.dir, l.position, end)
	if err != nil {
		return err
	}
	if err := sealed.openAborts(fs, l.dir, aborts); err != nil {
		return errors.Join(err, sealed.closeIndexes())
	}
	fresh, err := createSegment(fs, l.dir, end)
	if err != nil {
		return errors.Join(err, sealed.closeIndexes())
	}
	sealed.written = l.written.Load()
	l.active, l.position, l.tail, l.aborts = fresh, 0, newTail(o.IndexIntervalBytes), nil
	l.viewMu.Lock()
	before := l.view.Load()
	old := before.segments
	segments := append(append(make([]*segment, 0, len(old)+1), old[:len(old)-1]...), sealed, fresh)
	l.view.Store(&view{readers: before.readers, segments: segments, durable: end, latest: l.tail.latest, transactions: l.viewTransactions()})
	l.viewMu.Unlock()
	if later {
		l.durable.advance(end) // some of it may have been appended before there was a policy
		l.wakeSyncer()
	} else {
		l.diskMu.Lock()
		l.settled.Store(end)
		l.syncedAt = 0
		l.diskMu.Unlock()
	}
	tell(l.opts.Listener.SegmentRolled, SegmentRolled{
		Dir: l.dir, Sealed: sealed.base, Active: end, SizeBytes: sealed.size,
	})
	return nil
}
