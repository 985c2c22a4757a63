package broker

import (
	"errors"
	"fmt"
	"net/netip"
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
		{2 << 20, map[string]string{"segment.bytes": "3097152"}, "disagree", true},
		{0, map[string]string{"segment.bytes": "3097152"}, "3097152", false},
		{1, nil, "--segment-bytes 1", true},
		{0, map[string]string{"retention.hours": "1"}, "no such setting", true},
		{0, map[string]string{"preallocate": "true"}, "", false},
		{0, map[string]string{"remote.storage.enable": "False"}, "", false},
		{0, map[string]string{"remote.storage.enable": "true"}, "Muster has no remote storage", true},
	} {
		cfg := configWith(func(cfg *Config) {
			cfg.DataDir = "d"
			cfg.SegmentBytes = c.segmentBytes
			cfg.TopicConfig = c.defaults
		})
		err := cfg.checkSettings()
		switch {
		case c.bad:
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%+v: %v, want %q", c, err, c.want)
			}
		case err != nil || cfg.TopicConfig["segment.bytes"] != c.want:
			t.Errorf("%+v: %v, %v", c, cfg.TopicConfig, err)
		}
	}
	_, _, err := new(configWith(func(c *Config) {
		c.DataDir = "d"
		c.Listen = "127.0.0.1:0"
		c.TopicConfig = map[string]string{"remote.storage.enable": "true"}
	})).check()
	if !errors.Is(err, ErrConfig) || !errors.Is(err, registry.ErrTopicConfig) {
		t.Errorf("the daemon's settings: %v", err)
	}
}

// configWith returns the settings of muster server, as edit changes them.
func configWith(edit func(*Config)) Config {
	cfg := DefaultConfig()
	edit(&cfg)
	return cfg
}

func TestGroupDefaultsAndRanges(t *testing.T) {
	c := configWith(func(c *Config) { c.DataDir = "d" })
	if err := c.checkSettings(); err != nil || c.GroupInitialRebalanceDelay != 3*time.Second || c.GroupMinSessionTimeout != 6*time.Second {
		t.Errorf("the defaults are %+v, %v", c, err)
	}
	for flag, c := range map[string]Config{
		"--group-max-size":               configWith(func(c *Config) { c.GroupMaxSize = -1 }),
		"--group-min-session-timeout-ms": configWith(func(c *Config) { c.GroupMinSessionTimeout = -1 }),
		"--group-max-session-timeout-ms": configWith(func(c *Config) { c.GroupMaxSessionTimeout = time.Second }),
		"--group-max-memory-bytes":       configWith(func(c *Config) { c.GroupMaxMemoryBytes = 512 }),
	} {
		c.DataDir = "d"
		if err := c.checkSettings(); err == nil || !strings.HasPrefix(err.Error(), flag) {
			t.Errorf("%s: got %v", flag, err)
		}
	}
}

