package scenario

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"reflect"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Positions in the header of a record batch, and bits of its attributes.
const (
	lengthFrom, crcAt, crcFrom, batchHeader = 12, 17, 21, 61

	codecBits, transactionalBit, controlBit = 0x07, 0x10, 0x20
)

// batchKinds are the words that begin a batch, with the attributes that they stand for.
var batchKinds = map[string]int16{"plain": 0, "idempotent": 0, "txn": transactionalBit, "control": transactionalBit | controlBit}

// A batch is what a scenario writes as txn{x y FirstSequence=5}: values, and the fields in which it differs from the
// client's next batch.
type batch struct {
	ProducerID    int64
	ProducerEpoch int16
	FirstSequence int32

	kind    string
	values  []string
	written map[string]bool
}

// batch reads what follows "txn{".
func (r *reader) batch(kind string) (batch, error) {
	b := batch{kind: kind}
	for {
		before := r.text
		if r.take('}') {
			return b, nil
		}
		value, _, err := r.word()
		if err != nil {
			return b, err
		}
		if r.take('=') {
			r.text = before
			b.written, err = r.fields(reflect.ValueOf(&b).Elem(), '}')
			return b, err
		}
		b.values = append(b.values, value)
	}
}

func (b *batch) encode(now time.Time) []byte {
	out := kmsg.RecordBatch{
		PartitionLeaderEpoch: -1, Magic: 2, Attributes: batchKinds[b.kind], FirstTimestamp: now.UnixMilli(), MaxTimestamp: now.UnixMilli(),
		ProducerID: b.ProducerID, ProducerEpoch: b.ProducerEpoch, FirstSequence: b.FirstSequence,
		NumRecords: int32(len(b.values)), LastOffsetDelta: int32(len(b.values) - 1),
	}
	for i, value := range b.values {
		record := kmsg.Record{OffsetDelta: int32(i), Value: []byte(value)}
		if key, value, keyed := strings.Cut(value, ":"); keyed {
			record.Key, record.Value = []byte(key), []byte(value)
		}
		if b.kind == "control" { // a commit marker, which no producer may send
			record.Key, record.Value = []byte{0, 0, 0, 1}, make([]byte, markerValue)
		}
		record.Length = int32(len(record.AppendTo(nil)) - kbin.VarintLen(0))
		out.Records = record.AppendTo(out.Records)
	}
	out.Length = int32(batchHeader - lengthFrom + len(out.Records))
	encoded := out.AppendTo(nil)
	binary.BigEndian.PutUint32(encoded[crcAt:], checksum(encoded))
	return encoded
}

func checksum(batch []byte) uint32 {
	return crc32.Checksum(batch[crcFrom:], crc32.MakeTable(crc32.Castagnoli))
}

// wholeBatches splits fetched bytes. Kafka may end them with a piece of a batch, which readers ignore.
func wholeBatches(b []byte) (batches []kmsg.RecordBatch) {
	for len(b) >= batchHeader {
		var next kmsg.RecordBatch
		if next.ReadFrom(b) != nil {
			break
		}
		batches, b = append(batches, next), b[lengthFrom+int(next.Length):]
	}
	return batches
}

// showBatches writes batches in the order of the log, such as [0:txn{%a/0 x y} 2:commit{%a/0}].
func (n *names) showBatches(b []byte) string {
	var shown []string
	for _, one := range wholeBatches(b) {
		shown = append(shown, fmt.Sprint(one.FirstOffset, ":", n.showBatch(&one)))
	}
	return "[" + strings.Join(shown, " ") + "]"
}

func (n *names) showBatch(b *kmsg.RecordBatch) string {
	records, ok := recordsOf(b)
	if !ok || b.Magic != 2 || uint32(b.CRC) != checksum(b.AppendTo(nil)) {
		return "unreadable"
	}
	kind, words := "plain", []string{}
	if b.ProducerID >= 0 {
		kind, words = "idempotent", append(words, fmt.Sprint(n.showProducer(b.ProducerID), "/", b.ProducerEpoch))
	}
	if b.Attributes&controlBit != 0 {
		return markerKind(b, records) + "{" + strings.Join(words, "") + "}"
	}
	if b.Attributes&transactionalBit != 0 {
		kind = "txn"
	}
	for _, record := range records {
		words = append(words, n.showRecord(record))
	}
	return kind + "{" + strings.Join(words, " ") + "}"
}

// showRecord writes key:value(header=value ...), without the parts that a record lacks.
func (n *names) showRecord(r kmsg.Record) string {
	text := "null"
	if r.Value != nil {
		text = n.show(string(r.Value))
	}
	if r.Key != nil {
		text = n.show(string(r.Key)) + ":" + text
	}
	var headers []string
	for _, h := range r.Headers {
		headers = append(headers, h.Key+"="+n.showBytes(h.Value))
	}
	if len(headers) > 0 {
		text += "(" + strings.Join(headers, " ") + ")"
	}
	return text
}

func recordsOf(b *kmsg.RecordBatch) (records []kmsg.Record, ok bool) {
	for rest := b.Records; len(rest) > 0; {
		var record kmsg.Record
		length, size := kbin.Varint(rest)
		if size <= 0 || length < 0 || size+int(length) > len(rest) || record.ReadFrom(rest) != nil {
			return nil, false
		}
		records, rest = append(records, record), rest[size+int(length):]
	}
	return records, b.Attributes&codecBits == 0 && len(records) == int(b.NumRecords)
}

// markerValue is the size of a marker's value: version 0, then the coordinator's epoch.
const markerValue = 2 + 4

// markerKind names a control batch that has the form of Kafka's markers.
func markerKind(b *kmsg.RecordBatch, records []kmsg.Record) string {
	formed := b.Attributes&transactionalBit != 0 && b.FirstSequence == -1 && b.LastOffsetDelta == 0 &&
		len(records) == 1 && len(records[0].Value) == markerValue && bytes.HasPrefix(records[0].Value, []byte{0, 0})
	switch {
	case formed && bytes.Equal(records[0].Key, []byte{0, 0, 0, 0}):
		return "abort"
	case formed && bytes.Equal(records[0].Key, []byte{0, 0, 0, 1}):
		return "commit"
	}
	return "malformed-marker"
}
