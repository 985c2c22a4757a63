package cutovercoord_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/cutovercoord"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const (
	root        = registry.Root("")
	name        = "billing"
	groupPath   = "/consumers/" + name
	blockerPath = groupPath + "/ids/" + name + "!muster"
)

var (
	paths = cutover.In(root)
	keys  = root.Group(name)
)

// A world has one group that reads the topic "orders", both stores, and real coordinators. Its
// members are models, which the test moves one request at a time.
type world struct {
	t     *testing.T
	ctx   context.Context
	store *memory.Store
	gate  *cutover.Gate
	log   locked.Buffer
	work  sync.WaitGroup

	mu        sync.Mutex
	rand      *rand.Rand
	old       *tree
	daemons   []*daemon
	members   []*member
	lastID    int
	committed []int64   // by partition: where the next reader must start
	readers   []*member // by partition
	faults    bool
	latency   time.Duration // is added to each call to ZooKeeper
	// onWrite, if set, is called after each write of a daemon.
	onWrite func(*daemon)
}

func newWorld(t *testing.T, seed uint64, partitions int) *world {
	ctx, cancel := context.WithCancel(context.Background())
	w := &world{t: t, ctx: ctx, store: memory.New(), rand: rand.New(rand.NewPCG(seed, 0)),
		old:       &tree{nodes: map[string]node{"": {}}, watches: map[string][]func(){}},
		committed: make([]int64, partitions), readers: make([]*member, partitions)}
	t.Cleanup(func() {
		cancel()
		w.work.Wait()
		time.Sleep(time.Minute) // for the delayed watches
		if t.Failed() {
			t.Logf("log:\n%s", w.log.String())
		}
	})
	w.old.put("/cluster/id", `{"id":"kafka"}`, 0)
	w.old.put("/brokers/ids/0", "{}", 0)
	w.createTopic("orders", partitions, true)
	for p := range partitions {
		w.committed[p] = int64(100 + p)
		w.old.put(offsetPath(p), fmt.Sprint(w.committed[p]), 0)
	}
	w.gate = cutover.NewGate(w.store, root)
	run, err := w.gate.Open(ctx, registry.ViewOptions{Stall: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	w.work.Go(func() { run(ctx) })
	return w
}

func offsetPath(p int) string { return fmt.Sprint(groupPath, "/offsets/orders/", p) }
func ownerPath(p int) string  { return fmt.Sprint(groupPath, "/owners/orders/", p) }

func partition(p int) registry.Partition {
	return registry.Partition{Topic: "orders", Number: int32(p)}
}

// createTopic creates or grows a topic in Kafka, which the daemons see if served is set.
func (w *world) createTopic(topic string, partitions int, served bool) {
	rec := registry.TopicRecord{Version: 1, Kafka: true, Partitions: map[int32][]int32{}}
	for p := range int32(partitions) {
		rec.Partitions[p] = []int32{}
	}
	value, _ := registry.Encode(rec)
	w.old.put("/brokers/topics/"+topic, string(value), 0)
	if served {
		w.txn(nil, registry.Put(root.Topic(topic), value, 0))
	}
}

func (w *world) logf(format string, args ...any) {
	fmt.Fprintf(&w.log, "%s %s\n", time.Now().Format("04:05.000"), fmt.Sprintf(format, args...))
}

func (w *world) violate(format string, args ...any) {
	w.logf("VIOLATION")
	if !w.t.Failed() {
		w.t.Errorf("violation: "+format, args...)
	}
}

func (w *world) txn(conds []registry.Cond, ops ...registry.Op) bool {
	res, err := w.store.Txn(context.Background(), registry.Txn{If: conds, Then: ops})
	if err != nil {
		w.t.Errorf("transaction of the test: %v", err)
	}
	return res.Succeeded
}

func (w *world) get(key string) registry.KV {
	kv, _, _ := registry.GetKey(context.Background(), w.store, key)
	if kv == nil {
		return registry.KV{}
	}
	return *kv
}

func (w *world) record() cutover.Record {
	rec, _ := cutover.ParseRecord(w.get(paths.Record(name)))
	return rec
}

func (w *world) report() (r cutover.Report) {
	_ = json.Unmarshal(w.get(paths.Report(name)).Value, &r)
	return r
}

func (w *world) request(action string) {
	w.logf("operator: %s", action)
	value, _ := registry.Encode(cutover.Request{Version: 1, Action: action})
	w.txn(nil, registry.Put(paths.Request(name), value, 0))
}

// answer returns whether the operator's request is over, and the refusal.
func (w *world) answer() (over bool, refusal string) {
	var r cutover.Request
	kv := w.get(paths.Request(name))
	_ = json.Unmarshal(kv.Value, &r)
	return kv.ModRevision == 0 || r.Refused != "", r.Refused
}

// checkMulti judges a multi that has been applied.
func (w *world) checkMulti(ops []oldzk.Op, hadBlocker bool) {
	for _, op := range ops {
		if !strings.HasPrefix(op.Path+"/", groupPath+"/") {
			w.violate("a write to %s", op.Path)
		}
	}
	rec, has := w.record(), w.old.has(blockerPath)
	if has && !hadBlocker && rec.State == cutover.Taking && !rec.Forced && len(w.old.children(groupPath+"/ids")) > 1 {
		w.violate("the blocker is put among running consumers")
	}
	if hadBlocker && !has && rec.State == cutover.Here {
		w.violate("the blocker of a group that is here is deleted")
	}
}

// delay is the time that a message takes.
func (w *world) delay() {
	w.mu.Lock()
	d := time.Duration(1+w.rand.IntN(20)) * time.Millisecond
	if w.faults && w.rand.IntN(40) == 0 {
		d = time.Duration(w.rand.IntN(8000)) * time.Millisecond
	}
	w.mu.Unlock()
	time.Sleep(d)
}

// A daemon runs a Coordinator. It is the registry.Store of that.
type daemon struct {
	registry.Store
	w       *world
	id      int32
	stop    context.CancelFunc
	session *registry.Session // the world's lock covers this and dead
	dead    bool
}

var errLost = errors.New("the connection is lost")

// send delivers a request, which is a write if it has a description. Under faults the caller may get
// an error instead of the reply, also long before the request arrives.
func (d *daemon) send(ctx context.Context, write string, apply func() error) error {
	w := d.w
	w.mu.Lock()
	dead, lost, late := d.dead, w.faults && w.rand.IntN(25) == 0, time.Duration(0)
	if write != "" && w.faults && w.rand.IntN(12) == 0 {
		lost, late = true, time.Duration(w.rand.IntN(15_000))*time.Millisecond
	}
	w.mu.Unlock()
	if dead || ctx.Err() != nil {
		return errLost
	}
	reply := make(chan error, 1)
	w.work.Go(func() {
		time.Sleep(late)
		w.delay()
		w.mu.Lock()
		err := apply()
		if write != "" {
			w.logf("daemon %d: %s: %v", d.id, write, err)
			if w.onWrite != nil {
				w.onWrite(d)
			}
		}
		w.mu.Unlock()
		w.delay()
		reply <- err
	})
	if lost {
		return errLost
	}
	select {
	case err := <-reply:
		return err
	case <-ctx.Done():
		return errLost
	}
}

func (d *daemon) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	var res registry.TxnResult
	last := t.Then[len(t.Then)-1]
	if err := d.send(ctx, fmt.Sprintf("txn %s %s", last.Key, last.Value), func() (err error) {
		res, err = d.Store.Txn(context.Background(), t)
		if !res.Succeeded {
			d.w.logf("the next transaction has failed")
		}
		return err
	}); err != nil {
		return registry.TxnResult{}, err
	}
	return res, nil
}

// Watch delays the events, so that the coordinator decides by old facts.
func (d *daemon) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	return d.w.delayed(ctx, d.Store.Watch(ctx, prefix, from, hints...), d.w.delay)
}

