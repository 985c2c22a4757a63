package groupcoord

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/cluster"
	"github.com/muster-io/muster/broker/internal/coord/groupmetrics"
	"github.com/muster-io/muster/broker/internal/coord/host"
	"github.com/muster-io/muster/broker/internal/coord/leaders"
	"github.com/muster-io/muster/broker/internal/coord/offsetroute"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/datadir"
	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/base/monitor"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/scratch"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// raced is the offsets of a daemon whose registry lets something happen in between.
type raced struct {
	*testing.T
	*Manager
	routed     *offsetroute.Router // in front of the Manager
	st         *memory.Store
	rev        int64
	session    *registration.Registration
	state      *cluster.State
	reconciler *cluster.Reconciler
	work       sync.WaitGroup

	retention, timestamp int64 // of commits
	// meanwhile is called once, after the next transaction of the daemon.
	meanwhile atomic.Pointer[func()]
}

// race starts a manager that has loaded the only partition of the offsets topic, in a
// cluster with a topic t of two partitions.
func race(t *testing.T) *raced {
	r := &raced{T: t, st: memory.New(), retention: -1, timestamp: -1}
	log, metrics, pulse := slog.New(slog.DiscardHandler), prometheus.NewRegistry(), new(monitor.Pulse)
	dir, err := datadir.Open(t.Context(), scratch.Dir(t), 9)
	if err != nil {
		t.Fatal(err)
	}
	r.session = registration.New(registration.Options{BrokerID: 9, SessionTimeout: registry.MaxTTL, Store: r.st, Dir: dir, Metrics: metrics, Logger: log})
	local := logs.New(logs.Options{DataDir: dir.Path(), ClusterID: dir.ClusterID, MaxOpen: 100, Pulse: pulse, Metrics: metrics, Logger: log})
	r.state = cluster.NewState(9, local, metrics)
	h := host.New(host.Options{BrokerID: 9, Topic: Topic(1), Store: r.st, Cluster: r.state, Session: r.session, Logger: log})
	order, commits := offsetstore.NewOrder(), offsetstore.NewCounters(metrics)
	r.Manager = New(Options{BrokerID: 9, Host: h, Order: order, Commits: commits, Retention: 7 * 24 * time.Hour, MetadataMaxBytes: 4096, CommitTimeout: time.Minute,
		Transactions: Transactions{Memory: &txn.Memory{Limit: 1 << 20}},
		GroupMetrics: groupmetrics.New(prometheus.NewRegistry()),
		Cluster:      r.state, Session: r.session, Metrics: metrics, Logger: log,
		Store: &during{r.st, func() {
			if f := r.meanwhile.Swap(nil); f != nil {
				(*f)()
			}
		}}})
	r.routed = offsetroute.New(offsetroute.Options{BrokerID: 9, Topic: r.Manager, Order: order, Commits: commits,
		Store: r.st, Cluster: r.state, Session: r.session, Metrics: metrics, Logger: log})
	r.SetRouter(r.routed)
	onDisk := leaders.New(leaders.Options{BrokerID: 9, Coordinator: h, Metrics: metrics}) // it never runs
	h.SetLeaders(onDisk)
	r.reconciler = cluster.NewReconciler(r.state, cluster.Options{Store: r.st, Coordinator: r.Manager, Leaders: onDisk, Registration: r.session, Pulse: pulse, Logger: log})
	r.work.Go(func() { r.reconciler.Run(t.Context(), nil) })
	t.Cleanup(func() {
		r.work.Wait()
		r.Close()
		if err := errors.Join(local.Close(), r.session.Close(), dir.Close()); err != nil {
			t.Error(err)
		}
	})
	r.put(r.opts.Root.ClusterID(), "x")
	if err := r.session.Identify(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.topic(registry.OffsetsTopic, 1)
	r.topic("t", 2)
	r.loaded()
	return r
}

// during is a store in which something else happens while a transaction is under way.
type during struct {
	registry.Store
	do func()
}

func (s *during) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	res, err := s.Store.Txn(ctx, t)
	if s.do != nil {
		s.do()
	}
	return res, err
}

