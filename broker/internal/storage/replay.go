package storage

import (
	"errors"
	"fmt"
	"path/filepath"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// walk calls f for the header of every batch from an offset on, in order.
func (l *Log) walk(from int64, f func(*Header)) error {
	v := l.view.Load()
	for i := v.find(from); i < len(v.segments); i++ {
		if err := l.walkSegment(v, i, from, func(_ *cursor, h *Header) error { f(h); return nil }); err != nil {
			return err
		}
	}
	return nil
}

// walkSegment is walk for one segment. The cursor is on the batch.
func (l *Log) walkSegment(v *view, i int, from int64, f func(*cursor, *Header) error) error {
	s := v.segments[i]
	index, end := v.indexOf(i)
	position, err := s.seek(index, max(from, s.base), end)
	if err != nil {
		return err
	}
	c := newCursor(s, position, end, lookupChunk)
	for c.position < end {
		h, err := c.header()
		if err == nil && h.BaseOffset >= from {
			err = f(c, &h)
		}
		if err != nil {
			return l.damaged(s, c.position, from, err)
		}
		c.skip(&h)
	}
	return nil
}

// damaged makes a CorruptionError of an error about a bad batch.
func (l *Log) damaged(s *segment, position, offset int64, err error) error {
	if !errors.Is(err, errBadBatch) {
		return fmt.Errorf("log %s: %w", l.dir, err)
	}
	return &CorruptionError{Dir: l.dir, Segment: s.base, Position: position, Offset: offset, Reason: err.Error()}
}

// loadProducers takes the newest snapshot that can be read, and what the batches
// after it add. Without one it walks over the whole log.
func (l *Log) loadProducers(now int64) error {
	saved, err := l.newestSnapshot()
	if err != nil {
		return err
	}
	l.producers = saved.producers
	if saved.offset < l.compaction.state.Load().gaps {
		// Compaction has passed the snapshot, so its transactions have ended, and their markers
		// may be gone. Those that still have records after it open again.
		for l.producers.opened > 0 {
			l.producers.end(l.producers.open.newer, true)
		}
	}
	r := replayer{l: l, view: l.view.Load(), now: now, table: saved, lists: saved}
	if err := r.checkAborts(); err != nil {
		tell(l.opts.Listener.Repaired, Repaired{Dir: l.dir, What: "the index of aborted transactions", Reason: err.Error()})
		r.lists = l.emptySnapshot()
	}
	for i := range r.view.segments {
		if err := r.loadSegment(i); err != nil {
			return err
		}
	}
	l.producers.expire(now - l.opts.ProducerExpiry.Milliseconds())
	return nil
}

// replayer brings the table of producers and the lists of aborts to the end of a log.
type replayer struct {
	l    *Log
	view *view
	now  int64
	// Both begin at the same snapshot, unless a list is damaged. The lists then begin with the
	// log. The table does not, since its snapshot also knows of deleted batches.
	table, lists *loadedSnapshot
}

// checkAborts checks the files that the snapshot lists and the log still needs.
func (r *replayer) checkAborts() error {
	for _, s := range r.view.segments {
		if s.gaps {
			delete(r.lists.aborts, s.base)
		}
		if _, err := readAborts(r.l.opts.FS, r.l.dir, r.lists.aborts[s.base]); err != nil {
			return err
		}
	}
	return nil
}

// loadSegment applies the batches of a segment that are after the snapshot, and gives the
// segment its list of aborts.
func (r *replayer) loadSegment(i int) (err error) {
	l, s := r.l, r.view.segments[i]
	sum := r.lists.aborts[s.base]
	if s == l.active || s.next > r.lists.offset {
		if l.aborts, err = readAborts(l.opts.FS, l.dir, sum); err != nil {
			return fmt.Errorf("open log %s: %w", l.dir, err)
		}
		if err := l.walkSegment(r.view, i, r.lists.offset, r.applyBatch); err != nil || s == l.active {
			return err
		}
		if sum, err = writeAborts(l.opts.FS, l.dir, s.base, l.aborts); err != nil {
			return fmt.Errorf("open log %s: %w", l.dir, err)
		}
	}
	return s.openAborts(l.opts.FS, l.dir, sum)
}

func (r *replayer) applyBatch(c *cursor, h *Header) error {
	var m recordbatch.Marker
	if h.control() {
		if err := c.intact(h); err != nil { // one bit tells a commit from an abort
			return err
		}
		b, err := c.batch(h)
		if err != nil {
			return err
		}
		var ok bool
		if m, ok = recordbatch.ParseMarker(b[headerSize:]); !ok {
			return nil
		}
	}
	if aborted, ok := r.lists.producers.apply(h, m, r.now); ok {
		r.l.aborts = append(r.l.aborts, aborted)
	}
	if r.table != r.lists && h.BaseOffset >= r.table.offset {
		r.table.producers.apply(h, m, r.now)
	}
	return nil
}

// emptySnapshot is the state before the first batch. That may be below Start: deleted records
// count as long as they are there.
func (l *Log) emptySnapshot() *loadedSnapshot {
	return &loadedSnapshot{offset: l.view.Load().segments[0].base, producers: newProducers(l.opts.MaxProducers)}
}

// newestSnapshot returns the newest snapshot that can be read, or an empty one.
func (l *Log) newestSnapshot() (*loadedSnapshot, error) {
	offsets, err := listOffsets(l.opts.FS, l.dir, producersSuffix)
	if err != nil {
		return nil, err
	}
	for i := len(offsets) - 1; i >= 0; i-- {
		name := filepath.Base(fileName(l.dir, offsets[i], producersSuffix))
		loaded, err := l.readSnapshot(name, offsets[i])
		if err == nil {
			return loaded, nil
		}
		tell(l.opts.Listener.Repaired, Repaired{Dir: l.dir, What: "the table of producers", Reason: name + ": " + err.Error()})
		// It will not get better, and must not take the place of one that can be
		// fallen back on.
		err = removeIfThere(l.opts.FS, filepath.Join(l.dir, name))
		if err == nil {
			// It may be of records that a crash took, and must not come back when others have
			// their offsets.
			err = l.opts.FS.SyncDir(l.dir)
		}
		if err != nil {
			return nil, fmt.Errorf("remove a bad snapshot of producers: %w", err)
		}
	}
	return l.emptySnapshot(), nil
}

func (l *Log) readSnapshot(name string, offset int64) (*loadedSnapshot, error) {
	if first := l.view.Load().segments[0].base; offset < first || offset > l.End() {
		return nil, fmt.Errorf("offset %d is outside the log, %d to %d", offset, first, l.End())
	}
	data, err := readSmallFile(l.opts.FS, l.dir, name)
	if err != nil {
		return nil, err
	}
	return decodeSnapshot(data, offset, l.opts.MaxProducers)
}

// loadEpochs reads the checkpoint of leader epochs, drops what describes batches
// that are gone, and makes it again from the batches if it cannot be read.
func (l *Log) loadEpochs() error {
	data, err := readSmallFile(l.opts.FS, l.dir, epochsName)
	var list epochs
	if err == nil {
		list, err = decodeEpochs(data)
	}
	first := l.view.Load().segments[0].base // not Start: an epoch may have begun with deleted records
	if errors.Is(err, ErrNotExist) && l.End() == first {
		return nil
	}
	if err == nil {
		kept := list.before(l.End())
		l.epochs = kept
		if len(kept) == len(list) {
			return nil
		}
	} else {
		reason := err
		err = l.walk(first, func(h *Header) {
			if h.LeaderEpoch > l.epochs.latest() {
				l.epochs = l.epochs.with(h.LeaderEpoch, h.BaseOffset)
			}
		})
		if err != nil {
			return err
		}
		tell(l.opts.Listener.Repaired, Repaired{Dir: l.dir, What: epochsName, Reason: reason.Error()})
	}
	return writeSmallFile(l.opts.FS, l.dir, epochsName, l.epochs.encode())
}
