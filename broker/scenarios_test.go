//go:build integration

package broker

import (
	"cmp"
	"context"
	"flag"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/scenario"
	"github.com/muster-io/muster/internal/testkit/scratch"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry/memory"
)

var (
	recordFrom   = flag.String("record", "", "make TestScenarios record the responses of the Kafka broker at this `address`")
	kafkaRestart = flag.String("restart", "false", "with -record, the shell `command` that restarts Kafka")
)

// TestScenarios requires the responses that Apache Kafka 4.4 gave in testdata/scenarios.
// Package scenario describes the notation. Where Muster differs on purpose, Kafka's response
// is followed by "# Muster: " and Muster's.
//
// To add a scenario, write its requests, start Kafka with the settings of its directory,
// and run
//
//	go test -tags=integration ./broker -run TestScenarios/classic/NAME -record HOST:PORT
func TestScenarios(t *testing.T) {
	t.Parallel()
	for dir, cfg := range scenarioConfigs() {
		paths, err := filepath.Glob(filepath.Join("testdata", "scenarios", dir, "*.txt"))
		if err != nil || len(paths) == 0 {
			t.Fatalf("no scenarios in %s: %v", dir, err)
		}
		for i, path := range paths {
			t.Run(dir+"/"+strings.TrimSuffix(filepath.Base(path), ".txt"), func(t *testing.T) {
				text, err := os.ReadFile(path)
				if err != nil {
					t.Fatal(err)
				}
				if *recordFrom != "" {
					recordScenario(t, path, string(text))
					return
				}
				cfg := cfg
				cfg.GroupConsumerHeartbeatHold = 0 // Kafka, from which they were recorded, holds no heartbeat.
				if filepath.Base(path) == "topic-recreated.txt" {
					cfg.FS = storage.OS{} // the daemon removes the logs of deleted topics only from a real disk
				}
				bubble.Test(t, func(t *testing.T) { checkScenario(t, virtualBroker(t, cfg), path, string(text)) })
				if dir != "transactions" && dir != "share" || strings.Contains(string(text), "\n# One broker") {
					return
				}
				t.Run("three daemons", func(t *testing.T) {
					soak.Every(t, 20, i)
					bubble.Test(t, func(t *testing.T) { checkScenario(t, virtualCluster(t, cfg), path, string(text)) })
				})
			})
		}
	}
}

// scenarioConfigs returns the settings that each directory was recorded with.
func scenarioConfigs() map[string]Config {
	expiry := configWith(func(c *Config) {
		c.OffsetsRetention = time.Minute
		c.OffsetsRetentionCheck = time.Second
	})
	consumer := configWith(func(c *Config) {
		c.GroupMaxSize = 4
		c.GroupConsumerMaxSize = 4
		c.GroupConsumerAssignmentInterval = 0
		c.GroupConsumerMinSessionTimeout = time.Second
		c.GroupConsumerMinHeartbeatInterval = 100 * time.Millisecond
	})
	configs := map[string]Config{
		"classic":              configWith(func(c *Config) { c.GroupMaxSize = 4 }),
		"expiry":               expiry,
		"restart":              configWith(func(c *Config) { c.GroupMaxSize = 4 }),
		"consumer":             consumer,
		"consumer-restart":     consumer,
		"transactions":         DefaultConfig(),
		"transactions-restart": DefaultConfig(),
		"small-classic": configWith(func(c *Config) {
			c.GroupMaxSize = 1
			c.GroupConsumerAssignmentInterval = 0
		}),
		"small-consumer": configWith(func(c *Config) {
			c.GroupConsumerMaxSize = 1
			c.GroupConsumerAssignmentInterval = 0
		}),
	}
	expiry.GroupConsumerAssignmentInterval = 0
	configs["consumer-expiry"] = expiry
	for _, policy := range []string{"disabled", "downgrade", "upgrade"} {
		consumer.GroupConsumerMigrationPolicy = policy
		configs["policy-"+policy] = consumer
	}
	share := configWith(func(c *Config) {
		c.GroupShareMaxSize = 4
		c.GroupShareAssignmentInterval = 0
		c.GroupShareMinSessionTimeout = time.Second
		c.GroupShareMinHeartbeatInterval = 100 * time.Millisecond
		c.GroupShareMinRecordLockDuration = time.Second
	})
	configs["share"], configs["share-restart"] = share, share
	configs["share-sessions"] = configWith(func(c *Config) { c.GroupShareMaxShareSessions = 2 })
	return configs
}

func checkScenario(t *testing.T, broker scenario.Broker, path, text string) {
	transcript, err := scenario.Play(broker, text)
	if err != nil {
		t.Error(err)
	}
	got, want := strings.Split(transcript, "\n"), strings.Split(text, "\n")
	for i, line := range want {
		if own, differs := strings.CutPrefix(line, "# Muster: "); differs {
			want[i-1] = own
		}
	}
	if len(got) != len(want) {
		t.Errorf("%s: got %d lines, want %d", path, len(got), len(want))
	}
	for i := range min(len(got), len(want)) {
		if got[i] == want[i] {
			continue
		}
		t.Errorf("%s:%d: after %s\n got %s\nwant %s", path, i+1, want[max(i-1, 0)], got[i], want[i])
		if len(got) != len(want) {
			return // the other lines are out of step
		}
	}
}

func recordScenario(t *testing.T, path, text string) {
	if !strings.Contains(text, "\nrestart\n") && !strings.Contains(text, "\nalone\n") {
		t.Parallel()
	}
	transcript, err := scenario.Play(scenario.Broker{
		Dial:    func() (net.Conn, error) { return net.DialTimeout("tcp", *recordFrom, 5*time.Second) },
		Restart: func() error { return exec.CommandContext(t.Context(), "sh", "-c", *kafkaRestart).Run() },
	}, text)
	if err != nil {
		t.Fatalf("%v, after\n%s", err, transcript)
	}
	if err := os.WriteFile(path, []byte(transcript), 0o644); err != nil {
		t.Fatal(err)
	}
}

// virtualCluster starts three such daemons, which keep the offsets topic in the registry.
func virtualCluster(t *testing.T, cfg Config) scenario.Broker {
	store, listeners := memory.New(), map[string]*pipeListener{}
	dial := func(addr string) (net.Conn, error) { return listeners[addr].Dial() }
	for i := range 3 {
		ln := newPipeListener()
		ln.port += i
		ln.dialPeer = func(_ context.Context, addr string) (net.Conn, error) { return dial(addr) }
		listeners[ln.Addr().String()] = ln
	}
	cluster := scenario.Broker{DialPeer: dial}
	for _, ln := range listeners {
		cfg := cfg
		cfg.ID, cfg.DataDir, cfg.FS, cfg.OffsetsTopicPartitions = int32(ln.port), scratch.Dir(t), cmp.Or[storage.FS](cfg.FS, storage.NewMemFS()), 3
		d, err := startVirtual(cfg, store, ln)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := d.Close(); err != nil {
				t.Error(err)
			}
		})
		cluster.Dial = ln.Dial
	}
	synctest.Wait() // the daemons learn of each other
	return cluster
}