// topic has the daemon see a topic with an id, without one for noID, or that it is gone
// for id 0.
func (r *raced) topic(name string, id int) {
	r.rev++
	kv := registry.KV{Key: "/brokers/topics/" + name, CreateRevision: r.rev, ModRevision: r.rev}
	numbers := `{"0":[9]}`
	if name == "t" {
		numbers = `{"0":[9],"1":[9]}`
	}
	if kv.Value = fmt.Appendf(nil, `{"version":1,"partitions":%s}`, numbers); id != noID {
		kv.Value = fmt.Appendf(nil, `{"version":1,"partitions":%s,"topic_id":"5f8a21f0-0000-4000-8000-%012x"}`, numbers, id)
	}
	r.reconciler.Enqueue(registry.Snapshot{}, []registry.Event{{KV: kv, Deleted: id == 0}})
	if err := r.state.AwaitRevision(r.Context(), r.rev); err != nil {
		r.Fatal(err)
	}
}

// put writes a key, or removes it.
func (r *raced) put(key, value string) {
	r.Helper()
	op := registry.Put(key, []byte(value), 0)
	if value == "" {
		op = registry.Delete(key)
	}
	if _, err := r.st.Txn(r.Context(), registry.Txn{Then: []registry.Op{op}}); err != nil {
		r.Fatal(err)
	}
}

const noID = -1

// loaded waits until the partition is loaded.
func (r *raced) loaded() {
	r.Helper()
	wait.For(r, func() string {
		err := r.runtime.Submit(0, func(*shard, time.Time) coordinator.Result { return coordinator.Result{} }).Wait(r.Context())
		if err != nil {
			return err.Error()
		}
		return ""
	})
}

// reload has the coordinator begin anew, as after it has moved away and come back.
func (r *raced) reload() {
	r.Helper()
	log := r.host.Term(0).Log
	r.runtime.Resign(0)
	r.runtime.Lead(0, log)
	r.loaded()
}

// owned has the registry say who owns partition 0 of topic t, and returns the token.
func (r *raced) owned(thread string) int64 { return r.ownedOf(0, thread) }

func (r *raced) ownedOf(number int32, thread string) int64 {
	r.Helper()
	key := registry.Root("").Group("g").Owner(registry.Partition{Topic: "t", Home: 9, Number: number})
	if _, err := r.st.Txn(r.Context(), registry.Txn{Then: []registry.Op{registry.Delete(key)}}); err != nil {
		r.Fatal(err)
	}
	res, err := r.st.Txn(r.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, []byte(thread), 0)}})
	if err != nil {
		r.Fatal(err)
	}
	return res.Revision
}

// commits commits an offset for partition 0 of topic t.
func (r *raced) commits(member string, offset int64, f offsets.Fence) error {
	r.Helper()
	topic, _ := r.opts.Cluster.Snapshot().Topics.Get("t")
	commits := []api.OffsetCommit{{Topic: "t", TopicID: topic.ID, Home: 9, Offset: offset, Epoch: -1, Timestamp: r.timestamp, Fence: f}}
	err := r.routed.Commit(&api.OffsetCommitRequest{Group: "g", Member: member, Version: 8, Retention: r.retention, Fenced: f != offsets.Fence{}, Commits: commits})(r.Context())
	return errors.Join(err, commits[0].Err)
}

// fetches reads it.
func (r *raced) fetches(f offsets.Fence) (int64, error) {
	r.Helper()
	list := []api.OffsetFetch{{Topic: "t", Home: 9, Fence: f, Offset: offsets.None}}
	err := r.Fetch(&api.OffsetFetchRequest{Group: "g", Fenced: f != offsets.Fence{}, List: list})(r.Context())
	return list[0].Offset, errors.Join(err, list[0].Err)
}

