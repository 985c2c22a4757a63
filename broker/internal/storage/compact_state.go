package storage

import (
	"errors"
	"fmt"
	"hash/crc32"
	"path/filepath"
	"strings"
)

// compactionState is what the file "compaction" says. It is replaced in one step.
type compactionState struct {
	clean   int64 // below it each key is there once
	gaps    int64 // segments that begin below it may lack offsets
	horizon int64 // milliseconds: when the next tombstone may go; 0 if there is none
	swap    swap  // the one under way
}

// swap is the replacement of the segments from one offset to another by one file.
// It is done in this order, each step on the disk before the next begins:
//
//  1. the new file is written under another name
//  2. the state says that the swap is under way
//  3. the new file takes the name of the first of the old ones
//  4. the other old ones are removed, and the indexes of all of them; new ones are made
//  5. the state says what comes next: another swap, or none
//
// Whoever opens the log in the midst of it looks at the first file: is it the new one,
// then the rest follows; is it the old one, then all old ones are there.
type swap struct {
	from, to int64
	size     int64 // of the new file; 0 for no swap
	crc      uint32
}

const (
	compactionName = "compaction"
	cleanedSuffix  = ".cleaned"

	compactionFormat = "version: 0\nclean: %d\ngaps: %d\nhorizon: %d\nswap: %d %d %d %08x\n"
)

func (c compactionState) encode() []byte {
	s := c.swap
	text := fmt.Sprintf(compactionFormat, c.clean, c.gaps, c.horizon, s.from, s.to, s.size, s.crc)
	return fmt.Appendf(nil, "%scrc: %08x\n", text, crc32.Checksum([]byte(text), castagnoli()))
}

func decodeCompaction(data []byte) (c compactionState, ok bool) {
	s := &c.swap
	_, err := fmt.Sscanf(string(data), compactionFormat, &c.clean, &c.gaps, &c.horizon, &s.from, &s.to, &s.size, &s.crc)
	return c, err == nil && string(c.encode()) == string(data)
}

// write replaces the file. After an error it is known to be the old one, or may be
// either.
func (c compactionState) write(fs FS, dir string) (known bool, err error) {
	name := filepath.Join(dir, compactionName)
	if err := writeAll(fs, name+tempSuffix, c.encode()); err != nil {
		return true, err
	}
	if err := fs.Rename(name+tempSuffix, name); err != nil {
		return false, err
	}
	return false, fs.SyncDir(dir)
}

// recoverCompaction reads the state, and finishes or takes back what was under way. Of
// what lies below the log start offset nothing is needed any more.
func recoverCompaction(fs FS, dir string, interval, start int64) (compactionState, error) {
	var state compactionState
	data, err := readSmallFile(fs, dir, compactionName)
	switch {
	case errors.Is(err, ErrNotExist):
	case err != nil:
		return state, fmt.Errorf("read %s: %w", filepath.Join(dir, compactionName), err)
	default:
		var ok bool
		if state, ok = decodeCompaction(data); !ok {
			// Without it a segment that was compacted looks like one that is damaged.
			return state, &CorruptionError{Dir: dir, Reason: "the file " + compactionName + " is malformed"}
		}
	}
	if state.swap.size > 0 && state.swap.to > start {
		if err := state.resolve(fs, dir, interval); err != nil {
			return state, fmt.Errorf("finish the compaction of %s: %w", dir, err)
		}
	}
	state.swap = swap{}
	return state, removeCleaned(fs, dir)
}

// resolve ends the swap that was under way.
func (c *compactionState) resolve(fs FS, dir string, interval int64) error {
	f, err := fs.Open(fileName(dir, c.swap.from, logSuffix))
	if err != nil {
		return err
	}
	done, err := c.swap.made(f)
	if err == nil && done {
		c.gaps = max(c.gaps, c.swap.to)
		err = c.swap.finish(fs, dir, f, interval)
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	c.swap = swap{}
	_, err = c.write(fs, dir)
	return err
}

// finish does what comes after the new file has got its name.
func (s swap) finish(fs FS, dir string, f File, interval int64) error {
	found, err := (&segment{base: s.from, log: share(f), gaps: true}).scan(s.size, interval)
	if err == nil {
		err = found.bad
	}
	if err == nil {
		err = s.clear(fs, dir)
	}
	if err == nil {
		err = writeIndexes(fs, dir, s.from, &found.tail)
	}
	if err == nil {
		err = fs.SyncDir(dir)
	}
	return err
}

// made tells whether a file is the new one.
func (s swap) made(f File) (bool, error) {
	size, err := f.Size()
	if err != nil || size != s.size {
		return false, err
	}
	crc, err := checksum(f, size)
	return crc == s.crc, err
}

func checksum(f File, size int64) (uint32, error) {
	crc := uint32(0)
	buf := make([]byte, min(size, scanChunk))
	for at := int64(0); at < size; at += int64(len(buf)) {
		b := buf[:min(size-at, int64(len(buf)))]
		if err := readFull(f, b, at); err != nil {
			return 0, err
		}
		crc = crc32.Update(crc, castagnoli(), b)
	}
	return crc, nil
}

// clear removes what the new file replaces, which writeIndexes makes last. The new name
// is kept first: it may be known to the system and not to the disk.
func (s swap) clear(fs FS, dir string) error {
	if err := fs.SyncDir(dir); err != nil {
		return err
	}
	names, err := fs.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		for _, suffix := range segmentSuffixes() {
			base, ok := offsetOf(name, suffix)
			if !ok || base < s.from || base >= s.to || base == s.from && suffix == logSuffix {
				continue
			}
			if err := removeIfThere(fs, filepath.Join(dir, name)); err != nil {
				return err
			}
		}
	}
	return nil
}

// removeCleaned removes new files that have not got their names.
func removeCleaned(fs FS, dir string) error {
	names, err := fs.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("list %s: %w", dir, err)
	}
	for _, name := range names {
		if !strings.HasSuffix(name, cleanedSuffix) {
			continue
		}
		if err := removeIfThere(fs, filepath.Join(dir, name)); err != nil {
			return fmt.Errorf("remove the leftover %s: %w", filepath.Join(dir, name), err)
		}
	}
	return nil
}
