package logs

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/registry"
)

// Settings are the topic settings that apply to a log. They are comparable.
type Settings struct {
	segmentBytes, indexInterval, maxBatch int64
	compacted                             bool // cleanup.policy has compact
	cleaning                              cleanSettings
	retention                             retention
	flushMessages                         int64         // records are acknowledged before a sync if it is above 1
	flushAfter                            time.Duration // 0 for never
	compressed                            bool          // recompress batches with compression
	compression                           storage.Compression
	times                                 storage.Times
}

// MaxBatchBytes returns max.message.bytes.
func (s Settings) MaxBatchBytes() int { return int(s.maxBatch) }

func (s Settings) forPartition() partition.Settings {
	return partition.Settings{Log: func(o *storage.Options) {
		o.SegmentBytes, o.IndexIntervalBytes, o.MaxBatchBytes = s.segmentBytes, s.indexInterval, int(s.maxBatch)
		o.Compacted = s.compacted
		o.FlushMessages, o.FlushAfter = s.flushMessages, s.flushAfter
		o.Times, o.Compression = s.times, nil
		if s.compressed {
			o.Compression = &s.compression
		}
	}}
}

// A segment holds at least one batch of the default maximum size, and at most what
// Kafka's index can address.
const (
	MinSegmentBytes = 1 << 20
	MaxSegmentBytes = 1 << 30
)

// minBatchBytes is the lowest max.message.bytes.
const minBatchBytes = recordbatch.HeaderSize

// longestDuration is the largest Duration in whole milliseconds. It means "never".
const longestDuration = math.MaxInt64 / time.Millisecond * time.Millisecond

// settingsReader parses settings. An invalid value, which only a manual edit of the
// registry can produce, is reported and replaced by the default.
type settingsReader struct {
	registry.TopicConfigs
	bad []error
}

// number parses a non-negative setting and clamps it to [least, most].
func (r *settingsReader) number(name string, least, most int64) int64 {
	n := r.signed(name)
	if n < 0 {
		r.invalid(name)
		n = r.defaultOf(name)
	}
	return min(max(n, least), most)
}

// signed parses a setting that may be negative.
func (r *settingsReader) signed(name string) int64 {
	text, _ := r.Value(name)
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		r.invalid(name)
		return r.defaultOf(name)
	}
	return n
}

func (r *settingsReader) defaultOf(name string) int64 {
	s, _ := registry.LookupTopicSetting(name)
	n, _ := strconv.ParseInt(s.Default, 10, 64)
	return n
}

func (r *settingsReader) invalid(name string) {
	text, _ := r.Value(name)
	r.bad = append(r.bad, fmt.Errorf("%w: %s is %q", registry.ErrRecord, name, text))
}

// duration parses milliseconds, up to longestDuration.
func (r *settingsReader) duration(name string) time.Duration {
	return time.Duration(r.number(name, 0, int64(longestDuration/time.Millisecond))) * time.Millisecond
}

func (r *settingsReader) ratio(name string) float64 {
	text, _ := r.Value(name)
	ratio, err := strconv.ParseFloat(text, 64)
	if err != nil || !(ratio >= 0 && ratio <= 1) {
		r.invalid(name)
		s, _ := registry.LookupTopicSetting(name)
		ratio, _ = strconv.ParseFloat(s.Default, 64)
	}
	return ratio
}

// flushPolicy parses flush.messages and flush.ms. By default every append is synced.
func (r *settingsReader) flushPolicy(s *Settings) {
	s.flushMessages = r.number("flush.messages", 1, math.MaxInt64)
	switch after := r.duration("flush.ms"); {
	case after == 0:
		s.flushMessages = 1
	case s.flushMessages > 1 && after < longestDuration:
		s.flushAfter = after
	}
}

// batches parses the timestamp and compression settings.
func (r *settingsReader) batches(s *Settings) {
	kind, _ := r.Value("message.timestamp.type")
	s.times.LogAppend = kind == "LogAppendTime"
	if ahead := r.duration("message.timestamp.after.max.ms"); ahead < longestDuration {
		s.times.Ahead = max(ahead, time.Millisecond)
	}
	if behind := r.duration("message.timestamp.before.max.ms"); behind < longestDuration {
		s.times.Behind = max(behind, time.Millisecond)
	}
	name, _ := r.Value("compression.type")
	codec, known := codecs[name]
	s.compressed = known
	if !known {
		return
	}
	s.compression.Codec = codec
	if level := "compression." + name + ".level"; codec == storage.CodecGzip || codec == storage.CodecLz4 || codec == storage.CodecZstd {
		s.compression.Level = int(r.signed(level))
	}
}

// codecs are the values of compression.type other than "producer".
var codecs = map[string]int8{"uncompressed": storage.CodecNone, "gzip": storage.CodecGzip, "snappy": storage.CodecSnappy,
	"lz4": storage.CodecLz4, "zstd": storage.CodecZstd}

// ParseSettings parses a topic's settings, clamping each to the range that a log
// supports. The result is always usable: the error lists invalid values, which get their
// defaults.
func ParseSettings(config registry.TopicConfigs) (s Settings, err error) {
	r := settingsReader{TopicConfigs: config}
	s.segmentBytes = r.number("segment.bytes", MinSegmentBytes, MaxSegmentBytes)
	s.indexInterval = r.number("index.interval.bytes", 1, MaxSegmentBytes)
	s.maxBatch = r.number("max.message.bytes", minBatchBytes, MaxSegmentBytes)
	policy, _ := r.Value("cleanup.policy")
	s.compacted = registry.Compacted(policy)
	s.retention = retention{age: -1, bytes: -1, segmentAge: r.duration("segment.ms")}
	if policy != "" && !s.compacted || registry.CleanedUpByAge(policy) {
		if r.signed("retention.ms") >= 0 {
			s.retention.age = r.duration("retention.ms")
		}
		s.retention.bytes = max(r.signed("retention.bytes"), -1)
	}
	r.flushPolicy(&s)
	if !registry.IsInternal(config.Topic, config.ID) {
		r.batches(&s)
	}
	if s.compacted {
		s.cleaning = cleanSettings{
			dirtyRatio: r.ratio("min.cleanable.dirty.ratio"),
			minLag:     r.duration("min.compaction.lag.ms"),
			maxLag:     r.duration("max.compaction.lag.ms"),
			grace:      r.duration("delete.retention.ms"),
			segmentAge: r.duration("segment.ms"),
		}
	}
	return s, errors.Join(r.bad...)
}