// What was read of owner keys is of no use once floors were forgotten: a later owner may
// have read in between, who is not known any more.
func TestOwnersReadBeforeFloorsWereForgotten(t *testing.T) {
	t.Parallel()
	forgets := map[string]func(*raced){
		"the coordinator begins anew": (*raced).reload,
		"a sweep that found no members": func(r *raced) {
			call := r.runtime.Submit(0, func(t *shard, _ time.Time) coordinator.Result {
				t.ForgetFloors("g")
				return coordinator.Result{}
			})
			if err := call.Wait(r.Context()); err != nil {
				r.Error(err)
			}
		},
	}
	for what, forget := range forgets {
		for who, late := range map[string]func(r *raced, token int64) error{
			"a commit with a fence":        func(r *raced, token int64) error { return r.commits("c", 10, offsets.Fence{Token: token, Sequence: 5}) },
			"a commit of a registered one": func(r *raced, _ int64) error { return r.commits("c", 10, offsets.Fence{}) },
			"a fetch": func(r *raced, token int64) error {
				_, err := r.fetches(offsets.Fence{Token: token, Sequence: 5})
				return errors.Join(err, r.commits("c", 10, offsets.Fence{Token: token, Sequence: 6}))
			},
		} {
			t.Run(what+", "+who, func(t *testing.T) {
				r := race(t)
				r.put(registry.Root("").Group("g").ID("c"), `{}`)
				former := r.owned("c-0")
				happen := func() {
					if _, err := r.fetches(offsets.Fence{Token: r.owned("d-0"), Sequence: 1}); err != nil {
						t.Errorf("the later owner: %v", err)
					}
					forget(r)
				}
				r.meanwhile.Store(&happen)
				if err := late(r, former); !errors.Is(err, kerr.IllegalGeneration) {
					t.Errorf("the former owner is told: %v", err)
				}
				if at, err := r.fetches(offsets.Fence{}); at != offsets.None || err != nil {
					t.Errorf("offset %d is there, %v", at, err)
				}
			})
		}
		t.Run(what+", the owner itself", func(t *testing.T) {
			r := race(t)
			commits := make([]api.OffsetCommit, 2)
			for i := range commits {
				commits[i] = api.OffsetCommit{Topic: "t", Partition: int32(i), Home: 9, Offset: 10, Epoch: -1, Timestamp: -1,
					Fence: offsets.Fence{Token: r.ownedOf(int32(i), "c-0"), Sequence: 2}}
			}
			// Of partition 0 a floor is known, so that only the other's owner is read.
			if _, err := r.fetches(offsets.Fence{Token: commits[0].Fence.Token, Sequence: 1}); err != nil {
				t.Fatal(err)
			}
			happen := func() { forget(r) }
			r.meanwhile.Store(&happen)
			err := r.routed.Commit(&api.OffsetCommitRequest{Group: "g", Member: "c", Version: 8, Retention: -1, Fenced: true, Commits: commits})(t.Context())
			if err = errors.Join(err, commits[0].Err, commits[1].Err); err != nil || r.meanwhile.Load() != nil {
				t.Error("it is told:", err)
			}
		})
	}
}

// A commit that comes late does not overwrite a later one of the same owner, though the
// coordinator has begun anew in between: the owner key does not tell which was first.
func TestLateCommitAfterTheCoordinatorBeganAnew(t *testing.T) {
	t.Parallel()
	r := race(t)
	token := r.owned("c-0")
	if err := r.commits("c", 20, offsets.Fence{Token: token, Sequence: 6}); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		r.reload()
		if err := r.commits("c", 10, offsets.Fence{Token: token, Sequence: 5}); !errors.Is(err, kerr.IllegalGeneration) {
			t.Errorf("the earlier one is told: %v", err)
		}
		if at, err := r.fetches(offsets.Fence{}); at != 20 || err != nil {
			t.Errorf("offset %d, %v", at, err)
		}
	}
	if err := r.commits("c", 30, offsets.Fence{Token: token, Sequence: 7}); err != nil {
		t.Error(err)
	}
}

// A Kafka member, a consumer of 0.8 and a reset have no fence with which to raise the floor.
func TestLateCommitAfterASuccessorWithoutAFence(t *testing.T) {
	t.Parallel()
	r := race(t)
	token := r.owned("c-0")
	err := errors.Join(r.commits("c", 5, offsets.Fence{Token: token, Sequence: 1}), r.commits("", 7, offsets.Fence{}),
		r.commits("c", 10, offsets.Fence{Token: token, Sequence: 2}))
	if err != nil {
		t.Fatalf("while the owner lives: %v", err)
	}
	r.owned("d-0")
	if err := r.commits("", 30, offsets.Fence{}); err != nil {
		t.Fatal(err)
	}
	if err := r.commits("c", 20, offsets.Fence{Token: token, Sequence: 3}); !errors.Is(err, kerr.IllegalGeneration) {
		t.Errorf("the former owner is told: %v", err)
	}
	if at, err := r.fetches(offsets.Fence{}); at != 30 || err != nil {
		t.Errorf("offset %d, %v", at, err)
	}
}

