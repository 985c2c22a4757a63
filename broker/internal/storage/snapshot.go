package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"path/filepath"
)

// A snapshot of the producers holds what the batches below the offset in its
// name have made of the table:
//
//	magic u32, version u8, CRC u32 (Castagnoli, of all that follows), offset i64, count u32,
//	then each producer, the one silent for the longest time first:
//	id i64, epoch i16, seen i64, number of batches u8,
//	then each batch: first sequence i32, last sequence i32, base offset i64, timestamp i64
//
// It saves walking over the whole log at open, and is never the only truth: one
// that is missing or damaged is replaced by an older one and a longer walk.
const (
	snapshotMagic            = 0x4d535052 // "MSPR"
	snapshotVersion          = 0
	snapshotWithTransactions = 1 // see snapshot_txn.go
	snapshotHeader           = 4 + 1 + 4
	snapshotFixed            = snapshotHeader + 8 + 4
	snapshotProducer         = 8 + 2 + 8 + 1
	snapshotBatch            = 4 + 4 + 8 + 8
	keptSnapshots            = 2 // the newest, and one to fall back on
	snapshotCRCAt            = 5
)

var errSnapshotCut = errors.New("it is cut off")

// loadedSnapshot is the state of a log at an offset.
type loadedSnapshot struct {
	offset    int64
	producers *producers
	aborts    map[int64]abortSum // by segment
}

func (p *producers) encode(offset int64, sums []abortSum) []byte {
	b := make([]byte, 0, snapshotFixed+len(p.byID)*(snapshotProducer+snapshotBatch))
	b = binary.BigEndian.AppendUint32(b, snapshotMagic)
	b = append(b, snapshotVersion)
	b = binary.BigEndian.AppendUint32(b, 0)
	b = binary.BigEndian.AppendUint64(b, uint64(offset))
	b = binary.BigEndian.AppendUint32(b, uint32(len(p.byID)))
	for known := range p.all {
		b = binary.BigEndian.AppendUint64(b, uint64(known.id))
		b = binary.BigEndian.AppendUint16(b, uint16(known.epoch))
		b = binary.BigEndian.AppendUint64(b, uint64(known.seen))
		b = append(b, byte(known.n))
		for _, batch := range known.batches[:known.n] {
			b = binary.BigEndian.AppendUint32(b, uint32(batch.firstSequence))
			b = binary.BigEndian.AppendUint32(b, uint32(batch.lastSequence))
			b = binary.BigEndian.AppendUint64(b, uint64(batch.base))
			b = binary.BigEndian.AppendUint64(b, uint64(batch.timestamp))
		}
	}
	if p.used {
		b[4] = snapshotWithTransactions
		b = p.appendTransactions(b, sums)
	}
	binary.BigEndian.PutUint32(b[snapshotCRCAt:], crc32.Checksum(b[snapshotHeader:], castagnoli()))
	return b
}

func decodeSnapshot(b []byte, offset int64, limit int) (*loadedSnapshot, error) {
	switch {
	case len(b) < snapshotFixed || binary.BigEndian.Uint32(b) != snapshotMagic:
		return nil, errors.New("it is not a producer snapshot")
	case b[4] > snapshotWithTransactions:
		return nil, fmt.Errorf("version %d is not known", b[4])
	case crc32.Checksum(b[snapshotHeader:], castagnoli()) != binary.BigEndian.Uint32(b[snapshotCRCAt:]):
		return nil, errors.New("its CRC does not match")
	case int64(binary.BigEndian.Uint64(b[snapshotHeader:])) != offset:
		return nil, errors.New("its offset is not the one in its name")
	}
	version, count := b[4], binary.BigEndian.Uint32(b[snapshotHeader+8:])
	b = b[snapshotFixed:]
	p := newProducers(math.MaxInt) // none is forgotten before the open transactions are known
	p.recordsEnd = offset
	for range count {
		known, rest, ok := decodeProducer(b)
		if !ok {
			return nil, errSnapshotCut
		}
		b = rest
		p.add(known)
	}
	s := &loadedSnapshot{offset: offset, producers: p}
	if version == snapshotWithTransactions {
		var err error
		if b, err = s.decodeTransactions(b); err != nil {
			return nil, err
		}
	}
	if len(b) != 0 || len(p.byID) != int(count) {
		return nil, errors.New("it does not hold what its count says")
	}
	p.max = limit
	p.shrink(limit)
	return s, nil
}

func decodeProducer(b []byte) (*producer, []byte, bool) {
	if len(b) < snapshotProducer {
		return nil, nil, false
	}
	known := &producer{
		id:     int64(binary.BigEndian.Uint64(b)),
		epoch:  int16(binary.BigEndian.Uint16(b[8:])),
		seen:   int64(binary.BigEndian.Uint64(b[10:])),
		n:      int(b[18]),
		number: NoNumber,
		marker: -1,
	}
	b = b[snapshotProducer:]
	if known.n > keptBatches || len(b) < known.n*snapshotBatch {
		return nil, nil, false
	}
	for i := range known.n {
		known.batches[i] = producedBatch{
			firstSequence: int32(binary.BigEndian.Uint32(b)),
			lastSequence:  int32(binary.BigEndian.Uint32(b[4:])),
			base:          int64(binary.BigEndian.Uint64(b[8:])),
			timestamp:     int64(binary.BigEndian.Uint64(b[16:])),
		}
		b = b[snapshotBatch:]
	}
	return known, b, true
}

// saveProducers writes the aborts of the active segment, whose sum it returns, and a snapshot
// at the end of the log. It is called with mu held.
func (l *Log) saveProducers(fs FS) (abortSum, error) {
	active, err := writeAborts(fs, l.dir, l.active.base, l.aborts)
	if err != nil {
		return active, err
	}
	var sums []abortSum
	for _, s := range l.view.Load().segments {
		if s.aborts.Count > 0 {
			sums = append(sums, s.aborts.abortSum)
		}
	}
	if active.Count > 0 {
		sums = append(sums, active)
	}
	return active, writeSnapshot(fs, l.dir, l.producers.encode(l.End(), sums), l.End())
}

// writeSnapshot stores the table at an offset, and removes snapshots that are no
// longer needed to fall back on. The caller syncs the directory: as long as the new one may
// be gone after a crash, there is the one before it.
func writeSnapshot(fs FS, dir string, table []byte, offset int64) error {
	name := filepath.Base(fileName(dir, offset, producersSuffix))
	if err := replaceFile(fs, dir, name, table); err != nil {
		return err
	}
	offsets, err := listOffsets(fs, dir, producersSuffix)
	if err != nil {
		return err
	}
	for len(offsets) > keptSnapshots {
		if err := removeIfThere(fs, fileName(dir, offsets[0], producersSuffix)); err != nil {
			return fmt.Errorf("remove an old snapshot of producers: %w", err)
		}
		offsets = offsets[1:]
	}
	return nil
}

// listOffsets returns the offsets of the files with a suffix, in order.
func listOffsets(fs FS, dir, suffix string) ([]int64, error) {
	names, err := fs.ReadDir(dir) // sorted, and the numbers are padded
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", dir, err)
	}
	var offsets []int64
	for _, name := range names {
		if offset, ok := offsetOf(name, suffix); ok {
			offsets = append(offsets, offset)
		}
	}
	return offsets, nil
}
