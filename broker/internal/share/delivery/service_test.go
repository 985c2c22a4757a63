package delivery

import (
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/broker/partition"
	"github.com/muster-io/muster/broker/storage"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/testkit/bubble"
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
	topics := []api.Topic{{Name: private.ShareStateTopic, Internal: true, Partitions: parts}}
	if !c.missing.Load() {
		topics = append(topics, api.Topic{Name: "jobs", ID: uuid.UUID{1}, Partitions: parts})
	}
	return api.Snapshot{Topics: api.TopicSet{}.Change(topics, nil)}
}

// A virtual day takes whole daemons too long.
func TestShareStateOfMissingTopicLastsADay(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		log, _, err := partition.OpenLocal(partition.LocalOptions{Dir: "/log", FS: storage.NewMemFS(), TopicID: storage.TopicID{1}})
		if err != nil {
			t.Fatal(err)
		}
		defer log.Close()
		cluster, memory := &oneTopic{log: log}, share.Memory{Used: new(atomic.Int64), Limit: 1 << 20}
		s := New(Options{Cluster: cluster, Memory: memory, Metrics: prometheus.NewRegistry(), Logger: slog.New(slog.DiscardHandler)})
		defer s.Close()
		go s.Run(t.Context())
		s.Follow(map[int32]partition.Partition{0: log})
		if err := s.Initialize(t.Context(), "g", 1, []share.Start{{Partition: share.Partition{Topic: uuid.UUID{1}}}})[0]; err != nil {
			t.Fatal(err)
		}
		for i, step := range []struct {
			missing bool
			hours   time.Duration
			kept    bool
		}{{true, 23, true}, {false, 2, true}, {true, 23, true}, {true, 2, false}} {
			cluster.missing.Store(step.missing)
			time.Sleep(step.hours * time.Hour)
			if used := memory.Used.Load(); (used != 0) != step.kept {
				t.Fatalf("after step %d the state has %d bytes", i, used)
			}
		}
	})
}

func TestShareDeadLettersAvoidSourceAndInternalTopics(t *testing.T) {
	s := &Service{opts: Options{Cluster: &oneTopic{}}}
	for name, want := range map[string]string{"jobs": "circle", private.ShareStateTopic: "internal"} {
		if _, err := s.deadLetterTopic(t.Context(), name, uuid.UUID{1}); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("topic %s: got %v, want an error with %q", name, err, want)
		}
	}
}
