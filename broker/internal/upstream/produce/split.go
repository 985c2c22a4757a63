package produce

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// Kafka 0.8 limited the size of a message, and today's Kafka limits that of a batch. So a set that is
// too large is sent in pieces. A refused set must leave nothing in the log, or each retry would store
// its first pieces again. It is therefore split only if the topic's settings allow each of its records.

// A check asks whether the first entry of a queue may be split. Its bytes do not change meanwhile.
type check struct {
	topic string
	part  *Part
	bytes []byte
}

// errUnchecked is the verdict of a check for which Kafka has not told the settings.
var errUnchecked = errors.New("the topic's settings are not known")

// splitFirst replaces the first entry by its halves, or has it checked first.
func (m *machine) splitFirst(q *queue) {
	first := q.entries[0]
	if !first.part.splittable {
		q.checking = first.part
		m.out.checks = append(m.out.checks, check{q.Topic, first.part, first.bytes})
		return
	}
	halves, err := split(first.bytes)
	if err != nil {
		m.answer(first.part, err)
		return
	}
	second := first
	first.bytes, second.bytes, first.alone, second.alone = halves[0], halves[1], true, true
	first.part.pieces++
	q.entries = slices.Replace(q.entries, 0, 1, first, second)
}

// checked takes the verdict of a check.
func (m *machine) checked(c check, verdict error, now time.Time) {
	if c.part.answered {
		return
	}
	q := m.queues[c.part.Partition]
	q.checking = nil
	switch verdict {
	case nil:
		c.part.splittable = true
		m.splitFirst(q)
	case errUnchecked: // Kafka's next refusal starts another check
		m.postpone(q, q.failedAt, now)
	default:
		m.answer(c.part, verdict)
	}
}

// verdict returns the error with which Kafka would refuse one of the records, errUnchecked, or nil.
func (c check) verdict(s upstream.Settings, now time.Time) error {
	if errors.Is(s.Err, kerr.TopicAuthorizationFailed) {
		return fmt.Errorf("the daemon needs the right DescribeConfigs to split a message set: %w", kerr.MessageTooLarge)
	}
	if s.Err != nil {
		return errUnchecked
	}
	b := recordbatch.Batch{Header: headerOf(c.bytes), Body: c.bytes[recordbatch.HeaderSize:]}
	records, err := b.Records(math.MaxInt32) // messageset has bounded them
	if err != nil {
		return fmt.Errorf("check a batch: %w", err)
	}
	rules := rulesOf(s, b.Codec())
	var r recordbatch.Record
	for i := range b.NumRecords {
		records, _ = r.Parse(records) // cannot fail: a Builder wrote them
		if err := rules.checkRecord(&r, now.UnixMilli()-b.FirstTimestamp-r.TimestampDelta); err != nil {
			return fmt.Errorf("record %d of the message set: %w", i, err)
		}
	}
	return nil
}

// recordRules are what a topic requires of a record that is alone in its batch.
type recordRules struct {
	maxBytes, segmentBytes int64
	codecs                 []int8 // in which the batch is sent and stored
	needsKey               bool
	maxAge, maxLead        int64 // of its timestamp, in milliseconds
}

func rulesOf(s upstream.Settings, codec int8) recordRules {
	rules := recordRules{
		maxBytes:     s.Limit("max.message.bytes"),
		segmentBytes: s.Limit("segment.bytes"),
		codecs:       []int8{codec},
		needsKey:     s.Compacted(),
		maxAge:       timestampLimit(s, "message.timestamp.before.max.ms"),
		maxLead:      timestampLimit(s, "message.timestamp.after.max.ms"),
	}
	byNumber := []string{"uncompressed", "gzip", "snappy", "lz4", "zstd"}
	if stored := slices.Index(byNumber, s.Values["compression.type"]); stored >= 0 {
		rules.codecs = append(rules.codecs, int8(stored))
	}
	return rules
}

// timestampLimit returns one of the two limits that have replaced a common one in Kafka 3.6.
func timestampLimit(s upstream.Settings, name string) int64 {
	switch limit := s.Limit(name); {
	case s.Values["message.timestamp.type"] == "LogAppendTime":
		return math.MaxInt64
	case limit < math.MaxInt64:
		return limit
	}
	return s.Limit("message.timestamp.difference.max.ms")
}

func (rules *recordRules) checkRecord(r *recordbatch.Record, age int64) error {
	const framing = 256 // exceeds the headers of a batch, a record and any codec
	switch {
	case rules.needsKey && r.Key == nil:
		return fmt.Errorf("a compacted topic needs a key: %w", kerr.InvalidRecord)
	case age > rules.maxAge || -age > rules.maxLead:
		return kerr.InvalidTimestamp
	case 2*int64(len(r.Key)+len(r.Value))+framing <= min(rules.maxBytes, rules.segmentBytes):
		return nil
	}
	for _, codec := range rules.codecs {
		plain, alone := recordbatch.Builder{MaxBytes: math.MaxInt}, recordbatch.Builder{NoCRC: true}
		plain.Add(0, r.Key, r.Value)
		if err := alone.AddCompressed(codec, &plain); err != nil {
			return err
		}
		switch size := int64(len(alone.Finish())); {
		case size > rules.maxBytes:
			return kerr.MessageTooLarge
		case size > rules.segmentBytes:
			return kerr.RecordListTooLarge
		}
	}
	return nil
}
