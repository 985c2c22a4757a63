package storage

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/muster-io/muster/internal/base/pause"
)

const journalSuffix = ".journal"

// journalFile is one file of the journal. Only the writer changes f, nonce and filled; the
// rest is under the journal's mu.
type journalFile struct {
	number int64
	f      File
	nonce  uint64
	filled int64 // what lies from end to there is zeros
	end    int64 // after the last good frame
	// next is, for each log that is not known to have it in its own file, the offset
	// after its last entry. Without any the file can go.
	next map[journalKey]int64
	// index spares each log of a crashed process a walk over the whole file. Only readFile fills it.
	index map[journalKey][]indexEntry
}

// journalIndexInterval is the least distance between two index entries of a log.
const journalIndexInterval = 256 << 10

// seek returns the position of a frame before which a log has nothing beyond offset.
func (file *journalFile) seek(key journalKey, offset int64) int64 {
	for _, e := range slices.Backward(file.index[key]) {
		if e.offset <= offset {
			return e.position
		}
	}
	return journalHeaderSize
}

func (j *Journal) fileName(number int64) string { return fileName(j.dir, number, journalSuffix) }

// readFiles takes in what earlier runs have left.
func (j *Journal) readFiles() error {
	numbers, err := listOffsets(j.opts.FS, j.dir, journalSuffix)
	if err != nil {
		return err
	}
	for i, number := range numbers {
		if err := j.readFile(number, i == len(numbers)-1); err != nil {
			return err
		}
		j.number = number + 1
	}
	// What was removed must not come back beside a file with a smaller number, which
	// would then not pass for the newest.
	if err := j.opts.FS.SyncDir(j.dir); err != nil {
		return fmt.Errorf("sync %s: %w", j.dir, err)
	}
	return nil
}

func (j *Journal) readFile(number int64, newest bool) error {
	name := j.fileName(number)
	f, err := j.opts.FS.Open(name)
	if err != nil {
		return fmt.Errorf("open %s: %w", name, err)
	}
	file := &journalFile{number: number, f: f, next: map[journalKey]int64{}, index: map[journalKey][]indexEntry{}}
	j.files = append(j.files, file)
	size, err := f.Size()
	if err != nil {
		return fmt.Errorf("open %s: %w", name, err)
	}
	if newest && size <= journalHeaderSize {
		// It has nothing. After a failed sync, even a header that can be read may not be on the disk.
		j.files = j.files[:len(j.files)-1]
		return errors.Join(j.opts.FS.Remove(name), f.Close())
	}
	header := make([]byte, journalHeaderSize)
	if size >= journalHeaderSize {
		if err := readFull(f, header, 0); err != nil {
			return fmt.Errorf("open %s: %w", name, err)
		}
	}
	if file.nonce, err = decodeJournalHeader(header, number); err != nil {
		return &JournalDamagedError{File: name, Reason: err.Error()}
	}
	end, err := walkFrames(f, file.nonce, journalHeaderSize, size, func(h entryHeader, _ []byte, at int64) error {
		if index := file.index[h.key]; len(index) == 0 || at-index[len(index)-1].position >= journalIndexInterval {
			file.index[h.key] = append(index, indexEntry{offset: file.next[h.key], position: at})
		}
		file.next[h.key] = max(file.next[h.key], h.next)
		return nil
	})
	if err != nil {
		return fmt.Errorf("read %s: %w", name, err)
	}
	// A file is begun after the last sync of the one before it, so only the newest can
	// be torn.
	if end.damaged || end.torn > 0 && !newest {
		return &JournalDamagedError{File: name, Position: end.position, Reason: end.bad}
	}
	file.end = end.position
	if !newest {
		return nil
	}
	if end.torn > 0 {
		if err := f.Truncate(end.position); err != nil {
			return fmt.Errorf("cut %s at %d: %w", name, end.position, err)
		}
	}
	// Or a crash could undo the cut, or tear the last frame, when the file is no longer the newest.
	if err := f.Sync(); err != nil {
		return fmt.Errorf("sync %s: %w", name, err)
	}
	if end.torn > 0 {
		tell(j.opts.Listener.Torn, JournalTorn{File: name, Position: end.position, BytesCut: end.torn, Reason: end.bad})
	}
	return nil
}

// current is the file that is written, begun if there is none. Only the writer calls it.
func (j *Journal) current() (*journalFile, error) {
	j.mu.Lock()
	if j.writing {
		defer j.mu.Unlock()
		return j.files[len(j.files)-1], nil
	}
	j.mu.Unlock()
	return j.begin(j.number)
}

// begin makes a new file. Its name is durable before anything in it is acknowledged.
func (j *Journal) begin(number int64) (*journalFile, error) {
	var random [8]byte
	rand.Read(random[:]) // never fails
	file := &journalFile{number: number, nonce: binary.BigEndian.Uint64(random[:]), end: journalHeaderSize,
		filled: journalHeaderSize, next: map[journalKey]int64{}}
	name := j.fileName(number)
	f, err := j.opts.FS.Create(name)
	if err != nil {
		return nil, fmt.Errorf("create %s: %w", name, err)
	}
	n, err := f.WriteAt(encodeJournalHeader(number, file.nonce), 0)
	if err == nil && n < journalHeaderSize {
		err = fmt.Errorf("%d of %d bytes written", n, journalHeaderSize)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("write %s: %w", name, err), f.Close())
	}
	if err := f.Sync(); err != nil {
		return nil, errors.Join(fmt.Errorf("sync %s: %v", name, err), f.Close()) // not wrapped: no full disk that may be tried again
	}
	if err := j.opts.FS.SyncDir(j.dir); err != nil {
		return nil, errors.Join(fmt.Errorf("create %s: %v", name, err), f.Close())
	}
	file.f = f
	j.number++
	j.mu.Lock()
	defer j.mu.Unlock()
	j.files, j.writing = append(j.files, file), true
	return file, nil
}

