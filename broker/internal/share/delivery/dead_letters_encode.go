package delivery

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// encodeLetters returns the batch for the first n letters. It is nil if none of their offsets has a record.
func (w *window) encodeLetters(ctx context.Context, letters []private.DeadLetter, withRecord bool) (batch []byte, n int, _ error) {
	select {
	case w.service.copiers <- struct{}{}:
		defer func() { <-w.service.copiers }()
	case <-ctx.Done():
		return nil, 0, ctx.Err()
	}
	topic, exists := w.service.topic(w.key.Topic)
	if !exists {
		return nil, 0, kerr.UnknownTopicOrPartition
	}
	now, in, body := time.Now().UnixMilli(), recordReader{log: w.log}, []byte(nil)
	h := recordbatch.Header{FirstTimestamp: now, MaxTimestamp: now, LeaderEpoch: -1, ProducerID: -1, ProducerEpoch: -1, BaseSequence: -1}
	for ; n < len(letters) && len(body) < maxCopyBytes; n++ {
		original, exists, err := in.read(letters[n].Offset)
		if err != nil {
			return nil, 0, fmt.Errorf("read offset %d of %s: %w", letters[n].Offset, topic.Name, err)
		}
		if !exists {
			continue
		}
		r := recordbatch.Record{OffsetDelta: h.NumRecords, Headers: letterHeaders(topic.Name, w.key, letters[n])}
		if withRecord {
			r.Key, r.Value = original.Key, original.Value
		}
		body, h.LastOffsetDelta, h.NumRecords = r.Append(body), h.NumRecords, h.NumRecords+1
	}
	if body == nil {
		return nil, n, nil
	}
	return h.Encode(body), n, nil
}

// letterHeaders returns Kafka's headers of a dead letter, encoded.
func letterHeaders(topic string, key share.Key, d private.DeadLetter) []byte {
	message := "Offset delivery count exceeded the threshold."
	if d.Rejected {
		message = "Offset rejected by client."
	}
	headers := [][2]string{{"topic", topic}, {"partition", fmt.Sprint(key.Number)}, {"offset", fmt.Sprint(d.Offset)},
		{"group", key.Group}, {"delivery.count", fmt.Sprint(d.Deliveries)}, {"message", message}}
	b := kbin.AppendVarint(nil, int32(len(headers)))
	for _, h := range headers {
		b = kbin.AppendVarintString(kbin.AppendVarintString(b, "__dlq.errors."+h[0]), h[1])
	}
	return b
}

// A recordReader reads single records at ascending offsets, and decompresses each batch once.
type recordReader struct {
	log     partition.Partition
	batch   recordbatch.Batch
	next    int64  // the offset after the batch
	records []byte // the rest of it
}

// read returns the record at an offset. For one that is deleted or damaged it returns an empty record,
// because that may be why the group has given it up. A marker does not exist.
func (in *recordReader) read(offset int64) (none recordbatch.Record, exists bool, _ error) {
	if offset >= in.next {
		b, err := in.log.Read(offset, 1)
		if errors.Is(err, kerr.OffsetOutOfRange) || errors.Is(err, kerr.CorruptMessage) {
			return none, true, nil
		}
		if err != nil {
			return none, false, err
		}
		if in.batch, _, err = recordbatch.Cut(b); err != nil {
			return none, true, nil
		}
		in.next = in.batch.Next()
		in.records, _ = in.batch.Records(recordbatch.MaxDecompressed) // nil after an error
	}
	if offset >= in.batch.BaseOffset && in.batch.Attributes&recordbatch.Control != 0 {
		return none, false, nil
	}
	for len(in.records) > 0 {
		var r recordbatch.Record
		rest, err := r.Parse(in.records)
		at := in.batch.BaseOffset + int64(r.OffsetDelta)
		if err != nil || at > offset {
			break
		}
		in.records = rest
		if at == offset {
			return r, true, nil
		}
	}
	return none, true, nil
}