func (w *world) delayed(ctx context.Context, in <-chan registry.WatchResponse, delay func()) <-chan registry.WatchResponse {
	out := make(chan registry.WatchResponse)
	w.work.Go(func() {
		defer close(out)
		for res := range in {
			if len(res.Events) > 0 {
				delay()
			}
			select {
			case out <- res:
			case <-ctx.Done():
			}
		}
	})
	return out
}

// startDaemon needs the world's lock.
func (w *world) startDaemon() {
	ctx, stop := context.WithCancel(w.ctx)
	d := &daemon{Store: w.store, w: w, id: int32(len(w.daemons) + 1), stop: stop}
	w.daemons = append(w.daemons, d)
	w.txn(nil, registry.Put(paths.Source(d.id), []byte(`{"version":1,"address":"old"}`), 0))
	var sessions []*registry.Session
	failures := retrylog.NewTracker(slog.New(slog.NewTextHandler(&w.log, nil)))
	c := cutovercoord.New(cutovercoord.Options{BrokerID: d.id, Address: "old", Store: d, ViewStore: d, Root: root, Metrics: prometheus.NewRegistry(),
		Logger:         slog.New(slog.NewTextHandler(&w.log, nil)),
		NoteAttempt:    func(s retrylog.Subject, err error) { failures.Note(s, err, time.Now()) },
		ClusterID:      func() string { return "production" },
		Fill:           func(context.Context, string, cutover.Take) error { return nil },
		Audit:          func(context.Context, string) cutover.Findings { return cutover.Findings{} },
		Release:        func(ctx context.Context, _ string) error { return d.send(ctx, "", func() error { return nil }) },
		AuditReturn:    func(context.Context, string) cutover.Findings { return cutover.Findings{} },
		ClientsAtKafka: func(context.Context, string) (string, error) { return "", nil },
		Dial: func(ctx context.Context) (cutovercoord.ZooKeeper, error) {
			s := &session{d: d}
			s.ctx, s.close = context.WithCancel(w.ctx)
			if _, _, err := s.Get("/cluster/id"); err != nil {
				s.Close()
				return nil, errNoSession
			}
			return s, nil
		},
		Session: func() *registry.Session {
			w.mu.Lock()
			defer w.mu.Unlock()
			if d.session == nil || !d.session.Alive() {
				d.session, _ = registry.OpenSession(context.Background(), deaf{w.store, w}, registry.SessionOptions{TTL: 20 * time.Second})
				sessions = append(sessions, d.session)
			}
			return d.session
		},
	})
	w.work.Go(func() {
		c.Run(ctx)
		for _, s := range sessions {
			_ = s.Close(context.Background())
		}
	})
}

