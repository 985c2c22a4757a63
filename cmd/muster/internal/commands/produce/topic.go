package produce

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/cmd/muster/internal/admin"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/records"
	"github.com/muster-io/muster/internal/base/pause"
)

const (
	// offeredBytes is the size up to which a record is sent without a request for the topic's limit.
	offeredBytes = 999_936
	// maxBlindLine bounds the memory for a wrong file if the topic does not.
	maxBlindLine = 32 << 20
	// usualRetention is Kafka's default, which stands in for a retention that cannot be read.
	usualRetention = 7 * 24 * time.Hour
)

// A topic words what the topic's settings mean for the input. It reads them only when a record gives
// it a reason, because a producer needs no right to do so.
type topic struct {
	name       string
	idempotent bool
	brokers    kmsg.Requestor
	limit      sizeLimit
}

// settings has no entries if they cannot be read. Each caller says what it assumes then.
type settings map[string]string

func (t *topic) readSettings(ctx context.Context) settings {
	ctx, cancel := context.WithTimeout(ctx, connect.CallLimit)
	defer cancel()
	all, _ := admin.Settings(ctx, t.brokers, t.name)
	return all
}

// creationTries is how often a missing topic is asked for. Kafka calls a topic unknown while it creates it.
const creationTries = 8

// createAndReadSettings is readSettings before the first write. It has a missing topic created, as that write would.
func (t *topic) createAndReadSettings(ctx context.Context) settings {
	if all := t.readSettings(ctx); all != nil {
		return all
	}
	for try := 1; t.isMissing(ctx) && try < creationTries; try++ {
		pause.Sleep(ctx, MetadataMinAge)
	}
	return t.readSettings(ctx)
}

// isMissing asks for the topic's creation, and reports whether it is still missing. The write names any other failure.
func (t *topic) isMissing(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, connect.CallLimit)
	defer cancel()
	req := kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &t.name}}, AllowAutoTopicCreation: true}
	res, err := req.RequestWith(ctx, t.brokers)
	if err != nil || len(res.Topics) != 1 {
		return false
	}
	code := res.Topics[0].ErrorCode
	return code == kerr.LeaderNotAvailable.Code || code == kerr.UnknownTopicOrPartition.Code
}

func (s settings) number(name string) (n int64, known bool) {
	n, err := strconv.ParseInt(s[name], 10, 64)
	return n, err == nil
}

// hasPolicy reports whether cleanup.policy has that word.
func (s settings) hasPolicy(word string) (has, known bool) {
	policy, known := s["cleanup.policy"]
	return strings.Contains(policy, word), known
}

// checkSize refuses a line before it is read to its end. The line has at least lineBytes, and its record
// at least contentBytes. If the topic's limit cannot be read, the broker decides up to maxBlindLine.
func (t *topic) checkSize(ctx context.Context, lineBytes, contentBytes int) error {
	if contentBytes <= offeredBytes && lineBytes <= maxBlindLine {
		return nil
	}
	err := t.limit.check(t.name, lineBytes, contentBytes)
	if err != nil || !t.limit.asked { // the limit may have been raised
		t.limit.bytes, t.limit.known = t.readSettings(ctx).number("max.message.bytes")
		t.limit.asked = true
		err = t.limit.check(t.name, lineBytes, contentBytes)
	}
	return err
}

// A sizeLimit is what is known of max.message.bytes.
type sizeLimit struct {
	bytes        int64
	asked, known bool
}

func (l sizeLimit) check(topic string, lineBytes, contentBytes int) error {
	switch {
	case l.known && int64(contentBytes) > l.bytes:
		return fmt.Errorf("longer than the limit of %d bytes, which is max.message.bytes of topic %s", l.bytes, topic)
	case !l.known && lineBytes > maxBlindLine:
		return fmt.Errorf("longer than the limit of %d bytes, which applies because max.message.bytes of topic %s cannot be read", maxBlindLine, topic)
	}
	return nil
}

