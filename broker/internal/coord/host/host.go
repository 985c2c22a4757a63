// Package host runs a coordinator on the partitions of one topic. It creates the topic, maps a key
// to its partition and that partition's leader, and starts and stops the coordinator's runtime on
// the partitions that this daemon leads. It knows nothing of the records.
package host

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/etcdlog"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/registry"
)

// Cluster is the daemon's view of brokers and topics; see cluster.State.
type Cluster interface {
	Snapshot() api.Snapshot
	LiveBrokers() []int32
	Partition(topic string, number int32) (partition.Partition, error)
}

// Session says whether the daemon may write to the registry; see registration.Registration.
type Session interface {
	CheckSession() error
}

// Leaders knows who leads the partitions in etcd; see package leaders.
type Leaders interface {
	// Await waits briefly while a partition changes its leader or store, and reports whether
	// it has done so lately.
	Await(ctx context.Context, partition int32) bool
	// Leaderless reports whether a partition waits for a new leader.
	Leaderless(partition int32) bool
	// Taken reports whether this daemon has taken a partition, or is moving it.
	Taken(partition int32) bool
	// TakenOver returns a time after which only this process has written a partition that it leads.
	TakenOver(partition int32) time.Time
}

// Runtime serves the partitions that this daemon leads; see coordinator.Runtime.
type Runtime interface {
	Lead(p int32, log partition.Partition)
	Resign(p int32)
	Leads(p int32) bool
	Loading(p int32) bool
}

// Options configure a Host. All fields but PreferEtcd are required.
type Options struct {
	BrokerID int32
	Topic    Topic
	// PreferEtcd, if set, reports whether a new topic is to be stored in etcd.
	PreferEtcd func() bool

	Store   registry.Store
	Root    registry.Root
	Cluster Cluster
	Session Session
	Logger  *slog.Logger
}

// Host implements api.Locator, leaders.Coordinator and admin.OffsetsTopic.
type Host struct {
	opts       Options
	leaders    Leaders
	runtime    Runtime
	errNoTopic error
	creating   sync.Mutex // serializes CreateTopic

	mu    sync.Mutex
	terms map[int32]Term // written by Lead only
}

// Term describes this daemon's lead of a partition.
type Term struct {
	Log    partition.Partition
	InEtcd bool
	// Taken is when this daemon took the partition over from another, or else when it started. The
	// connection of a forwarded commit can be older than that start.
	Taken time.Time

	Holds registry.Cond // while a lead in etcd lasts
}

// New returns a Host that leads no partition. Call SetLeaders and SetRuntime before any other
// method but Topic.
func New(o Options) *Host {
	return &Host{opts: o, terms: map[int32]Term{},
		errNoTopic: fmt.Errorf("%w: there is no topic %s yet", kerr.CoordinatorNotAvailable, o.Topic.Name)}
}

// SetLeaders names the part that leads the topic's partitions in etcd.
func (h *Host) SetLeaders(l Leaders) { h.leaders = l }

// SetRuntime names the coordinator's runtime.
func (h *Host) SetRuntime(r Runtime) { h.runtime = r }

// Lead sets the partitions that this daemon coordinates. When it returns, the logs of
// all others may be closed. Calls must not overlap.
func (h *Host) Lead(want map[int32]partition.Partition) {
	for p, term := range h.terms {
		if want[p] != term.Log {
			h.runtime.Resign(p)
			h.mu.Lock()
			delete(h.terms, p)
			h.mu.Unlock()
		}
	}
	for p, log := range want {
		if _, led := h.terms[p]; !led {
			h.beginTerm(p, log)
			h.runtime.Lead(p, log)
		}
	}
}

func (h *Host) beginTerm(p int32, log partition.Partition) {
	term := Term{Log: log, Taken: h.leaders.TakenOver(p)}
	if inEtcd, ok := log.(*etcdlog.Log); ok {
		term.InEtcd, term.Holds = true, inEtcd.Lead().Holds()
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.terms[p] = term
}

// Term returns the lead of a partition, or the zero Term if this daemon does not lead it.
func (h *Host) Term(p int32) Term {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.terms[p]
}

// Loading reports whether a partition that is led here is still being read.
func (h *Host) Loading(p int32) bool { return h.runtime.Loading(p) }

// Led returns the partitions that this daemon coordinates.
func (h *Host) Led() []int32 {
	topic, _ := h.opts.Cluster.Snapshot().Topics.Get(h.Topic())
	var list []int32
	for _, p := range topic.Partitions {
		if h.runtime.Leads(p.Number) {
			list = append(list, p.Number)
		}
	}
	return list
}

// Fence returns the condition that this daemon still coordinates a key, if another one could.
func (h *Host) Fence(key string) []registry.Cond {
	snap := h.opts.Cluster.Snapshot()
	if p, exists := h.PartitionOf(&snap, key); exists {
		if term := h.Term(p); term.InEtcd {
			return []registry.Cond{term.Holds}
		}
	}
	return nil
}

// LeadsInEtcd reports whether a key's partition is in etcd, and led by this daemon.
func (h *Host) LeadsInEtcd(key string) bool {
	snap := h.opts.Cluster.Snapshot()
	p, exists := h.PartitionOf(&snap, key)
	return exists && h.Term(p).InEtcd && h.runtime.Leads(p)
}
