package offsetroute

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// fakeTopic is a TopicStore in memory with one group. It checks no member, owner or fence: a test
// sets what it is to report.
type fakeTopic struct {
	mu      sync.Mutex
	offsets map[registry.TopicPartition]int64
	epochs  map[registry.TopicPartition]int32
	fences  []offsets.Fence // of the commits and fetches that had one

	committer offsetstore.Committer
	members   offsetstore.Members
	lead      *registry.Cond // set if it claims to be in etcd
	refusal   error          // of each partition in a commit
	unread    error          // of each partition in a fetch
	err       error          // of the group
	waiting   func()         // if set, it is called when the router waits for a commit
}

func (f *fakeTopic) IsLocal(string) (bool, error) { return true, f.err }

func (f *fakeTopic) Members(context.Context, string) (offsetstore.Members, error) {
	return f.members, f.err
}

func (f *fakeTopic) Commit(req *api.OffsetCommitRequest, accepted offsetstore.Accepted) offsetstore.Pending {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range req.Commits {
		c := &req.Commits[i]
		c.Err = cmp.Or(c.Err, f.refusal)
		if c.Err == nil && f.err == nil {
			f.offsets[registry.TopicPartition{Topic: c.Topic, Number: c.Partition}] = c.Offset
			f.epochs[registry.TopicPartition{Topic: c.Topic, Number: c.Partition}] = c.Epoch
		}
		if req.Fenced {
			f.fences = append(f.fences, c.Fence)
		}
	}
	if accepted != nil && f.refusal == nil {
		accepted(f.committer, f.lead)
	}
	return f
}

func (f *fakeTopic) WritesEtcd(string) bool { return f.lead != nil }

func (f *fakeTopic) Wait(context.Context) (offsetstore.Committer, error) {
	if f.waiting != nil {
		f.waiting()
	}
	return f.committer, f.err
}

func (f *fakeTopic) Fetch(req *api.OffsetFetchRequest) func(context.Context) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if req.All {
		for p := range f.offsets {
			req.List = append(req.List, api.OffsetFetch{Topic: p.Topic, Partition: p.Number})
		}
	}
	for i := range req.List {
		one := &req.List[i]
		if offset, ok := f.offsets[registry.TopicPartition{Topic: one.Topic, Number: one.Partition}]; ok {
			one.Offset = offset
		}
		if epoch, ok := f.epochs[registry.TopicPartition{Topic: one.Topic, Number: one.Partition}]; ok {
			one.Epoch = epoch
		}
		one.Err = cmp.Or(one.Err, f.unread)
		if req.Fenced {
			f.fences = append(f.fences, one.Fence)
		}
	}
	return func(context.Context) error { return f.err }
}

func (f *fakeTopic) Delete(_ context.Context, _ string, list []api.OffsetFetch) error {
	for _, one := range list {
		delete(f.offsets, registry.TopicPartition{Topic: one.Topic, Number: one.Partition})
	}
	return f.err
}

func (f *fakeTopic) DeleteGroup(context.Context, string) error {
	clear(f.offsets)
	f.members = offsetstore.Members{}
	return f.err
}

// loneDaemon is broker 9 with a live session, in a cluster whose topic t has two partitions.
type loneDaemon struct{}

var topicID = uuid.UUID{1}

func (loneDaemon) HasPeers() bool      { return false }
func (loneDaemon) CheckSession() error { return nil }

func (loneDaemon) Snapshot() api.Snapshot {
	t := api.Topic{Name: "t", ID: topicID, Partitions: []api.PartitionInfo{{Home: 9}, {Number: 1, Home: 9}}}
	return api.Snapshot{Topics: api.TopicSet{}.Change([]api.Topic{t}, nil)}
}

// routed is a Router between a registry in memory and a fakeTopic.
type routed struct {
	*testing.T
	*Router
	st    *memory.Store
	topic *fakeTopic
	work  sync.WaitGroup
}

// route returns a Router whose writer does not run yet.
func route(t *testing.T) *routed {
	r := &routed{T: t, st: memory.New(), topic: &fakeTopic{offsets: map[registry.TopicPartition]int64{}, epochs: map[registry.TopicPartition]int32{}}}
	metrics := prometheus.NewRegistry()
	allGroups := follower.NewRoster(r.st, "", registry.ViewOptions{}, func(follower.Update) {})
	r.Router = New(Options{BrokerID: 9, Topic: r.topic, Order: offsetstore.NewOrder(), Commits: offsetstore.NewCounters(metrics),
		Store: r.st, Roster: allGroups, Cluster: loneDaemon{}, Session: loneDaemon{}, Metrics: metrics, Logger: slog.New(slog.DiscardHandler)})
	allGroups.OnOffsetKey = r.SawOffsetKey
	r.work.Go(func() { allGroups.Run(t.Context()) })
	t.Cleanup(func() {
		r.work.Wait()
		r.Close()
	})
	return r
}

// run starts the writer.
func (r *routed) run() {
	r.work.Go(func() { r.writer.writeLoop(r.Context()) })
}

// put writes a key, and returns its revision.
func (r *routed) put(key, value string) int64 {
	r.Helper()
	res, err := r.st.Txn(r.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, []byte(value), 0)}})
	if err != nil {
		r.Fatal(err)
	}
	return res.Revision
}

// commits commits an offset of group g for partition 0 of topic t.
func (r *routed) commits(member string, offset int64, f offsets.Fence) error {
	commits := []api.OffsetCommit{{Topic: "t", Home: 9, Offset: offset, Fence: f}}
	err := r.Commit(&api.OffsetCommitRequest{Group: "g", Member: member, Version: 8, Fenced: f != offsets.Fence{}, Commits: commits})(r.Context())
	return errors.Join(err, commits[0].Err)
}

// fetches reads that offset from the topic.
func (r *routed) fetches(f offsets.Fence) (int64, error) {
	list := []api.OffsetFetch{{Topic: "t", Home: 9, Fence: f, Offset: offsets.None}}
	err := r.Fetch(&api.OffsetFetchRequest{Group: "g", Fenced: f != offsets.Fence{}, List: list})(r.Context())
	return list[0].Offset, errors.Join(err, list[0].Err)
}
