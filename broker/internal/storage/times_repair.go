package storage

import (
	"errors"
	"fmt"
	"path/filepath"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// The first release stored compressed batches unread, and some clients leave the largest
// timestamp in the header at -1. Those batches stay as they are. Whatever indexes or
// searches by time reads their records instead.

// timesCheckedName is an empty file which says that the time indexes cover such batches.
// If a crash takes it, the check is repeated.
const timesCheckedName = "times-checked"

// understated reports whether MaxTimestamp is evidently too small.
func (h *Header) understated() bool {
	return h.MaxTimestamp < h.FirstTimestamp && h.codec() != CodecNone &&
		h.Attributes&(recordbatch.LogAppendTime|recordbatch.DeleteHorizon) == 0
}

// timedHeader is header with the true MaxTimestamp. For an unreadable batch, the first
// timestamp stands in.
func (c *cursor) timedHeader() (Header, error) {
	h, err := c.header()
	if err != nil || !h.understated() {
		return h, err
	}
	h.MaxTimestamp = h.FirstTimestamp
	if err := c.intact(&h); errors.Is(err, errBadBatch) {
		return h, nil // the damage is reported to whoever reads the batch
	} else if err != nil {
		return h, err
	}
	b, err := c.batch(&h)
	if err != nil {
		return h, err
	}
	if c.decoders == nil {
		c.decoders = new(Decoders)
	}
	if sum, err := c.decoders.scanner.Scan(h.format(), b[headerSize:], recordbatch.MaxScanned, nil); err == nil {
		h.MaxTimestamp = sum.Latest
	}
	return h, nil
}

// checkTimes rebuilds the indexes of the segments with understated batches, once per log.
func (o *opener) checkTimes(bases []int64) error {
	name := filepath.Join(o.dir, timesCheckedName)
	if _, err := o.fs.Size(name); !errors.Is(err, ErrNotExist) {
		return err
	}
	for _, base := range bases {
		if err := o.checkTimesOf(base); err != nil {
			return fmt.Errorf("check the timestamps of segment %d of %s: %w", base, o.dir, err)
		}
	}
	f, err := o.fs.Create(name)
	if err == nil {
		err = f.Close()
	}
	if err != nil && !isDiskFull(err) {
		return fmt.Errorf("create %s: %w", name, err)
	}
	return nil
}

func (o *opener) checkTimesOf(base int64) (err error) {
	f, err := o.fs.Open(fileName(o.dir, base, logSuffix))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	size, err := f.Size()
	if err != nil {
		return err
	}
	s := &segment{base: base, log: share(f), gaps: base < o.compacted.gaps}
	var h Header
	for c := newCursor(s, 0, size, lookupChunk); err == nil && c.position < size && !h.understated(); c.skip(&h) {
		h, err = c.header()
	}
	if err == nil && h.understated() {
		t := newTail(o.opts.IndexIntervalBytes)
		if _, err = s.walkTail(&t, size); err == nil {
			err = writeIndexes(o.fs, o.dir, base, &t)
		}
	}
	if errors.Is(err, errBadBatch) {
		return nil // damage is left to recovery and to readers
	}
	return err
}