// deaf delays the news of the coordinator's key, so that a former coordinator may go on after its
// successor has begun.
type deaf struct {
	registry.Store
	w *world
}

func (s deaf) WatchKey(ctx context.Context, key string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	return s.w.delayed(ctx, s.Store.WatchKey(ctx, key, from, hints...), func() {
		s.w.mu.Lock()
		late := s.w.faults && s.w.rand.IntN(2) == 0
		s.w.mu.Unlock()
		if late {
			pause.Sleep(ctx, 10*time.Second)
		}
	})
}

// The following methods need the world's lock.

func (w *world) coordinator() *daemon {
	if id, err := strconv.Atoi(string(w.get(paths.Coordinator()).Value)); err == nil {
		return w.daemons[id-1]
	}
	return nil
}

// kill ends a daemon at once, and starts another. Its requests that are on their way still arrive.
func (w *world) kill(d *daemon) {
	if !d.dead {
		w.logf("daemon %d is killed", d.id)
		d.dead = true
		d.stop()
		w.startDaemon()
	}
}

// run lets the members work for some time, or until done reports true. It takes the world's lock for each step.
func (w *world) run(limit time.Duration, done func() bool) bool {
	for end := time.Now().Add(limit); time.Now().Before(end) && !w.t.Failed(); {
		w.mu.Lock()
		for _, m := range w.members {
			m.step()
		}
		finished := done != nil && done()
		w.mu.Unlock()
		if finished {
			return true
		}
		pause.Sleep(w.ctx, 15*time.Millisecond)
	}
	return false
}

func (w *world) do(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

// await runs until done reports true.
func (w *world) await(what string, done func() bool) {
	w.t.Helper()
	if !w.run(3*time.Minute, done) {
		w.do(func() { w.violate("waiting in vain until %s; record %+v, report %+v", what, w.record(), w.report()) })
		w.t.FailNow()
	}
}

// reads reports whether members of one side read all partitions.
func (w *world) reads(here bool) bool {
	for _, m := range w.readers {
		if m == nil || m.here() != here {
			return false
		}
	}
	return true
}

func (w *world) count(here bool) (n int) {
	for _, m := range w.members {
		if m.here() == here && m.registered {
			n++
		}
	}
	return n
}
