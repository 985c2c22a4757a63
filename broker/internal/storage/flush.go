package storage

import (
	"errors"
	"fmt"
	"path/filepath"
	"time"
)

// A log with a flush policy (flush.messages, flush.ms) lets readers see records, and
// acknowledges them, once they are written to the system; it is synced later. What was
// not synced a crash of the machine may take away, from some batch on; a crash of the
// process does not. Durable is then the offset below which records are acknowledged.
//
// A segment is sealed without a sync, too, so that appends do not wait for it. Therefore
// more than the newest segment can be torn, and the file "recovery-point" says from
// which one on: all before it is on disk, names included. It is there as long as the
// log has the policy, and only then may the log be cut at more than its end.

const (
	recoveryPointName   = "recovery-point"
	recoveryPointFormat = "version: 0\nsegment: %d\n"
)

// flushesLater tells whether the options have a flush policy.
func (o *Options) flushesLater() bool { return o.FlushMessages > 1 && o.Journal == nil }

// showUnsynced lets readers see what was appended, and has it synced if that is due. It is
// called with mu held, and the log open.
func (l *Log) showUnsynced(o *Options) {
	v := l.snapshot()
	l.show(&v)
	switch {
	case v.durable-l.synced.Load() >= o.FlushMessages:
		l.wakeSyncer()
	case o.FlushAfter > 0:
		l.flushAfter(o.FlushAfter)
	}
}

// flushAfter starts the timer unless it is running. It is called with mu held.
func (l *Log) flushAfter(d time.Duration) {
	if l.flushDue {
		return
	}
	l.flushDue = true
	if l.flushTimer == nil {
		l.flushTimer = time.AfterFunc(d, l.flushNow)
	} else {
		l.flushTimer.Reset(d)
	}
}

// flushNow is called by the timer.
func (l *Log) flushNow() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.flushDue = false
	switch {
	case l.closed:
	case l.opts.Journal != nil:
		l.writeBuffered()
	default:
		l.wakeSyncer()
	}
}

// syncFiles makes all that a view has durable in the log's own files: the active segment,
// and those that were sealed since without a sync. It is called with diskMu held.
func (l *Log) syncFiles(v *view) error {
	active := v.segments[len(v.segments)-1]
	settled := l.settled.Load()
	if active.base == settled {
		return active.log.Sync()
	}
	for _, s := range v.segments[:len(v.segments)-1] {
		if s.base < settled {
			continue
		}
		err := s.log.Sync()
		for _, f := range s.files {
			err = errors.Join(err, f.Sync())
		}
		if err != nil {
			return err
		}
	}
	if err := active.log.Sync(); err != nil {
		return err
	}
	if err := l.syncSnapshots(settled); err != nil {
		return err
	}
	if err := l.opts.FS.SyncDir(l.dir); err != nil {
		return err
	}
	// Without room the old one stays: it makes a recovery longer, not wrong.
	if err := writeRecoveryPoint(l.opts.FS, l.dir, active.base); err != nil && !isDiskFull(err) {
		return err
	}
	l.settled.Store(active.base)
	return nil
}

// syncSnapshots syncs the tables of producers that were written since.
func (l *Log) syncSnapshots(since int64) error {
	offsets, err := listOffsets(l.opts.FS, l.dir, producersSuffix)
	if err != nil {
		return err
	}
	for _, offset := range offsets {
		if offset <= since {
			continue
		}
		f, err := l.opts.FS.Open(fileName(l.dir, offset, producersSuffix))
		if errors.Is(err, ErrNotExist) {
			continue // a newer one has taken its place
		}
		if err == nil {
			err = errors.Join(f.Sync(), f.Close())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func writeRecoveryPoint(fs FS, dir string, base int64) error {
	return writeSmallFile(fs, dir, recoveryPointName, fmt.Appendf(nil, recoveryPointFormat, base))
}

// readRecoveryPoint returns from which segment on a crash may have torn them; ok is false
// if it is only the last.
func readRecoveryPoint(fs FS, dir string) (base int64, ok bool, err error) {
	data, err := readSmallFile(fs, dir, recoveryPointName)
	if errors.Is(err, ErrNotExist) {
		return 0, false, nil
	}
	if err != nil {
		return 0, false, fmt.Errorf("read %s: %w", filepath.Join(dir, recoveryPointName), err)
	}
	if _, err := fmt.Sscanf(string(data), recoveryPointFormat, &base); err != nil || fmt.Sprintf(recoveryPointFormat, base) != string(data) {
		return 0, false, &CorruptionError{Dir: dir, Reason: "the file " + recoveryPointName + " is malformed"}
	}
	return base, true, nil
}

// removeRecoveryPoint comes when all is synced, and before anything else is appended.
func removeRecoveryPoint(fs FS, dir string) error {
	err := removeIfThere(fs, filepath.Join(dir, recoveryPointName))
	if err == nil {
		err = fs.SyncDir(dir)
	}
	if err != nil {
		return fmt.Errorf("remove %s: %w", filepath.Join(dir, recoveryPointName), err)
	}
	return nil
}

// settle looks at the segments from the recovery point on, and removes what comes after
// the first that is torn: it was not synced, and would leave a hole. The torn one is the
// last then, and is cut like any other. The others are on disk after that.
func (o *opener) settle(bases []int64, from int64) ([]int64, error) {
	for i, base := range bases {
		if base < from || i == len(bases)-1 {
			continue
		}
		whole, err := o.settleSegment(base, bases[i+1])
		if err != nil {
			return nil, fmt.Errorf("recover segment %d of %s: %w", base, o.dir, err)
		}
		if whole {
			continue
		}
		for last := len(bases) - 1; last > i; last-- { // the newest first: a crash leaves no hole
			name := fileName(o.dir, bases[last], logSuffix)
			size, err := o.fs.Size(name)
			if err == nil {
				err = o.fs.Remove(name)
			}
			if err == nil {
				err = o.fs.SyncDir(o.dir)
			}
			if err != nil {
				return nil, fmt.Errorf("remove what follows a torn segment: %w", err)
			}
			o.lost += size
		}
		return bases[:i+1], o.removeLeftovers(bases[:i+1])
	}
	return bases, nil
}

// settleSegment tells whether a segment is whole, and if so makes sure that it is on disk.
func (o *opener) settleSegment(base, next int64) (bool, error) {
	f, err := o.fs.Open(fileName(o.dir, base, logSuffix))
	if err != nil {
		return false, err
	}
	found, err := (&segment{base: base, log: share(f), gaps: base < o.compacted.gaps}).scanAll(o.opts.IndexIntervalBytes)
	whole := err == nil && found.bad == nil && found.next == next
	if whole {
		if err = f.Sync(); err == nil {
			err = writeIndexes(o.fs, o.dir, base, &found.tail)
		}
	}
	return whole, errors.Join(err, f.Close())
}

func (s *segment) scanAll(interval int64) (scanned, error) {
	size, err := s.log.Size()
	if err != nil {
		return scanned{}, err
	}
	return s.scan(size, interval)
}

// laterFS leaves it to the next flush to sync names.
type laterFS struct{ FS }

func (laterFS) SyncDir(string) error { return nil }

// laterFiles leaves it to the next flush to sync the files that are made, too.
type laterFiles struct{ laterFS }

func (l laterFiles) Create(name string) (File, error) {
	f, err := l.FS.Create(name)
	if err != nil {
		return nil, err
	}
	return laterFile{f}, nil
}

type laterFile struct{ File }

func (laterFile) Sync() error { return nil }
