package cluster

import (
	"fmt"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/catalog"
	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/base/monitor"
	"github.com/muster-io/muster/internal/testkit/scratch"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// node is broker 9 with real logs, no session, and a coordinator that does nothing.
type node struct {
	*Reconciler
	dir    string
	counts map[string]setCount
}

func newNode(t testing.TB, configure ...func(*logs.Options)) *node {
	o := logs.Options{DataDir: scratch.Dir(t), ClusterID: func() string { return "c" }, MaxOpen: 1000, Pulse: new(monitor.Pulse), Metrics: prometheus.NewRegistry(), Logger: slog.New(slog.DiscardHandler)}
	for _, f := range configure {
		f(&o)
	}
	n := &node{dir: o.DataDir, counts: map[string]setCount{}}
	n.Reconciler = NewReconciler(NewState(9, logs.New(o), o.Metrics),
		Options{Store: memory.New(), Coordinator: n, Leaders: n, Registration: n, Pulse: o.Pulse, Logger: o.Logger})
	t.Cleanup(func() {
		if err := n.logs.Close(); err != nil {
			t.Error(err)
		}
	})
	return n
}

func (*node) Topic() string                  { return "__consumer_offsets" }
func (*node) BlockCommits(string)            {}
func (*node) PurgeCommits(string, uuid.UUID) {}
func (*node) CheckSession() error            { return registration.ErrNoSession }

func (*node) Follow(catalog.Coordination, map[int32]partition.Partition, int) {}

func (n *node) SetCount(topic string, partitions int32, created int64) {
	if n.counts[topic] = (setCount{topic, partitions, created}); partitions == 0 {
		delete(n.counts, topic)
	}
}

func (n *node) logDir(topic string, number int32) string {
	return filepath.Join(n.dir, "logs", fmt.Sprint(topic, "-", number))
}

// list returns the contents of a subdirectory of the data directory.
func (n *node) list(dir string) ([]string, error) {
	return filepath.Glob(filepath.Join(n.dir, dir, "*"))
}

const someID = "5f8a21f0-0000-4000-8000-000000000001"

func record(rev, created int64, value string) registry.Event {
	return registry.Event{KV: registry.KV{Key: "/brokers/topics/t", Value: []byte(value), CreateRevision: created, ModRevision: rev}}
}
