package storage

import (
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
)

// cleanedFile is a segment that is being written.
type cleanedFile struct {
	fs       FS
	name     string
	file     File // nil as long as the segment would be what the old one is
	base     int64
	buf      []byte // not yet written
	position int64  // where buf goes
	crc      uint32
	tail     tail
}

// begin makes the file, with what was kept so far of the segment that it is made of.
func (w *cleanedFile) begin(from *segment) error {
	if w.file != nil {
		return nil
	}
	f, err := w.fs.Create(w.name)
	if err != nil {
		return fmt.Errorf("write segment %d anew: %w", w.base, err)
	}
	w.file = f
	kept := w.position
	for w.position = 0; w.position < kept; {
		w.buf = append(w.buf[:0], make([]byte, min(scanChunk, kept-w.position))...)
		if err := readFull(from.log, w.buf, w.position); err != nil {
			return fmt.Errorf("read segment %d: %w", w.base, err)
		}
		if err := w.flush(); err != nil {
			return err
		}
	}
	return nil
}

// keep adds a batch of the old segment as it is.
func (w *cleanedFile) keep(b []byte, h *Header) error {
	if w.file != nil {
		return w.add(b, h)
	}
	w.tail.add(h, w.position)
	w.position += h.Size()
	return nil
}

func (w *cleanedFile) add(b []byte, h *Header) error {
	w.tail.add(h, w.position+int64(len(w.buf)))
	w.buf = append(w.buf, b...)
	if len(w.buf) < scanChunk {
		return nil
	}
	return w.flush()
}

func (w *cleanedFile) flush() error {
	n, err := w.file.WriteAt(w.buf, w.position)
	if err == nil && n < len(w.buf) {
		err = fmt.Errorf("%d of %d bytes written", n, len(w.buf))
	}
	if err != nil {
		return fmt.Errorf("write segment %d anew: %w", w.base, err)
	}
	w.crc = crc32.Update(w.crc, castagnoli(), w.buf)
	w.position += int64(n)
	w.buf = w.buf[:0]
	return nil
}

// clean makes one segment of a group, without what the sieve takes out, and puts it
// in their place. What cannot be made smaller is left alone.
func (r *compactRun) clean(sv *sieve, group []*segment) error {
	w := &cleanedFile{fs: r.l.opts.FS, name: fileName(r.l.dir, group[0].base, logSuffix) + cleanedSuffix,
		base: group[0].base, tail: newTail(r.l.opts.IndexIntervalBytes)}
	err := r.fill(w, sv, group)
	if w.file == nil {
		return err
	}
	if err == nil {
		err = w.flush()
	}
	if err == nil {
		err = w.file.Sync()
	}
	if err = errors.Join(err, w.file.Close()); err == nil {
		if err = r.swap(w, group); err == nil || r.l.compaction.why() != nil {
			return err
		}
	}
	if removeErr := removeIfThere(w.fs, w.name); removeErr != nil {
		err = errors.Join(err, fmt.Errorf("remove %s: %w", w.name, removeErr))
	}
	return err
}

func (r *compactRun) fill(w *cleanedFile, sv *sieve, group []*segment) error {
	end := group[len(group)-1].next
	if len(group) > 1 {
		if err := w.begin(group[0]); err != nil {
			return err
		}
	}
	for _, s := range group {
		err := r.walk(s, func(b []byte, h *Header, aborted bool) error {
			out, verdict, err := sv.batch(b, h, h.Next() == end, aborted)
			switch {
			case err != nil:
				return fmt.Errorf("write the batch at offset %d anew: %w", h.BaseOffset, err)
			case verdict == stays:
				return w.keep(b, h)
			}
			if err := w.begin(s); err != nil || verdict == drops {
				return err
			}
			written, err := parseHeader(out)
			if err != nil {
				return err
			}
			return w.add(out, &written)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// swap puts a new file in the place of a group of segments, in the order that the
// type swap explains. After an error readers still have the old ones, and the next
// open finishes it or takes it back.
func (r *compactRun) swap(w *cleanedFile, group []*segment) error {
	to := group[len(group)-1].next
	r.state.swap = swap{from: w.base, to: to, size: w.position, crc: w.crc}
	if err := r.save(); err != nil {
		return err
	}
	fresh, err := r.rename(w)
	if err != nil {
		err = fmt.Errorf("put the new segment %d in the place of the old ones: %w", w.base, err)
		r.breaks(err)
		return err
	}
	// Not saved: until the next state is, an open would only look whether this is done.
	// But noted: this compaction may end before, and the next one begins with what is known.
	r.state.gaps, r.state.swap = max(r.state.gaps, to), swap{}
	state := r.state
	r.l.compaction.state.Store(&state)
	for _, s := range group {
		fresh.written = max(fresh.written, s.written)
	}
	return r.show(fresh, group)
}

// rename gives the new file its name and its indexes, and opens it.
func (r *compactRun) rename(w *cleanedFile) (*segment, error) {
	fs, dir := r.l.opts.FS, r.l.dir
	name := fileName(dir, w.base, logSuffix)
	if err := fs.Rename(name+cleanedSuffix, name); err != nil {
		return nil, err
	}
	if err := r.state.swap.clear(fs, dir); err != nil {
		return nil, err
	}
	if err := writeIndexes(fs, dir, w.base, &w.tail); err != nil {
		return nil, err
	}
	if err := fs.SyncDir(dir); err != nil {
		return nil, err
	}
	f, err := fs.Open(name)
	if err != nil {
		return nil, err
	}
	raw := &segment{base: w.base, log: share(f), gaps: true}
	s, err := raw.sealed(fs, dir, w.position, r.state.swap.to)
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return s, nil
}

// show gives readers the new segment, and closes the old ones when the last reader
// has left them.
func (r *compactRun) show(fresh *segment, group []*segment) error {
	l := r.l
	l.viewMu.Lock()
	before := l.view.Load()
	next := *before
	next.readers = &readerGate{}
	i := slices.Index(before.segments, group[0])
	next.segments = slices.Concat(before.segments[:i], []*segment{fresh}, before.segments[i+len(group):])
	l.view.Store(&next)
	l.viewMu.Unlock()
	before.readers.close()
	var err error
	for _, s := range group {
		err = errors.Join(err, s.close())
	}
	if err != nil {
		return fmt.Errorf("close old segments: %w", err)
	}
	return nil
}
