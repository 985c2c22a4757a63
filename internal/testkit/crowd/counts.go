package main

import (
	"maps"
	"path"
	"sync"

	logpb "google.golang.org/grpc/binarylog/grpc_binarylog_v1"

	"github.com/muster-io/muster/registry"
)

// A report is one line of the output.
type report struct {
	Owned    int            // partitions that are owned now
	Working  int            // members that own a partition now
	Claims   int            // partitions that were claimed so far
	Lost     int            // sessions that were lost after their registration
	Requests map[string]int // messages that were sent to etcd, by method
}

// counts adds up all members. It is also the sink of gRPC's binary log, which is the only way to see
// the messages of a connection that etcdclient has dialled.
type counts struct {
	mu      sync.Mutex
	sum     report
	methods map[uint64]string // the method of each open call
}

func newCounts() *counts {
	return &counts{sum: report{Requests: map[string]int{}}, methods: map[uint64]string{}}
}

func (c *counts) snapshot() report {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.sum
	r.Requests = maps.Clone(r.Requests)
	return r
}

func (c *counts) Write(e *logpb.GrpcLogEntry) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch e.Type {
	case logpb.GrpcLogEntry_EVENT_TYPE_CLIENT_HEADER:
		c.methods[e.CallId] = path.Base(e.GetClientHeader().GetMethodName())
	case logpb.GrpcLogEntry_EVENT_TYPE_CLIENT_MESSAGE:
		if method, open := c.methods[e.CallId]; open {
			c.sum.Requests[method]++
		}
	case logpb.GrpcLogEntry_EVENT_TYPE_SERVER_TRAILER, logpb.GrpcLogEntry_EVENT_TYPE_CANCEL:
		delete(c.methods, e.CallId)
	}
	return nil
}

func (c *counts) Close() error { return nil }

// A tally adds the events of one member to the counts, whose lock guards it too.
type tally struct {
	all   *counts
	lease registry.LeaseID                        // 0 if the member has no session
	owned map[registry.Partition]registry.LeaseID // the session of each claim
}

func (c *counts) newTally() *tally {
	return &tally{all: c, owned: map[registry.Partition]registry.LeaseID{}}
}

// update applies a change of the member, and adds the difference to the counts.
func (t *tally) update(change func()) {
	t.all.mu.Lock()
	defer t.all.mu.Unlock()
	lease, owned := t.lease, len(t.owned)
	change()
	sum := &t.all.sum
	sum.Owned += len(t.owned) - owned
	sum.Claims += max(len(t.owned)-owned, 0)
	sum.Working += min(len(t.owned), 1) - min(owned, 1)
	if lease != 0 && lease != t.lease {
		sum.Lost++
	}
}

func (t *tally) register(_ string, lease registry.LeaseID) { t.update(func() { t.lease = lease }) }
func (t *tally) claim(p registry.Partition)                { t.update(func() { t.owned[p] = t.lease }) }
func (t *tally) release(p registry.Partition)              { t.update(func() { delete(t.owned, p) }) }

// lose counts the partition's session as lost at once, because the member may never register again.
func (t *tally) lose(p registry.Partition) {
	t.update(func() {
		if t.owned[p] == t.lease {
			t.lease = 0
		}
		delete(t.owned, p)
	})
}