// note takes in that a frame is durable.
func (j *Journal) note(file *journalFile, end int64, entries []journalEntry) {
	j.mu.Lock()
	defer j.mu.Unlock()
	file.end, file.filled = end, max(file.filled, end)
	for i := range entries {
		if e := &entries[i]; !e.log.in.dead && e.bytes != nil {
			file.next[e.log.in.key] = e.next
		}
	}
}

// rotate leaves a file that is full, right after a sync of it. While the files before it
// are still being checkpointed it may grow.
func (j *Journal) rotate() {
	j.mu.Lock()
	defer j.mu.Unlock()
	if n := len(j.files); !j.writing || j.files[n-1].end < j.opts.MaxBytes || j.busy {
		return
	}
	j.writing, j.busy = false, true
	pause.Signal(j.tidy)
}

// tidyLoop checkpoints files that were left, until tidy is closed.
func (j *Journal) tidyLoop() {
	defer close(j.tidied)
	for range j.tidy {
		if err := j.checkpoint(); err != nil {
			tell(j.opts.Listener.FileKept, JournalKept{File: j.dir, Err: err})
		}
		j.mu.Lock()
		j.busy = false
		j.mu.Unlock()
	}
}

// checkpoint syncs the logs that have entries in files that are not written any more, and
// removes the files that no log depends on. Those of logs that are not open, or have
// failed, stay.
func (j *Journal) checkpoint() error {
	for _, l := range j.owing() {
		if end, err := l.checkpoint(); err == nil {
			j.settle(l.in.key, end)
		}
	}
	j.mu.Lock()
	var gone, kept []*journalFile
	for i, file := range j.files {
		if len(file.next) == 0 && (!j.writing || i < len(j.files)-1) {
			gone = append(gone, file)
		} else {
			kept = append(kept, file)
		}
	}
	j.files = kept
	j.mu.Unlock()
	var err error
	for _, file := range gone {
		// A crash may bring it back. That is no harm: the logs have all of it.
		name := j.fileName(file.number)
		if removeErr := removeIfThere(j.opts.FS, name); removeErr != nil {
			err = errors.Join(err, fmt.Errorf("remove %s: %w", name, removeErr))
		} else {
			tell(j.opts.Listener.FileRemoved, name)
		}
		err = errors.Join(err, file.f.Close())
	}
	return err
}

// owing returns the open logs on which files that are not written any more wait.
func (j *Journal) owing() []*Log {
	j.mu.Lock()
	defer j.mu.Unlock()
	var logs []*Log
	for key, l := range j.logs {
		for i, file := range j.files {
			if _, ok := file.next[key]; ok && (!j.writing || i < len(j.files)-1) {
				logs = append(logs, l)
				break
			}
		}
	}
	return logs
}

// settle takes in that a log has in its own file, synced, what is below an offset.
func (j *Journal) settle(key journalKey, end int64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for i, file := range j.files {
		if next, ok := file.next[key]; !ok || next > end {
			continue
		}
		delete(file.next, key)
		if len(file.next) == 0 && !j.closed && (!j.writing || i < len(j.files)-1) {
			pause.Signal(j.tidy)
		}
	}
}

// Orphans are the logs that have entries in files of earlier runs and were not opened.
// The files stay until they are opened or forgotten.
func (j *Journal) Orphans() []JournalID {
	j.mu.Lock()
	defer j.mu.Unlock()
	seen := map[JournalID]bool{}
	var ids []JournalID
	for _, file := range j.files {
		for key := range file.next {
			if j.logs[key] == nil && !seen[key.JournalID] {
				seen[key.JournalID] = true
				ids = append(ids, key.JournalID)
			}
		}
	}
	return ids
}

// Forget gives up what the journal has of partitions that are gone for good. Those that
// are open are left alone.
func (j *Journal) Forget(gone func(JournalID) bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, file := range j.files {
		for key := range file.next {
			if j.logs[key] == nil && gone(key.JournalID) {
				delete(file.next, key)
			}
		}
	}
	if !j.closed {
		pause.Signal(j.tidy)
	}
}

// beyond calls f for the entries of a log that reach beyond an offset, in order, until an
// error. where says what an entry's file and frame are. Only that log settles them, so
// their files stay.
func (j *Journal) beyond(key journalKey, offset int64, f func(h entryHeader, batches []byte, where string) error) error {
	type part struct {
		file *journalFile
		end  int64
	}
	j.mu.Lock()
	var parts []part
	for _, file := range j.files {
		if file.next[key] > offset {
			parts = append(parts, part{file, file.end})
		}
	}
	j.mu.Unlock()
	for _, p := range parts {
		name := j.fileName(p.file.number)
		end, err := walkFrames(p.file.f, p.file.nonce, p.file.seek(key, offset), p.end, func(h entryHeader, batches []byte, at int64) error {
			if h.key != key || h.next <= offset {
				return nil
			}
			return f(h, batches, fmt.Sprintf("%s, position %d", name, at))
		})
		if err != nil {
			return fmt.Errorf("read %s: %w", name, err)
		}
		if end.position != p.end {
			return &JournalDamagedError{File: name, Position: end.position, Reason: "it was whole before: " + end.bad}
		}
	}
	return nil
}

// knows reports whether any life of a partition has entries.
func (j *Journal) knows(id JournalID) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, file := range j.files {
		for key := range file.next {
			if key.JournalID == id {
				return true
			}
		}
	}
	return false
}

func (j *Journal) closeFiles() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	var err error
	for _, file := range j.files {
		err = errors.Join(err, file.f.Close())
	}
	j.files = nil
	return err
}