// A topic whose record has lost its id, so that this daemon does not know which one it is,
// is not taken for another: it will get its id back.
func TestSweepWhileATopicHasNoID(t *testing.T) {
	t.Parallel()
	r := race(t)
	if err := r.commits("", 10, offsets.Fence{}); err != nil {
		t.Fatal(err)
	}
	r.topic("t", 0) // as at a start
	r.topic("t", noID)
	if err := r.sweepPartition(t.Context(), 0, true); err != nil {
		t.Fatal(err)
	}
	if at, err := r.fetches(offsets.Fence{}); at != 10 || err != nil {
		t.Errorf("offset %d, %v", at, err)
	}
	r.topic("t", 3)
	if err := r.sweepPartition(t.Context(), 0, true); err != nil {
		t.Fatal(err)
	}
	if at, err := r.fetches(offsets.Fence{}); at != offsets.None || err != nil {
		t.Errorf("offset %d of another topic, %v", at, err)
	}
}

// Of a registry that has lost its keys nothing is believed: they will be restored.
func TestSweepWhileTheRegistryIsEmpty(t *testing.T) {
	t.Parallel()
	r := race(t)
	if err := r.commits("", 10, offsets.Fence{}); err != nil {
		t.Fatal(err)
	}
	r.topic("t", 0)
	r.put(r.opts.Root.ClusterID(), "")
	if err := r.sweepPartition(t.Context(), 0, true); err == nil {
		t.Error("it was swept")
	}
	if at, err := r.fetches(offsets.Fence{}); at != 10 || err != nil {
		t.Errorf("offset %d, %v", at, err)
	}
	r.put(r.opts.Root.ClusterID(), "x")
	if err := r.sweepPartition(t.Context(), 0, true); err != nil {
		t.Fatal(err)
	}
	if at, err := r.fetches(offsets.Fence{}); at != offsets.None || err != nil {
		t.Errorf("offset %d of a topic that is gone, %v", at, err)
	}
}

// slow is a log that is not read before it may be.
type slow struct {
	partition.Partition
	may chan struct{}
}

func (l *slow) Read(offset int64, maxBytes int) ([]byte, error) {
	<-l.may
	return l.Partition.Read(offset, maxBytes)
}

// A topic is deleted and made anew while the coordinator loads. Commits that ask for a
// retention have no room for the topic's id: those for the old topic go, and no commit for
// the new one is confirmed before that and goes with them.
func TestCommitsForATopicMadeAnewStay(t *testing.T) {
	t.Parallel()
	r := race(t)
	r.retention = time.Hour.Milliseconds()
	if err := r.commits("", 10, offsets.Fence{}); err != nil {
		t.Fatal(err)
	}
	log := &slow{r.host.Term(0).Log, make(chan struct{})}
	r.runtime.Resign(0)
	r.runtime.Lead(0, log)
	r.topic("t", 3)
	close(log.may)
	r.loaded()
	wait.Until(t, "the load", func() bool {
		err := r.commits("", 20, offsets.Fence{})
		if err != nil && !errors.Is(err, kerr.CoordinatorLoadInProgress) {
			t.Fatal(err)
		}
		return err == nil
	})
	r.purges.Wait() // nothing is removed any more
	if at, err := r.fetches(offsets.Fence{}); at != 20 || err != nil {
		t.Errorf("offset %d, %v", at, err)
	}
	r.retention = -1
	r.topic("t", 4)
	r.purges.Wait()
	if at, err := r.fetches(offsets.Fence{}); at != offsets.None || err != nil {
		t.Errorf("offset %d of the topic before, %v", at, err)
	}
	if err := r.commits("", 30, offsets.Fence{}); err != nil {
		t.Error(err)
	}
}

// A registered consumer that claims with a fence may commit without one.
func TestCommitWithoutAFenceOfWhoHasClaimed(t *testing.T) {
	t.Parallel()
	r := race(t)
	r.put(registry.Root("").Group("g").ID("c"), `{}`)
	if _, err := r.fetches(offsets.Fence{Token: r.owned("c-0"), Sequence: 1}); err != nil {
		t.Fatal(err)
	}
	if err := r.commits("c", 10, offsets.Fence{}); err != nil {
		t.Error(err)
	}
}

