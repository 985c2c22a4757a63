package broker

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/registry"
)

// --segment-bytes is one of the defaults for topics, and the flags cannot say two things.
func TestTopicDefaults(t *testing.T) {
	for _, c := range []struct {
		segmentBytes int64
		defaults     map[string]string
		want         string // of segment.bytes, or what the error says
		bad          bool
	}{
		{0, nil, "", false},
		{2 << 20, nil, "2097152", false},
		{2 << 20, map[string]string{"segment.bytes": "2097152"}, "2097152", false},
		{2 << 20, map[string]string{"segment.bytes": "3097152"}, "say the same thing differently", true},
		{0, map[string]string{"segment.bytes": "3097152"}, "3097152", false},
		{1, nil, "--segment-bytes 1", true},
		{0, map[string]string{"retention.hours": "1"}, "no such setting", true},
		{0, map[string]string{"preallocate": "true"}, "no daemon honours it", true},
	} {
		cfg := Config{SegmentBytes: c.segmentBytes, TopicConfig: c.defaults}
		err := cfg.checkTopicConfig()
		switch {
		case c.bad:
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%+v: %v, want %q", c, err, c.want)
			}
		case err != nil || cfg.TopicConfig["segment.bytes"] != c.want:
			t.Errorf("%+v: %v, %v", c, cfg.TopicConfig, err)
		}
	}
	_, _, err := (&Config{DataDir: "d", Listen: "127.0.0.1:0", TopicConfig: map[string]string{"preallocate": "true"}}).check()
	if !errors.Is(err, ErrConfig) || !errors.Is(err, registry.ErrTopicConfig) {
		t.Errorf("the daemon's settings: %v", err)
	}
}

func TestGroupDefaultsAndRanges(t *testing.T) {
	var c Config
	if err := c.checkGroups(); err != nil || c.GroupInitialRebalanceDelay != 3*time.Second || c.GroupMinSessionTimeout != 6*time.Second {
		t.Errorf("the defaults are %+v, %v", c, err)
	}
	for flag, c := range map[string]Config{
		"--group-max-size":               {GroupMaxSize: -1},
		"--group-min-session-timeout-ms": {GroupMinSessionTimeout: -1},
		"--group-max-session-timeout-ms": {GroupMaxSessionTimeout: time.Second},
		"--group-max-memory-bytes":       {GroupMaxMemoryBytes: 512},
	} {
		if err := c.checkGroups(); err == nil || !strings.HasPrefix(err.Error(), flag) {
			t.Errorf("%s: got %v", flag, err)
		}
	}
}
