package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"path/filepath"
	"sort"
)

// An aborted transaction is listed with the segment that has its marker: in memory for the
// active segment, and in Kafka's ".txnindex" for a sealed one. A segment without aborts has no
// such file. Neither has a compacted one, since no aborted record is left in it or before it.
//
// A lost entry would turn aborted records into committed ones, and the format has no checksum.
// So the snapshot of the producers has the length and CRC of each file, and Open checks them.

const (
	// abortSize is that of an entry: version i16, then the fields of Aborted as i64.
	abortSize = 2 + 4*8
	// maxAborts seals a segment, which bounds its list to about 3 MB.
	maxAborts = 100_000
	// abortChunk is how many entries a search reads at once.
	abortChunk = 120
)

// Aborted is an aborted transaction that had records in a log.
type Aborted struct {
	ProducerID int64
	First      int64 // the offset of its first record, which may have been deleted
	Marker     int64 // the offset of its marker
	stable     int64 // the last stable offset after the marker: no later entry begins below it
}

// abortSum identifies the entries of a segment's file, or the first of them.
type abortSum struct {
	Segment    int64
	Count, CRC uint32
}

// abortIndex is the list of a sealed segment. The zero value is an empty one.
type abortIndex struct {
	abortSum
	file File
}

func decodeAborts(list []Aborted, b []byte) []Aborted {
	for ; len(b) >= abortSize; b = b[abortSize:] {
		field := func(i int) int64 { return int64(binary.BigEndian.Uint64(b[2+8*i:])) }
		list = append(list, Aborted{field(0), field(1), field(2), field(3)})
	}
	return list
}

// writeAborts writes the file of a segment, if it needs one. The caller syncs the directory.
func writeAborts(fs FS, dir string, base int64, list []Aborted) (abortSum, error) {
	if len(list) == 0 {
		return abortSum{}, nil
	}
	b := make([]byte, 0, len(list)*abortSize)
	for _, a := range list {
		b = append(b, 0, 0)
		for _, field := range [...]int64{a.ProducerID, a.First, a.Marker, a.stable} {
			b = binary.BigEndian.AppendUint64(b, uint64(field))
		}
	}
	if err := writeAll(fs, fileName(dir, base, abortsSuffix), b); err != nil {
		return abortSum{}, fmt.Errorf("write the aborted transactions of segment %d: %w", base, err)
	}
	return abortSum{base, uint32(len(list)), crc32.Checksum(b, castagnoli())}, nil
}

// readAborts returns the entries that a sum covers. The file has more if the segment has
// grown since.
func readAborts(fs FS, dir string, sum abortSum) ([]Aborted, error) {
	if sum.Count == 0 {
		return nil, nil
	}
	name := filepath.Base(fileName(dir, sum.Segment, abortsSuffix))
	b, err := readSmallFile(fs, dir, name)
	if err != nil {
		return nil, err
	}
	b = b[:min(int64(len(b)), int64(sum.Count)*abortSize)]
	if crc32.Checksum(b, castagnoli()) != sum.CRC {
		return nil, fmt.Errorf("%s: its CRC does not match", name)
	}
	return decodeAborts(make([]Aborted, 0, len(b)/abortSize), b), nil
}

// openAborts gives a sealed segment its list, before readers have the segment.
func (s *segment) openAborts(fs FS, dir string, sum abortSum) error {
	if sum.Count == 0 {
		return nil
	}
	f, err := fs.Open(fileName(dir, s.base, abortsSuffix))
	if err != nil {
		return fmt.Errorf("open the aborted transactions of segment %d: %w", s.base, err)
	}
	s.aborts, s.files = abortIndex{sum, f}, append(s.files, f)
	return nil
}

// aborted returns the aborted transactions that begin before to and have their marker at or
// after from, in the order of their markers. to must not be beyond the last stable offset.
func (v *view) aborted(from, to int64) ([]Aborted, error) {
	if v.transactions == nil {
		return nil, nil
	}
	search := abortSearch{from: from, to: to}
	for i := v.find(from); i < len(v.segments)-1 && !search.done; i++ {
		if err := search.inFile(&v.segments[i].aborts); err != nil {
			return nil, fmt.Errorf("read the aborted transactions of segment %d: %w", v.segments[i].base, err)
		}
	}
	search.inList(v.transactions.aborts)
	return search.found, nil
}

// abortSearch is one call of view.aborted.
type abortSearch struct {
	from, to int64
	found    []Aborted
	done     bool
}

func (s *abortSearch) inList(list []Aborted) {
	// An entry with an earlier marker would make the client drop the producer's next records.
	i := sort.Search(len(list), func(i int) bool { return list[i].Marker >= s.from })
	for ; i < len(list) && !s.done; i++ {
		if list[i].First < s.to {
			s.found = append(s.found, list[i])
		}
		s.done = list[i].stable >= s.to
	}
}

func (s *abortSearch) inFile(index *abortIndex) (err error) {
	count := int(index.Count)
	if count == 0 {
		return nil
	}
	buf, list := make([]byte, min(count, abortChunk)*abortSize), make([]Aborted, 0, abortChunk)
	read := func(i, n int) []Aborted {
		err = errors.Join(err, readFull(index.file, buf[:n*abortSize], int64(i)*abortSize))
		return decodeAborts(list, buf[:n*abortSize])
	}
	chunk := sort.Search(count/abortChunk, func(c int) bool { return read((c+1)*abortChunk-1, 1)[0].Marker >= s.from })
	for i := chunk * abortChunk; i < count && !s.done && err == nil; i += abortChunk {
		s.inList(read(i, min(abortChunk, count-i)))
	}
	return err
}