// What a sweep leaves: the offsets of a consumer that was registered, for a retention from
// when it was found to be gone; of others those that are younger than theirs.
func TestWhatASweepLeaves(t *testing.T) {
	t.Parallel()
	for what, c := range map[string]struct {
		member               string
		retention, timestamp int64
		stays                bool
	}{
		"a consumer that was registered":  {"c", -1, 1, true},
		"a client that was not":           {"", -1, 1, false},
		"committed now":                   {"", -1, -1, true},
		"committed now, for no time":      {"", 0, -1, false},
		"committed long ago, for so long": {"", math.MaxInt64, 1, true},
	} {
		t.Run(what, func(t *testing.T) {
			r := race(t)
			r.retention, r.timestamp = c.retention, c.timestamp
			id := registry.Root("").Group("g").ID("c")
			r.put(id, `{}`)
			r.owned("c-0")
			if err := r.commits(c.member, 10, offsets.Fence{}); err != nil {
				t.Fatal(err)
			}
			r.put(id, "")
			if err := r.sweepPartition(t.Context(), 0, true); err != nil {
				t.Fatal(err)
			}
			if at, err := r.fetches(offsets.Fence{}); (at == 10) != c.stays || err != nil {
				t.Errorf("offset %d, %v", at, err)
			}
		})
	}
}

// A partition that is named twice is answered with what became of the last one.
func TestErrorOfTheLastCountsForAll(t *testing.T) {
	t.Parallel()
	r := race(t)
	commits := []api.OffsetCommit{{Topic: "t", Offset: 1, Timestamp: -1}, {Topic: "t", Offset: 2, Timestamp: -1, Err: kerr.OffsetMetadataTooLarge},
		{Topic: "t", Partition: 1, Offset: 3, Timestamp: -1}}
	if err := r.routed.Commit(&api.OffsetCommitRequest{Group: "g", Version: 8, Retention: -1, Commits: commits})(t.Context()); err != nil {
		t.Fatal(err)
	}
	if commits[0].Err != kerr.OffsetMetadataTooLarge || commits[2].Err != nil {
		t.Errorf("%v, %v", commits[0].Err, commits[2].Err)
	}
	if at, err := r.fetches(offsets.Fence{}); at != offsets.None || err != nil {
		t.Errorf("offset %d, %v", at, err)
	}
}

// held is a log of which nothing more is committed while it is shut.
type held struct {
	partition.Partition
	shut atomic.Pointer[shut]
}

type shut struct {
	at   int64
	open chan struct{}
}

func (l *held) HighWatermark() int64 {
	if s := l.shut.Load(); s != nil {
		return s.at
	}
	return l.Partition.HighWatermark()
}

func (l *held) Grown(offset int64) <-chan struct{} {
	if s := l.shut.Load(); s != nil && s.at <= offset {
		return s.open
	}
	return l.Partition.Grown(offset)
}

// The fetch of an owner waits for the commits that were let in before it, its
// predecessor's, and reads them.
func TestOwnersFetchWaitsForCommits(t *testing.T) {
	t.Parallel()
	r := race(t)
	log := &held{Partition: r.host.Term(0).Log}
	r.runtime.Resign(0)
	r.runtime.Lead(0, log)
	r.loaded()
	fence := offsets.Fence{Token: r.owned("c-0"), Sequence: 1}
	if _, err := r.fetches(fence); err != nil {
		t.Fatal(err)
	}
	s := &shut{log.HighWatermark(), make(chan struct{})}
	log.shut.Store(s)
	committed, claimed := make(chan error, 1), make(chan error, 1)
	go func() { committed <- r.commits("c", 10, fence) }()
	for r.runtime.Queued() < 1 && len(committed) == 0 {
		time.Sleep(time.Millisecond)
	}
	req := &api.OffsetFetchRequest{Group: "g", Fenced: true,
		List: []api.OffsetFetch{{Topic: "t", Home: 9, Fence: offsets.Fence{Token: fence.Token, Sequence: 2}}}}
	go func() { claimed <- r.claim(t.Context(), 0, req) }()
	for r.runtime.Queued() < 2 && len(claimed) == 0 {
		time.Sleep(time.Millisecond)
	}
	r.loaded() // what came before has been run
	if n := r.runtime.Queued(); n != 2 || len(claimed) > 0 {
		t.Errorf("%d calls wait", n)
	}
	log.shut.Store(nil)
	close(s.open)
	if err := errors.Join(<-committed, <-claimed, req.List[0].Err); err != nil {
		t.Error(err)
	}
	if at, err := r.fetches(offsets.Fence{}); at != 10 || err != nil {
		t.Errorf("offset %d, %v", at, err)
	}
}

