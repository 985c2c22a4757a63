package logs

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/registry"
)

// standardSettings are those of a topic that sets nothing.
func standardSettings() Settings {
	return Settings{segmentBytes: 1 << 30, indexInterval: 4096, maxBatch: 1<<20 + 12, flushMessages: 1,
		retention: retention{age: 7 * 24 * time.Hour, bytes: -1, segmentAge: 7 * 24 * time.Hour}, times: storage.Times{Ahead: time.Hour}}
}

func compactedSettings() Settings {
	s := standardSettings()
	s.compacted, s.retention.age = true, -1
	s.cleaning = cleanSettings{dirtyRatio: 0.5, maxLag: longestDuration, grace: 24 * time.Hour, segmentAge: 7 * 24 * time.Hour}
	return s
}

// Settings are brought into the range that a log can do, and what cannot be read has
// its default and is reported.
func TestReadSettings(t *testing.T) {
	for _, c := range []struct {
		config string // with semicolons
		want   func(*Settings)
		bad    bool
	}{
		{"segment.bytes=14", func(s *Settings) { s.segmentBytes = MinSegmentBytes }, false},
		{"segment.bytes=99999999999999", func(s *Settings) { s.segmentBytes = MaxSegmentBytes }, false},
		{"segment.bytes=3000000", func(s *Settings) { s.segmentBytes = 3_000_000 }, false},
		{"max.message.bytes=0", func(s *Settings) { s.maxBatch = minBatchBytes }, false},
		{"index.interval.bytes=0", func(s *Settings) { s.indexInterval = 1 }, false},
		{"max.message.bytes=-1", func(*Settings) {}, true},
		{"segment.bytes=1G", func(*Settings) {}, true},
		{"cleanup.policy=;retention.bytes=5", func(s *Settings) { s.retention.age = -1 }, false},
		{"cleanup.policy=compact", func(s *Settings) { *s = compactedSettings() }, false},
		{"cleanup.policy=delete, compact;retention.bytes=5", func(s *Settings) {
			*s = compactedSettings()
			s.retention.age, s.retention.bytes = 7*24*time.Hour, 5
		}, false},
		{"cleanup.policy=compact;retention.ms=5", func(s *Settings) { *s = compactedSettings() }, false},
		{"retention.ms=-1;retention.bytes=x;segment.ms=5", func(s *Settings) {
			s.retention = retention{age: -1, bytes: -1, segmentAge: 5 * time.Millisecond}
		}, true},
		{"flush.ms=1000;min.insync.replicas=2", func(s *Settings) {
			s.flushMessages, s.flushAfter = math.MaxInt64, time.Second
		}, false},
		{"message.timestamp.type=LogAppendTime;message.timestamp.before.max.ms=5", func(s *Settings) {
			s.times = storage.Times{LogAppend: true, Ahead: time.Hour, Behind: 5 * time.Millisecond}
		}, false},
		{"compression.type=zstd;compression.zstd.level=7", func(s *Settings) {
			s.compressed, s.compression = true, storage.Compression{Codec: storage.CodecZstd, Level: 7}
		}, false},
		{"compression.type=uncompressed", func(s *Settings) { s.compressed = true }, false},
		{"flush.messages=7", func(s *Settings) { s.flushMessages = 7 }, false},
		{"flush.ms=0;flush.messages=7", func(*Settings) {}, false},
		{"cleanup.policy=compact;min.compaction.lag.ms=5;max.compaction.lag.ms=6;delete.retention.ms=0;segment.ms=7", func(s *Settings) {
			*s = compactedSettings()
			s.retention.segmentAge = 7 * time.Millisecond
			s.cleaning = cleanSettings{dirtyRatio: 0.5, minLag: 5 * time.Millisecond, maxLag: 6 * time.Millisecond, segmentAge: 7 * time.Millisecond}
		}, false},
		{"cleanup.policy=compact;min.cleanable.dirty.ratio=0.1", func(s *Settings) {
			*s = compactedSettings()
			s.cleaning.dirtyRatio = 0.1
		}, false},
		{"cleanup.policy=compact;min.cleanable.dirty.ratio=2", func(s *Settings) { *s = compactedSettings() }, true},
		{"cleanup.policy=compact;segment.ms=9223372036854775807", func(s *Settings) {
			*s = compactedSettings()
			s.retention.segmentAge = longestDuration
			s.cleaning.segmentAge = longestDuration
		}, false},
	} {
		own := map[string]string{}
		for setting := range strings.SplitSeq(c.config, ";") {
			name, value, _ := strings.Cut(setting, "=")
			own[name] = value
		}
		want := standardSettings()
		c.want(&want)
		got, err := ParseSettings(registry.TopicConfigs{Topic: "t", Own: own})
		if got != want || (err != nil) != c.bad {
			t.Errorf("%s:\n%+v, %v\nwant\n%+v", c.config, got, err, want)
		}
	}
	internal := compactedSettings()
	internal.times = storage.Times{}
	if got, err := ParseSettings(registry.TopicConfigs{Topic: "__consumer_offsets"}); got != internal || err != nil {
		t.Errorf("of an internal topic: %+v, %v", got, err)
	}
}
