package produce

import (
	"slices"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// modelLog is a partition as Kafka keeps it.
type modelLog struct {
	id       uuid.UUID
	leader   int32 // -1 during an election
	maxBytes int
	noStamps bool // the topic has an old message format
	fewISR   bool
	denied   bool // the daemon's user has lost the right to write
	wary     bool // the leader refuses an unknown producer unless it begins at 0
	batches  []modelBatch
	safe     int // so many batches are on all replicas
	known    int // the leader has forgotten the producers of the batches before this one
}

type modelBatch struct {
	recordbatch.Header
	keys []string
}

func (l *modelLog) end() int64 {
	if len(l.batches) == 0 {
		return 0
	}
	return l.batches[len(l.batches)-1].Next()
}

func refusal(err *kerr.Error) outcome {
	return outcome{ErrorCode: err.Code, BaseOffset: -1, LogStartOffset: -1}
}

// write appends a batch by Kafka's rules. A record with the value "bad" is invalid.
func (l *modelLog) write(broker int32, id uuid.UUID, acks int16, raw []byte) outcome {
	b, rest, err := recordbatch.Cut(raw)
	if err != nil || len(rest) > 0 || recordbatch.Checksum(raw) != b.CRC {
		panic("the lane sent a corrupt batch")
	}
	keys, bad := keysOf(&b)
	switch {
	case id != l.id:
		return refusal(kerr.UnknownTopicID)
	case broker != l.leader:
		return refusal(kerr.NotLeaderForPartition)
	case l.denied:
		return refusal(kerr.TopicAuthorizationFailed)
	case acks == AcksAll && l.fewISR:
		return refusal(kerr.NotEnoughReplicas)
	case len(raw) > l.maxBytes:
		return refusal(kerr.MessageTooLarge)
	case bad:
		return refusal(kerr.InvalidRecord)
	case b.ProducerID >= 0 && l.noStamps:
		return refusal(kerr.UnsupportedForMessageFormat)
	}
	if o, decided := l.checkSequence(&b.Header); decided {
		return o
	}
	b.BaseOffset = l.end()
	l.batches = append(l.batches, modelBatch{b.Header, keys})
	return outcome{BaseOffset: b.BaseOffset}
}

// checkSequence answers a repeated or misplaced batch.
func (l *modelLog) checkSequence(h *recordbatch.Header) (o outcome, decided bool) {
	var recent []modelBatch // newest first
	for _, b := range slices.Backward(l.batches[l.known:]) {
		if h.ProducerID >= 0 && b.ProducerID == h.ProducerID && len(recent) < 5 {
			recent = append(recent, b)
		}
	}
	if len(recent) == 0 {
		return refusal(kerr.UnknownProducerID), l.wary && h.BaseSequence > 0
	}
	last := recent[0]
	switch {
	case h.ProducerEpoch < last.ProducerEpoch:
		return refusal(kerr.InvalidProducerEpoch), true
	case h.ProducerEpoch > last.ProducerEpoch:
		return refusal(kerr.OutOfOrderSequenceNumber), h.BaseSequence != 0
	}
	for _, b := range recent {
		if b.ProducerEpoch == h.ProducerEpoch && b.BaseSequence == h.BaseSequence && b.NumRecords == h.NumRecords {
			return outcome{BaseOffset: b.BaseOffset}, true
		}
	}
	return refusal(kerr.OutOfOrderSequenceNumber), h.BaseSequence != last.BaseSequence+last.NumRecords
}

func keysOf(b *recordbatch.Batch) (keys []string, bad bool) {
	records, err := b.Records(1 << 20)
	for i := int32(0); err == nil && i < b.NumRecords; i++ {
		var r recordbatch.Record
		records, err = r.Parse(records)
		if r.OffsetDelta != i {
			panic("the lane sent a batch with a gap")
		}
		keys, bad = append(keys, string(r.Key)), bad || string(r.Value) == "bad"
	}
	if err != nil || len(records) > 0 {
		panic("the lane sent corrupt records")
	}
	return keys, bad
}