// ranges is a registry that lets something happen after each range that is read.
type ranges struct {
	registry.Store
	after func()
}

func (s *ranges) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	res, err := s.Store.Range(ctx, r)
	s.after()
	return res, err
}

// A member that comes while a deletion looks for members, and commits, keeps its offset.
func TestDeletionsSeeMembersThatJustCame(t *testing.T) {
	t.Parallel()
	for what, c := range map[string]struct {
		do   func(*raced) error
		told error
	}{
		"of the group": {func(r *raced) error { return r.DeleteGroup(r.Context(), "g") }, kerr.NonEmptyGroup},
		"of an offset": {func(r *raced) error {
			list := []api.OffsetFetch{{Topic: "t"}}
			return errors.Join(r.Delete(r.Context(), "g", list), list[0].Err)
		}, kerr.GroupSubscribedToTopic},
	} {
		for who, commit := range map[string]func(*raced, int64) error{
			"with a fence": func(r *raced, token int64) error { return r.commits("c", 10, offsets.Fence{Token: token, Sequence: 1}) },
			"without":      func(r *raced, _ int64) error { return r.commits("c", 10, offsets.Fence{}) },
			"before the coordinator begins anew": func(r *raced, token int64) error {
				err := r.commits("c", 10, offsets.Fence{Token: token, Sequence: 1})
				r.reload()
				return err
			},
		} {
			for reads := 1; ; reads++ {
				r := race(t)
				if err := r.commits("", 5, offsets.Fence{}); err != nil {
					t.Fatal(err)
				}
				n := 0
				r.opts.Store = &ranges{r.st, func() {
					if n++; n == reads {
						r.put(registry.Root("").Group("g").ID("c"), `{}`)
						if err := commit(r, r.owned("c-0")); err != nil {
							t.Errorf("%s, %s: %v", what, who, err)
						}
					}
				}}
				err := c.do(r)
				if n < reads {
					if at, _ := r.fetches(offsets.Fence{}); err != nil || at != offsets.None {
						t.Errorf("%s where nobody came: %v, offset %d", what, err, at)
					}
					break
				}
				if at, _ := r.fetches(offsets.Fence{}); !errors.Is(err, c.told) || at != 10 {
					t.Errorf("%s, %s, after %d reads: %v, offset %d", what, who, reads, err, at)
				}
			}
		}
	}
}

// All groups of a shard share one mark.
func TestDeletionIsNotRefusedForAnotherGroup(t *testing.T) {
	t.Parallel()
	for what, remove := range map[string]func(*raced) error{
		"the group": func(r *raced) error { return r.DeleteGroup(r.Context(), "g") },
		"an offset": func(r *raced) error { return r.Delete(r.Context(), "g", []api.OffsetFetch{{Topic: "t"}}) },
	} {
		r, reads := race(t), 0
		err := r.commits("", 5, offsets.Fence{})
		r.opts.Store = &ranges{r.st, func() {
			if reads++; reads <= 4 {
				r.runtime.Submit(0, func(t *shard, _ time.Time) coordinator.Result {
					t.SetFloor("other", "t", 0, 1)
					t.ForgetFloors("other")
					return coordinator.Result{}
				})
			}
		}}
		err = errors.Join(err, remove(r))
		if at, _ := r.fetches(offsets.Fence{}); err != nil || at != offsets.None {
			t.Errorf("delete %s: %v, offset %d", what, err, at)
		}
	}
}