func TestConsumerGroupDefaultsAndRanges(t *testing.T) {
	const ms = time.Millisecond
	for want, c := range map[string]Config{
		"{2147483647 [uniform range] bidirectional 100ms 5s} {{45s 45s 1m0s} {5s 5s 15s} {1s 0s 15s}}": DefaultConfig(),
		"{4 [uniform range] bidirectional 0s 5s} {{45s 1s 1m0s} {5s 100ms 15s} {0s 0s 15s}}": configWith(func(c *Config) {
			c.GroupConsumerMaxSize = 4
			c.GroupConsumerAssignmentInterval = 0
			c.GroupConsumerMinSessionTimeout = time.Second
			c.GroupConsumerMinHeartbeatInterval = 100 * ms
		}),
		"[range uniform] disabled 0s 4s}": configWith(func(c *Config) {
			c.GroupConsumerMigrationPolicy = "DISABLED"
			c.GroupConsumerRebalanceHeartbeatInterval = 0
			c.GroupConsumerHeartbeatHold = 4 * time.Second
			c.GroupConsumerAssignors = []string{"org.apache.kafka.coordinator.group.assignor.RangeAssignor", "Uniform", "range"}
		}),
		"bidirectional 1ms 5s}": configWith(func(c *Config) { c.GroupConsumerAssignmentInterval = 5 * ms }),
		"bidirectional 20ms 5s}": configWith(func(c *Config) {
			c.GroupConsumerAssignmentInterval = 0
			c.GroupConsumerRebalanceHeartbeatInterval = 20 * ms
		}),
		"{0s 0s 0s}}": configWith(func(c *Config) {
			c.GroupConsumerAssignmentInterval = 0
			c.GroupConsumerMaxAssignmentInterval = 0
		}),

		"--group-consumer-session-timeout-ms 10000: want at least --group-consumer-min-session-timeout-ms, which is 45000": configWith(func(c *Config) { c.GroupConsumerSessionTimeout = 10_000 * ms }),
		"--group-consumer-heartbeat-interval-ms 15001: want at most --group-consumer-max-heartbeat-interval-ms":            configWith(func(c *Config) { c.GroupConsumerHeartbeatInterval = 15_001 * ms }),
		"--group-consumer-assignment-interval-ms 1000: want at most --group-consumer-max-assignment-interval-ms":           configWith(func(c *Config) { c.GroupConsumerMaxAssignmentInterval = 0 }),
		"--group-consumer-max-session-timeout-ms 1: want at least --group-consumer-min-session-timeout-ms":                 configWith(func(c *Config) { c.GroupConsumerMaxSessionTimeout = ms }),
		"--group-consumer-heartbeat-interval-ms 5000: want less than --group-consumer-session-timeout-ms, which is 5000": configWith(func(c *Config) {
			c.GroupConsumerSessionTimeout = 5000 * ms
			c.GroupConsumerMinSessionTimeout = ms
		}),
		"--group-consumer-min-heartbeat-interval-ms 0: want 1 to":    configWith(func(c *Config) { c.GroupConsumerMinHeartbeatInterval = time.Microsecond }),
		"--group-consumer-max-session-timeout-ms 2147483648: want":   configWith(func(c *Config) { c.GroupConsumerMaxSessionTimeout = 1 << 31 * ms }),
		"--group-consumer-max-size -1: want":                         configWith(func(c *Config) { c.GroupConsumerMaxSize = -1 }),
		"--group-consumer-heartbeat-hold-ms -1: want":                configWith(func(c *Config) { c.GroupConsumerHeartbeatHold = -ms }),
		`--group-consumer-assignors "sticky": want uniform or range`: configWith(func(c *Config) { c.GroupConsumerAssignors = []string{"range", "sticky"} }),
		`--group-consumer-migration-policy "both": want`:             configWith(func(c *Config) { c.GroupConsumerMigrationPolicy = "both" }),
	} {
		c.DataDir, c.Listen = "d", "127.0.0.1:0"
		_, _, err := c.check()
		got := fmt.Sprint(c.consumerConfig(), c.groupLimits().Consumer)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) || errors.Is(err, ErrConfig) != strings.HasPrefix(want, "--") {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestSettingsThatCannotWorkTogether(t *testing.T) {
	office, other := []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")}, []netip.Prefix{netip.MustParsePrefix("10.2.0.0/16")}
	local := []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}
	const members = "a=https://10.0.0.1:2380,b=https://10.0.0.2:2380"
	for _, c := range []struct {
		Config
		want string
	}{
		{DefaultConfig(), ""},
		{configWith(func(c *Config) {
			c.ZooKeeperListen = "127.0.0.1:2181"
			c.ListenAllow = local
		}), ""},
		{configWith(func(c *Config) {
			c.ZooKeeperListen = "10.0.0.1:2181"
			c.ZooKeeperAllow = office
		}), "give --listen"},
		{configWith(func(c *Config) {
			c.ZooKeeperListen = ":2181"
			c.ZooKeeperAllow = office
			c.Listen = "localhost:9092"
		}), "give --listen"},
		{configWith(func(c *Config) {
			c.ZooKeeperListen = "10.0.0.1:2181"
			c.ZooKeeperAllow = office
			c.Listen = ":9092"
			c.Advertise = "[::1]:9092"
		}), "give --listen"},
		{configWith(func(c *Config) {
			c.ZooKeeperListen = ":2181"
			c.ZooKeeperAllow = office
			c.Listen = ":9092"
			c.Advertise = "localhost:9092"
		}), ""},
		{configWith(func(c *Config) {
			c.ZooKeeperListen = ":2181"
			c.ZooKeeperAllow = local
		}), ""},
		{configWith(func(c *Config) {
			c.ZooKeeperListen = "127.0.0.1:2181"
			c.ZooKeeperAllow = office
		}), "--zookeeper-listen 127.0.0.1:2181 serves only"},
		{configWith(func(c *Config) {
			c.ZooKeeperListen = ":2181"
			c.ZooKeeperAllow = office
			c.Listen = "10.0.0.1:9092"
			c.ListenAllow = other
		}), "cannot fetch"},
		{configWith(func(c *Config) {
			c.ZooKeeperListen = ":2181"
			c.ZooKeeperAllow = office
			c.Listen = "10.0.0.1:9092"
			c.ListenAllow = office
		}), ""},
		{configWith(func(c *Config) { c.ListenAllow = office }), "--listen 127.0.0.1:9092 serves only"},
		{configWith(func(c *Config) {
			c.ListenAllow = office
			c.Listeners = []string{"old=PLAINTEXT://10.0.0.1:9093"}
		}), ""},
		{configWith(func(c *Config) { c.EtcdInitialCluster = members }), "tells the others"},
		{configWith(func(c *Config) {
			c.EtcdInitialCluster = members
			c.Listen = "10.0.0.1:9092"
		}), ""},
		{configWith(func(c *Config) { c.EtcdInitialCluster = "a=http://127.0.0.1:2380,b=http://localhost:2381" }), ""},
		{configWith(func(c *Config) {
			c.Listen = "10.0.0.1:9092"
			c.Advertise = "localhost:9092"
		}), "their own machine"},
		{configWith(func(c *Config) {
			c.Listeners = []string{"a=PLAINTEXT://10.0.0.1:9093"}
			c.ListenerAdvertise = []string{"a=127.0.0.1:9093"}
		}), "their own machine"},
	} {
		c.DataDir = "data"
		if _, _, err := c.check(); err != nil {
			t.Fatal(err)
		}
		if got := c.conflicts(); len(got) != min(len(c.want), 1) || !strings.Contains(strings.Join(got, ""), c.want) {
			t.Errorf("--listen %s, --zookeeper-listen %s: %q, want %q", c.Listen, c.ZooKeeperListen, got, c.want)
		}
	}
}
