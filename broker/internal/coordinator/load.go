package coordinator

import (
	"errors"
	"fmt"
	"time"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// loading counts what was found in the log.
type loading struct {
	Records int64 // applied
	Bad     int64 // records, or batches, that cannot be read
	Skipped int64 // in batches that are not for machines: of transactions, and control batches
	Bytes   int64

	// bad is told of each that is bad.
	bad func(offset int64, why error)
}

func (l *loading) isBad(offset int64, why error) {
	l.Bad++
	l.bad(offset, why)
}

// startLoad says at which offset the log begins.
func (c *core[M]) startLoad(offset int64) {
	c.next, c.committed = offset, offset
	c.machine.Committed(offset)
}

// loadChunk takes in batches that are committed. It returns false if there was nothing
// in them beyond what was known.
func (c *core[M]) loadChunk(b []byte) bool {
	from := c.next
	c.load.Bytes += int64(len(b))
	for len(b) > 0 {
		batch, rest, err := recordbatch.Cut(b)
		if err != nil {
			c.load.isBad(c.next, err)
			break // where the next one begins is not known; it is read on its own
		}
		c.loadBatch(&batch)
		b = rest
	}
	if c.next == from {
		return false
	}
	c.committed = c.next
	c.machine.Committed(c.next)
	return true
}

// loadBatch takes in a batch; what lies before the next offset is known already.
func (c *core[M]) loadBatch(batch *recordbatch.Batch) {
	from, next := c.next, batch.Next()
	if next <= from {
		return
	}
	c.next = next
	if batch.Attributes&(recordbatch.Control|recordbatch.Transactional) != 0 {
		c.load.Skipped += int64(batch.NumRecords)
		return
	}
	records, err := batch.Records(recordbatch.MaxDecompressed)
	if err != nil {
		c.load.isBad(batch.BaseOffset, err)
		return
	}
	var r recordbatch.Record
	i := int32(0)
	for ; len(records) > 0 && i < batch.NumRecords; i++ {
		records, err = r.Parse(records)
		if err == nil && r.OffsetDelta > batch.LastOffsetDelta {
			err = errors.New("its offset lies outside the batch")
		}
		if err != nil {
			c.load.isBad(batch.BaseOffset+int64(i), fmt.Errorf("record %d of the batch: %w", i, err))
			continue
		}
		offset := batch.BaseOffset + int64(r.OffsetDelta)
		if offset < from {
			continue
		}
		if err := c.machine.Load(offset, r.Key, r.Value); err != nil {
			c.load.isBad(offset, err)
			continue
		}
		c.load.Records++
	}
	if err == nil && (i < batch.NumRecords || len(records) > 0) {
		c.load.isBad(batch.BaseOffset+int64(i), fmt.Errorf("the batch does not have the %d records that its header states", batch.NumRecords))
	}
}

// skipTo passes over what cannot be read.
func (c *core[M]) skipTo(offset int64, why error) {
	if why != nil {
		c.load.isBad(c.next, why)
	}
	c.next, c.committed = offset, offset
	c.machine.Committed(offset)
}

// loaded ends the load.
func (c *core[M]) loaded(now time.Time) {
	if c.onLoaded != nil {
		c.timers.set(Timer{Key: loadedTimer, At: now})
	}
}
