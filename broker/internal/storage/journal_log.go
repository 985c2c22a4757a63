package storage

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"
)

// inJournal is what a journal keeps with a log, under the journal's mu unless said
// otherwise.
type inJournal struct {
	key    journalKey // does not change
	next   view       // once what waits is durable
	queued bool       // something waits
	flying bool       // something is being written
	direct bool       // what waits is not all in the queue
	dead   bool       // the writer's: the log has failed
}

// joinJournal makes the journal take what is appended from now on.
func (l *Log) joinJournal(incarnation uint64) error {
	j := l.opts.Journal
	if j == nil {
		return nil
	}
	l.in.key = journalKey{l.opts.JournalID, incarnation}
	j.mu.Lock()
	if err := j.usable(); err != nil {
		j.mu.Unlock()
		return err
	}
	if j.logs[l.in.key] != nil {
		j.mu.Unlock()
		return fmt.Errorf("the journal has %s open already", l.in.key.JournalID)
	}
	j.logs[l.in.key] = l
	j.mu.Unlock()
	j.settle(l.in.key, l.End())
	return nil
}

// awaitJournal returns when the journal writes nothing of a log any more to which nothing
// is appended.
func (l *Log) awaitJournal() {
	j := l.opts.Journal
	if j == nil {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	for l.in.queued || l.in.flying {
		j.idle.Wait()
	}
}

// settleJournal tells the journal that a log needs nothing of it: all is in its own files,
// or is to be given up.
func (l *Log) settleJournal() {
	if j := l.opts.Journal; j != nil {
		j.settle(l.in.key, l.End())
	}
}

func (l *Log) leaveJournal() {
	if j := l.opts.Journal; j != nil {
		j.mu.Lock()
		delete(j.logs, l.in.key)
		j.mu.Unlock()
	}
}

// syncOwn makes what was appended durable in the log's own files.
func (l *Log) syncOwn() error {
	l.mu.Lock()
	if err := l.durable.failure(); err != nil {
		l.mu.Unlock()
		return err
	}
	l.syncGathered()
	return l.durable.failure()
}

// checkpoint makes what was appended durable in the log's own files, unless they are
// being closed, and returns the offset after it.
func (l *Log) checkpoint() (int64, error) {
	v, err := l.acquire()
	if err != nil {
		return 0, err
	}
	defer v.readers.leave()
	end := l.End()
	return end, l.syncOwn()
}

const incarnationFormat = "version: 0\nincarnation: %016x\n"

// takeIncarnation reads the incarnation of a log that is opened with a journal, or gives it
// one. It comes before anything is appended.
func (o *opener) takeIncarnation(segments, clean bool) error {
	data, err := readSmallFile(o.fs, o.dir, incarnationName)
	name := filepath.Join(o.dir, incarnationName)
	missing := errors.Is(err, ErrNotExist)
	if err != nil && !missing {
		return fmt.Errorf("read %s: %w", name, err)
	}
	if o.opts.Journal == nil {
		return o.renounceJournal(missing, clean)
	}
	if !missing {
		if _, err := fmt.Sscanf(string(data), incarnationFormat, &o.incarnation); err != nil ||
			fmt.Sprintf(incarnationFormat, o.incarnation) != string(data) {
			return fmt.Errorf("open log %s: %s is malformed: it is unknown which of the journal's records belong to the log", o.dir, name)
		}
		return nil
	}
	if segments && o.opts.Journal.knows(o.opts.JournalID) {
		return fmt.Errorf("open log %s: %s is missing: it is unknown which of the journal's records belong to the log", o.dir, name)
	}
	var random [8]byte
	rand.Read(random[:]) // never fails
	o.incarnation = binary.BigEndian.Uint64(random[:])
	return writeSmallFile(o.fs, o.dir, incarnationName, fmt.Appendf(nil, incarnationFormat, o.incarnation))
}

// renounceJournal is for a log that had a journal and is opened without: what the journal
// has of it must not come back later, and must not be needed now.
func (o *opener) renounceJournal(missing, clean bool) error {
	if missing {
		return nil
	}
	if !clean {
		return fmt.Errorf("open log %s: it was not closed, and its newest records may be in a journal: open it with that", o.dir)
	}
	if err := o.fs.Remove(filepath.Join(o.dir, incarnationName)); err != nil {
		return fmt.Errorf("remove %s: %w", filepath.Join(o.dir, incarnationName), err)
	}
	if err := o.fs.SyncDir(o.dir); err != nil {
		return fmt.Errorf("remove %s: %w", filepath.Join(o.dir, incarnationName), err)
	}
	return nil
}

// replayJournal appends what the journal has beyond the log's own end, and syncs it. It
// goes where it was: the segment has room for it.
func (o *opener) replayJournal() error {
	j := o.opts.Journal
	if j == nil {
		return nil
	}
	if err := j.Failure(); err != nil {
		return fmt.Errorf("open log %s: %w", o.dir, err)
	}
	s, from := o.segments[len(o.segments)-1], o.size
	err := j.beyond(journalKey{o.opts.JournalID, o.incarnation}, o.end, func(h entryHeader, batches []byte, where string) error {
		if h.base > o.end {
			return &CorruptionError{Dir: o.dir, Segment: s.base, Position: o.size, Offset: o.end,
				Reason: fmt.Sprintf("the journal continues at offset %d: acknowledged records before that are missing from both the log and the journal (%s)", h.base, where)}
		}
		return o.replay(s, h, batches, where)
	})
	if err != nil || o.size == from {
		return err
	}
	o.recovery.FromJournal = o.size - from
	if err := s.log.Sync(); err != nil { // the journal's files may go after this
		return fmt.Errorf("sync segment %d of %s: %w", s.base, o.dir, err)
	}
	return nil
}

// replay appends what an entry has beyond the end.
func (o *opener) replay(s *segment, entry entryHeader, batches []byte, where string) error {
	refuse := func(why string) error {
		return &CorruptionError{Dir: o.dir, Segment: s.base, Position: o.size, Offset: o.end,
			Reason: fmt.Sprintf("the journal's entry from %d to %d is not to be used: %s (%s)", entry.base, entry.next, why, where)}
	}
	for len(batches) > 0 {
		h, err := parseHeader(batches)
		if err == nil && h.Size() > int64(len(batches)) {
			err = errors.New("a batch is cut off")
		}
		if err != nil {
			return refuse(err.Error())
		}
		batch := batches[:h.Size()]
		batches = batches[h.Size():]
		if h.Next() <= o.end {
			continue
		}
		if why := s.checkStored(batch, &h, o.end); why != "" {
			return refuse(why)
		}
		if n, err := s.log.WriteAt(batch, o.size); err != nil || n < len(batch) {
			return fmt.Errorf("write segment %d of %s: %d of %d bytes: %w", s.base, o.dir, n, len(batch), err)
		}
		o.tail.add(&h, o.size)
		o.size += h.Size()
		o.end = h.Next()
	}
	if o.end != entry.next {
		return refuse(fmt.Sprintf("it ends at %d", o.end))
	}
	return nil
}
