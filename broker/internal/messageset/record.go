package messageset

import (
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// reader gives the records of a batch as messages, one after the other.
type reader struct {
	batch   *recordbatch.Batch
	records []byte // that are left, decompressed
	left    int32
	m       message // the last that next has read; key and value lie in the records
}

func readerOf(batch *recordbatch.Batch, records []byte, magic int8) reader {
	r := reader{batch: batch, records: records, left: batch.NumRecords}
	r.m.magic = magic
	if magic == Magic1 {
		r.m.attributes = int8(batch.Attributes & attrLogAppendTime)
	}
	return r
}

// next reads a record. It is false after the last one.
func (r *reader) next() (bool, error) {
	if r.left == 0 {
		return false, nil
	}
	r.left--
	var rec recordbatch.Record
	var err error
	if r.records, err = rec.Parse(r.records); err != nil {
		return false, corrupt("a record of the batch at offset %d: %v", r.batch.BaseOffset, err)
	}
	r.m.key, r.m.value = rec.Key, rec.Value
	r.m.offset = r.batch.BaseOffset + int64(rec.OffsetDelta)
	r.m.timestamp = r.batch.FirstTimestamp + rec.TimestampDelta
	if r.batch.Attributes&attrLogAppendTime != 0 {
		r.m.timestamp = r.batch.MaxTimestamp
	}
	return true, nil
}
