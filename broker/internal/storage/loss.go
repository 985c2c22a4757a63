package storage

import (
	"errors"
	"fmt"
	"math"
	"path/filepath"

	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// A log that loses records gives their offsets to new ones. Clients can notice that only
// by the leader epoch, so Open begins a new epoch whenever records may be lost. It saves
// the epoch before it repairs the log, because a repair destroys the evidence.

const (
	minEpochName   = "min-leader-epoch"
	minEpochFormat = "version: 0\nepoch: %d\n"
	gapEndName     = "gap-end"
	gapEndFormat   = "version: 0\noffset: %d\n"
)

// minEpoch is the epoch that began after the last loss.
type minEpoch struct {
	epoch int32
	// unsaved is set while the disk is full. The log opens anyway, so that retention can
	// make room, and saves the epoch before an append or a clean close.
	unsaved bool
}

func (m *minEpoch) load(fs FS, dir string) error {
	data, err := readSmallFile(fs, dir, minEpochName)
	if errors.Is(err, ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read %s: %w", filepath.Join(dir, minEpochName), err)
	}
	if _, err := fmt.Sscanf(string(data), minEpochFormat, &m.epoch); err != nil {
		m.unsaved = true // findLoss replaces it
	}
	return nil
}

func (m *minEpoch) save(fs FS, dir string) error {
	if !m.unsaved {
		return nil
	}
	err := writeSmallFile(fs, dir, minEpochName, fmt.Appendf(nil, minEpochFormat, m.epoch))
	m.unsaved = err != nil
	return err
}

// LeaderEpoch returns the epoch to pass to Append: that of the Options, or a later one if
// the log may have lost records since that began.
func (l *Log) LeaderEpoch() int32 { return max(l.opts.LeaderEpoch, l.minEpoch.epoch) }

// writeGap makes the files of a log that has no records and ends at Options.FirstOffset, and returns its
// segments. The log exists from the moment at which its first segment gets its name.
//
// The gap ends with an empty batch, which moves a client to the log's end before the first record comes. That
// batch has epoch 0, so that every epoch of the lost log ends at the first record, and no client goes back.
func (o *opener) writeGap() (bases []int64, _ error) {
	end := o.opts.FirstOffset
	snapshots, err := listOffsets(o.fs, o.dir, producersSuffix)
	if err != nil {
		return nil, err
	}
	for _, offset := range snapshots { // they are of the lost log, and the gap would make them pass for this one's
		if err := removeIfThere(o.fs, fileName(o.dir, offset, producersSuffix)); err != nil {
			return nil, err
		}
	}
	o.compacted = compactionState{clean: end, gaps: end}
	if _, err := o.compacted.write(o.fs, o.dir); err != nil {
		return nil, err
	}
	if err := writeSmallFile(o.fs, o.dir, epochsName, epochs{{epoch: 0, start: 0}}.encode()); err != nil {
		return nil, err
	}
	empty := recordbatch.Header{BaseOffset: end - 1, FirstTimestamp: -1, MaxTimestamp: -1, ProducerID: -1, ProducerEpoch: -1, BaseSequence: -1}
	if err := writeSmallFile(o.fs, o.dir, filepath.Base(fileName(o.dir, 0, logSuffix)), empty.Encode(nil)); err != nil {
		return nil, err
	}
	if err := writeIndexes(o.fs, o.dir, 0, new(newTail(o.opts.IndexIntervalBytes))); err != nil {
		return nil, err
	}
	active, err := createSegment(o.fs, o.dir, end)
	if err != nil {
		return nil, err
	}
	return []int64{0, end}, active.close()
}

// GapEnd returns the offset of the first record of a log that has replaced a lost one, or 0.
func (l *Log) GapEnd() int64 { return l.gapEnd }

// findGapEnd returns where the gap of writeGap ends. It keeps that offset in a file, because retention removes the gap,
// and a group's offset may stay in it for longer.
func (o *opener) findGapEnd() (int64, error) {
	if o.compacted.gaps < private.MinGap {
		return 0, nil
	}
	var saved int64
	data, err := readSmallFile(o.fs, o.dir, gapEndName)
	if err != nil && !errors.Is(err, ErrNotExist) {
		return 0, fmt.Errorf("read %s: %w", filepath.Join(o.dir, gapEndName), err)
	}
	if _, err := fmt.Sscanf(string(data), gapEndFormat, &saved); err != nil || saved > o.end {
		saved = 0 // the file is malformed, or of another log
	}
	first := o.segments[0]
	if first.base > 0 {
		return saved, nil
	}
	h, err := newCursor(first, 0, first.size, headerSize).header()
	end := h.BaseOffset // a compaction may have joined the gap to the next segment
	if h.NumRecords == 0 {
		end = h.Next()
	}
	if err != nil || end < private.MinGap || end <= saved { // a read reports the damage
		return saved, nil
	}
	if err := writeSmallFile(o.fs, o.dir, gapEndName, fmt.Appendf(nil, gapEndFormat, end)); err != nil && !isDiskFull(err) {
		return 0, err
	}
	return end, nil
}

// refuseReplacement returns ErrReplaced for MustExist if this log has replaced the one that the Options' epoch
// belongs to. A registry that was restored from before that loss still has the lost log's offsets.
func (o *opener) refuseReplacement() error {
	if !o.opts.MustExist {
		return nil
	}
	var afterLoss minEpoch
	if err := afterLoss.load(o.fs, o.dir); err != nil {
		return err
	}
	malformed := afterLoss.unsaved
	if !malformed && afterLoss.epoch <= o.opts.LeaderEpoch {
		return nil
	}
	first, known, err := o.firstEpoch()
	keepsOlder := known && first <= o.opts.LeaderEpoch
	noEvidence := malformed && !known
	if err != nil || keepsOlder || noEvidence {
		return err
	}
	bases, err := listOffsets(o.fs, o.dir, logSuffix)
	if err != nil || len(bases) == 0 { // a crash has interrupted the replacement
		return err
	}
	return ErrReplaced
}

// firstEpoch returns the oldest epoch in which the log was written. If the file of epochs does not tell it,
// the first batch does.
func (o *opener) firstEpoch() (epoch int32, known bool, _ error) {
	written, err := o.writtenEpochs()
	if err != nil {
		return 0, false, err
	}
	if len(written) > 0 {
		return written[0].epoch, true, nil
	}
	bases, err := listOffsets(o.fs, o.dir, logSuffix)
	if err != nil || len(bases) == 0 {
		return 0, false, err
	}
	f, err := o.fs.Open(fileName(o.dir, bases[0], logSuffix))
	if err != nil {
		return 0, false, err
	}
	size, err := f.Size()
	if err != nil || size < recordbatch.HeaderSize {
		return 0, false, errors.Join(err, f.Close())
	}
	data := make([]byte, recordbatch.HeaderSize)
	if err := errors.Join(readFull(f, data, 0), f.Close()); err != nil {
		return 0, false, err
	}
	var h recordbatch.Header
	h.Load(data)
	return h.LeaderEpoch, recordbatch.MagicOf(data) == recordbatch.Magic, nil
}

// writtenEpochs returns no epochs for a malformed file, which loadEpochs repairs.
func (o *opener) writtenEpochs() (epochs, error) {
	data, err := readSmallFile(o.fs, o.dir, epochsName)
	if err != nil && !errors.Is(err, ErrNotExist) {
		return nil, fmt.Errorf("read %s: %w", filepath.Join(o.dir, epochsName), err)
	}
	written, _ := decodeEpochs(data)
	return written, nil
}

// findLoss looks for the signs of a loss that show without reading the segments.
func (o *opener) findLoss(mark cleanMark, clean bool) error {
	if err := o.minEpoch.load(o.fs, o.dir); err != nil {
		return err
	}
	if o.minEpoch.unsaved {
		return o.noteLoss("the file " + minEpochName + " is malformed")
	}
	if clean {
		size, err := o.fs.Size(fileName(o.dir, mark.segment, logSuffix))
		if errors.Is(err, ErrNotExist) || err == nil && size < mark.size {
			return o.noteLoss("the log is shorter than at its last close")
		}
		return err
	}
	_, flushedLater, err := readRecoveryPoint(o.fs, o.dir)
	if flushedLater {
		return o.noteLoss("the log has flush settings and was not closed")
	}
	return err
}

// noteLoss begins a new epoch, at most once for each Open.
func (o *opener) noteLoss(why string) error {
	if o.loss != "" {
		return nil
	}
	o.loss = why
	written, err := o.writtenEpochs()
	if err != nil {
		return err
	}
	used := max(o.opts.LeaderEpoch, o.minEpoch.epoch, written.latest())
	o.minEpoch = minEpoch{epoch: min(used, math.MaxInt32-1) + 1, unsaved: true}
	if err := o.minEpoch.save(o.fs, o.dir); !isDiskFull(err) {
		return err
	}
	return nil
}