// A client that asks about a group and goes away is left alone: what is found later is not
// written where its request is still being ended. The race detector tells.
func TestDescribeForAClientThatIsGone(t *testing.T) {
	t.Parallel()
	r := race(t)
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	// The shard is busy until the request has ended. A file tells it so, because the detector would
	// take a channel for an order between the two.
	ended := filepath.Join(t.TempDir(), "ended")
	r.runtime.Submit(0, func(*shard, time.Time) coordinator.Result {
		for os.Remove(ended) != nil && pause.Sleep(t.Context(), time.Millisecond) {
		}
		return coordinator.Result{}
	})
	list, errs := r.DescribeGroups(gone, []string{"g"}, true)
	if err := os.Mkdir(ended, 0o700); err != nil {
		t.Fatal(err)
	}
	if list[0].State != "" || !errors.Is(errs[0], context.Canceled) {
		t.Errorf("it is told: %q, %v", list[0].State, errs[0])
	}
	// Until the group has been looked up. To wait for that would put the two in an order,
	// and the detector would see nothing wrong.
	time.Sleep(20 * time.Millisecond)
}

// A coordinator whose log stays goes on with what it has loaded.
func TestFollowLeavesWhatIsLed(t *testing.T) {
	t.Parallel()
	r := race(t)
	mark := func() (mark offsets.Mark) {
		r.loaded()
		if err := r.runtime.Submit(0, func(t *shard, _ time.Time) coordinator.Result {
			mark = t.Mark()
			return coordinator.Result{}
		}).Wait(t.Context()); err != nil {
			t.Fatal(err)
		}
		return mark
	}
	before := mark()
	r.topic("other", 5)
	if mark() != before {
		t.Error("it was loaded again")
	}
}

// An owner that the table knows commits without the registry.
func TestKnownOwnerGoesOnWithoutTheRegistry(t *testing.T) {
	t.Parallel()
	r := race(t)
	token := r.owned("c-0")
	if _, err := r.fetches(offsets.Fence{Token: token, Sequence: 1}); err != nil {
		t.Fatal(err)
	}
	r.st.SetHooks(memory.Hooks{Before: func(context.Context, string) error { return errors.New("etcd is down") }})
	defer r.st.SetHooks(memory.Hooks{})
	if err := r.commits("c", 20, offsets.Fence{Token: token, Sequence: 2}); err != nil {
		t.Error(err)
	}
	if at, err := r.fetches(offsets.Fence{}); at != 20 || err != nil {
		t.Errorf("offset %d, %v", at, err)
	}
}

func TestRepeatedMarkerCopiesOffsetsToTheRegistry(t *testing.T) {
	r := race(t)
	paths := registry.Root("").Group("g")
	r.put(paths.Migration(), `{"version":1,"phase":"dual"}`)
	topic, _ := r.state.Snapshot().Topics.Get("t")
	req := &api.OffsetCommitRequest{Group: "g", Generation: -1, Retention: -1, Version: 8, Transaction: &txn.Verified{ProducerID: 7, Asked: time.Now()},
		Commits: []api.OffsetCommit{{Topic: "t", TopicID: topic.ID, Home: 9, Offset: 5, Timestamp: -1}}}
	if err := errors.Join(r.routed.Commit(req)(t.Context()), req.Commits[0].Err); err != nil {
		t.Fatal(err)
	}
	marker := partition.Marker{ProducerID: 7, Commit: true}
	r.EndOffsets(0, marker) // its sender does not wait
	if err := r.EndOffsets(0, marker)(t.Context()); err != nil {
		t.Fatal(err)
	}
	if kv, _, err := registry.GetKey(t.Context(), r.st, paths.Offset(registry.Partition{Topic: "t", Home: 9})); kv == nil || string(kv.Value) != "5" {
		t.Errorf("the registry has %v, %v; want offset 5", kv, err)
	}
}

func TestScrapeCountsAStuckPartition(t *testing.T) {
	soak.Only(t, "waits for the limit of a scrape")
	t.Parallel()
	r := race(t)
	stuck, release := make(chan struct{}), make(chan struct{})
	r.runtime.Submit(0, func(*shard, time.Time) coordinator.Result {
		close(stuck)
		<-release
		return coordinator.Result{Once: true}
	})
	<-stuck
	_, unknown := r.scrapeGroups()
	close(release)
	if _, later := r.scrapeGroups(); unknown != 1 || later != 0 {
		t.Errorf("%d partitions are unknown while one is stuck, and %d afterwards", unknown, later)
	}
}
