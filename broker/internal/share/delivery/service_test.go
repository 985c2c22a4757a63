package delivery

import (
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/fault"
	"github.com/muster-io/muster/registry"
)

// Most tests of this package run on whole daemons; see share_sim_test.go in package broker.

// oneTopic is a Cluster with the state topic and topic "jobs", which can go missing.
type oneTopic struct {
	log     partition.Partition
	missing atomic.Bool
}

func (c *oneTopic) Partition(string, int32) (partition.Partition, error) { return c.log, nil }

func (c *oneTopic) Snapshot() api.Snapshot {
	parts := []api.PartitionInfo{{Replicas: []int32{0}}}
	topics := []api.Topic{{Name: registry.ShareStateTopic, Internal: true, Partitions: parts}}
	if !c.missing.Load() {
		topics = append(topics, api.Topic{Name: "jobs", ID: uuid.UUID{1}, Partitions: parts})
	}
	return api.Snapshot{Topics: api.TopicSet{}.Change(topics, nil)}
}

// startWithState runs a Service in which group "g" has a state for topic "jobs".
func startWithState(t *testing.T, fs storage.FS) (*Service, *oneTopic) {
	log, _, err := partition.OpenLocal(partition.LocalOptions{Dir: "/log", FS: fs, TopicID: storage.TopicID{1}})
	if err != nil {
		t.Fatal(err)
	}
	cluster, memory := &oneTopic{log: log}, share.Memory{Used: new(atomic.Int64), Limit: 1 << 20}
	s := New(Options{Cluster: cluster, Memory: memory, Metrics: prometheus.NewRegistry(), Logger: slog.New(slog.DiscardHandler)})
	t.Cleanup(func() {
		s.Close()
		log.Close()
	})
	go s.Run(t.Context())
	s.Follow(map[int32]partition.Partition{0: log})
	if err := s.Initialize(t.Context(), "g", 1, []share.Start{{Partition: share.Partition{Topic: uuid.UUID{1}}}})[0]; err != nil {
		t.Fatal(err)
	}
	return s, cluster
}

// A virtual day takes whole daemons too long.
func TestShareStateOfMissingTopicLastsADay(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, cluster := startWithState(t, storage.NewMemFS())
		for i, step := range []struct {
			missing bool
			hours   time.Duration
			kept    bool
		}{{true, 23, true}, {false, 2, true}, {true, 23, true}, {true, 2, false}} {
			cluster.missing.Store(step.missing)
			time.Sleep(step.hours * time.Hour)
			if used := s.opts.Memory.Used.Load(); (used != 0) != step.kept {
				t.Fatalf("after step %d the state has %d bytes", i, used)
			}
		}
	})
}

func TestShareSweepThatKeepsFailingIsReported(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var full fault.Switch
		fs := &storage.FaultFS{FS: storage.NewMemFS(), Before: func(op storage.Op, _ string) error {
			if op == storage.OpWrite && full.Fire() {
				return syscall.ENOSPC
			}
			return nil
		}}
		s, cluster := startWithState(t, fs)
		full.On(t)
		cluster.missing.Store(true)
		s.PurgeTopic(uuid.UUID{1})
		time.Sleep(4 * sweepInterval)
		if got := fmt.Sprint(s.opts.Failures.Lasting(time.Now())); !strings.Contains(got, "state of deleted topics keeps failing") {
			t.Errorf("the report is %s", got)
		}
		full.Off()
		time.Sleep(2 * sweepInterval)
		if left, used := s.opts.Failures.Lasting(time.Now()), s.opts.Memory.Used.Load(); len(left) > 0 || used > 0 {
			t.Errorf("after the mend, the report is %v, and the state has %d bytes", left, used)
		}
	})
}

func TestShareDeadLettersAvoidSourceAndInternalTopics(t *testing.T) {
	s := &Service{opts: Options{Cluster: &oneTopic{}}}
	for name, want := range map[string]string{"jobs": "circle", registry.ShareStateTopic: "internal"} {
		if _, err := s.deadLetterTopic(t.Context(), name, uuid.UUID{1}); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("topic %s: got %v, want an error with %q", name, err, want)
		}
	}
}