// explain returns the error for a line that was refused alone.
func (t *topic) explain(ctx context.Context, l line, err error) error {
	tooLarge := func(setting string) error {
		if limit, known := t.readSettings(ctx).number(setting); known {
			setting = fmt.Sprintf("%s=%d", setting, limit)
		}
		return fmt.Errorf("line %d: a record of %d bytes, with up to %d more for its batch, is too large for %s of topic %s: %w",
			l.number, contentBytes(l.Record), l.wireBytes()+batchOverhead-contentBytes(l.Record), setting, t.name, err)
	}
	invalid := errors.Is(err, kerr.InvalidRecord) || errors.Is(err, kerr.CorruptMessage)
	switch {
	case errors.Is(err, kerr.MessageTooLarge):
		return tooLarge("max.message.bytes")
	case errors.Is(err, kerr.RecordListTooLarge):
		return tooLarge("segment.bytes")
	case errors.Is(err, kerr.InvalidTimestamp):
		return fmt.Errorf("line %d: topic %s refuses the time %s; see its message.timestamp.before.max.ms and message.timestamp.after.max.ms: %w",
			l.number, t.name, formatTime(l.Timestamp), err)
	case invalid && l.Key == nil:
		return fmt.Errorf("line %d: the record has no key, which topic %s needs if it is compacted: %w", l.number, t.name, err)
	}
	return t.explainFailure(l, err)
}

// explainFailure returns the error for a failure that is not the line's own fault.
func (t *topic) explainFailure(l line, err error) error {
	switch {
	case errors.Is(err, kerr.UnknownTopicOrPartition):
		return fmt.Errorf("line %d: topic %s does not exist or has no log; see: muster topics list: %w", l.number, t.name, err)
	case errors.Is(err, kerr.UnsupportedForMessageFormat) && t.idempotent:
		return fmt.Errorf("line %d: topic %s has a message format before 0.11; add --no-idempotence: %w", l.number, t.name, err)
	}
	return fmt.Errorf("line %d: %w", l.number, err)
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// emptyValueWarning says what an empty value of a key does, or returns "" if the topic is not compacted.
func (s settings) emptyValueWarning() string {
	const effect = "an empty value does not delete its key; -Z makes it null, which does"
	switch compacted, known := s.hasPolicy("compact"); {
	case !known:
		return "if the topic is compacted, " + effect
	case compacted:
		return "the topic is compacted, but " + effect
	}
	return ""
}

// timestampWarning says what will become of a kept timestamp, or returns "" if nothing does.
func (s settings) timestampWarning(timestamp, now time.Time) string {
	if timestamp.UnixMilli() == records.NoTimestamp {
		return ""
	}
	if s["message.timestamp.type"] == "LogAppendTime" {
		return "the topic has message.timestamp.type=LogAppendTime, so it replaces the timestamps"
	}
	switch retention, known := s.number("retention.ms"); {
	case !known && now.Sub(timestamp) > usualRetention:
		return fmt.Sprintf("its timestamp, %s, may be older than the topic's retention, which cannot be read; such records may be deleted at once", formatTime(timestamp))
	case s.hasExpired(timestamp, now):
		return fmt.Sprintf("its timestamp, %s, is older than the topic's retention (retention.ms=%d), so such records may be deleted at once", formatTime(timestamp), retention)
	}
	return ""
}

// hasExpired reports whether a record with that timestamp is known to be older than the topic's retention.
func (s settings) hasExpired(timestamp, now time.Time) bool {
	kept := timestamp.UnixMilli() != records.NoTimestamp && s["message.timestamp.type"] != "LogAppendTime"
	deletes, _ := s.hasPolicy("delete")
	retention, known := s.number("retention.ms")
	return kept && deletes && known && retention >= 0 && now.UnixMilli()-timestamp.UnixMilli() > retention
}
