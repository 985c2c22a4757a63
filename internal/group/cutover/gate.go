package cutover

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/registry"
)

const (
	// WantedFor is how long a client counts as waiting for its group's take after it last asked for the take.
	WantedFor = 15 * time.Second
	// gateWait is how long a client's request waits for Muster to take the group. After that the request
	// fails, and the client tries again.
	gateWait = 3 * time.Second
	// A daemon asks for a take by writing the group's key in wanted/, and the cut-over's coordinator answers
	// by deleting the key. answerWait is how long after the write a deletion counts as that answer. It is
	// shorter than WantedFor, after which the coordinator deletes the key without having taken the group.
	answerWait = WantedFor * 2 / 3
	// After a take, a client that does not register as a member may go on committing to the old ZooKeeper. When such a
	// client reads its offsets at Muster, they are copied from the old ZooKeeper again, at most once in refreshEvery.
	refreshEvery = 10 * time.Second
	// maxWaiting is the largest number of groups for whose takes the clients of one daemon can wait at a time.
	maxWaiting = 10_000
)

// ErrWaits means that the client must try again later, because the old ZooKeeper still has its group.
var ErrWaits = errors.New("the group has not moved from ZooKeeper to Muster yet; see muster cutover status")

// A Gate handles those clients of one daemon that use a group without registering as its members. It makes such a client
// wait until Muster has the group, and asks the cut-over's coordinator to take the group. A nil Gate makes no client wait.
type Gate struct {
	store registry.Store
	paths Paths
	wake  chan struct{}

	mu        sync.Mutex
	snapshot  registry.Snapshot
	waiting   map[string]*question
	refreshed map[string]time.Time
}

// A question is one request to take a group. The Gate sends it by writing the group's key in wanted/,
// and the cut-over's coordinator answers by deleting the key.
type question struct {
	until    time.Time
	sent     bool
	revision int64 // the etcd revision at which the key in wanted/ was written, or zero until that is known
	answered chan struct{}
}

// NewGate returns a Gate. Call Open before using the Gate.
func NewGate(st registry.Store, root registry.Root) *Gate {
	return &Gate{store: st, paths: In(root), wake: make(chan struct{}, 1), waiting: map[string]*question{}, refreshed: map[string]time.Time{}}
}

// Open reads the state of the cut-over and starts to watch it. The caller must then call run, which
// sends the Gate's requests for takes until its context ends.
func (g *Gate) Open(ctx context.Context, o registry.ViewOptions) (run func(context.Context), err error) {
	o.Keep = func(key string) bool { return !g.paths.IsDetail(key) }
	view, err := registry.OpenView(ctx, g.store, []string{g.paths.Prefix()}, o, func(s registry.Snapshot, _ []registry.Event) {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.snapshot = s
		pause.Signal(g.wake)
	})
	if err != nil {
		return nil, fmt.Errorf("read the state of the cut-over: %w", err)
	}
	return func(ctx context.Context) {
		defer view.Close()
		g.run(ctx)
	}, nil
}

// Side returns the state of the cut-over for a group, which says which side has the group. It returns
// nil if no cut-over concerns the group.
func (g *Gate) Side(group string) *Group {
	if g == nil {
		return nil
	}
	g.mu.Lock()
	snapshot := g.snapshot
	g.mu.Unlock()
	return g.paths.GroupIn(snapshot, 0, group)
}

// HasTaken reports whether a cut-over has moved a group to Muster. It works whether or not the daemon has --zookeeper-from.
func (g *Gate) HasTaken(group string) bool {
	if g == nil {
		return false
	}
	g.mu.Lock()
	s := g.snapshot
	g.mu.Unlock()
	kv, _ := s.Get(0, g.paths.Record(group))
	rec, _ := ParseRecord(kv) // the daemon that moves groups reports an unreadable record
	return rec.State == Here
}

// MayHaveCopies reports whether the daemons may have copied a group's offsets to Kafka. Unlike Estate.GetsCopies, it is
// also true for a group that "muster cutover ignore" matches. It works whether or not the daemon has --zookeeper-from.
func (g *Gate) MayHaveCopies(group string) bool {
	if g == nil {
		return false
	}
	g.mu.Lock()
	s := g.snapshot
	g.mu.Unlock()
	kvs := g.paths.keysForCopies(s, 0, group)
	return len(kvs) > 0 && g.paths.Parse(kvs).GetsCopies(group)
}

// Check returns ErrWaits if op must wait until Muster has taken the group. Otherwise it returns conditions for
// op's etcd transaction, which fail if the group's cut-over record changes first. Check does not ask for a take.
func (g *Gate) Check(group string, op authority.Op) ([]registry.Cond, error) {
	side := g.Side(group)
	if side != nil && !side.Facts(group).Allows(op) {
		return nil, ErrWaits
	}
	return side.Unchanged(), nil
}

// Ask asks the cut-over's coordinator to take a group. The returned channel is closed when the coordinator has
// answered, which may never happen. Callers that ask for the same group before the answer get the same channel.
func (g *Gate) Ask(group string) <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	q := g.waiting[group]
	if q == nil {
		if len(g.waiting) == maxWaiting {
			return nil
		}
		q = &question{until: time.Now().Add(answerWait), answered: make(chan struct{})}
		g.waiting[group] = q
		pause.Signal(g.wake)
	}
	return q.answered
}

// Admit decides whether a client that is not a member of a group may commit offsets, and returns the conditions for the
// commit's etcd transaction. If the old ZooKeeper has the group, Admit asks for a take, which succeeds if the group is
// idle. The error is an *authority.Objection if the commit is refused, or ErrWaits if the client should try again.
func (g *Gate) Admit(ctx context.Context, group string) ([]registry.Cond, error) {
	if conds, err := g.Check(group, authority.Commit); err == nil {
		return conds, nil
	}
	ctx, cancel := context.WithTimeout(ctx, gateWait)
	defer cancel()
	return admit(ctx, g.store, group, func() (*Group, error) { return g.Side(group), nil }, func() error { g.Ask(group); return nil })
}

// Begun reports whether a daemon must be elected to copy offsets to Kafka. That is so once a cut-over
// has begun, while a request to copy offsets is open, and after "muster cutover recommit" has run.
func (g *Gate) Begun() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.snapshot.WithPrefix(g.paths.Sources(), g.paths.Census(), g.paths.Records(), g.paths.Dir(DirRecopy), g.paths.Recommitted())) > 0
}

// Source returns the --zookeeper-from of some daemon, or "".
func (g *Gate) Source() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.paths.Parse(g.snapshot.WithPrefix(g.paths.Sources())).Source()
}

// AwaitOffsets waits until the registry has a group's current offsets, for a client that reads them without registering as a member.
// Such a client may have gone on committing to the old ZooKeeper after the take. AwaitOffsets returns ErrWaits if the wait times out.
func (g *Gate) AwaitOffsets(ctx context.Context, group string) error {
	if g == nil || g.hasOffsets(group) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, gateWait)
	defer cancel()
	select {
	case <-g.Ask(group):
	case <-ctx.Done():
	}
	if !g.hasOffsets(group) {
		return ErrWaits
	}
	return nil
}

// hasOffsets reports whether a client may read a group's offsets from the registry now. It may if no cut-over concerns the group,
// or if Muster has the group and has recently copied its commits from the old ZooKeeper. A taken group must not depend on that
// ZooKeeper, so the client need not wait for a recent copy if the cut-over's coordinator is missing or has reported a failure.
func (g *Gate) hasOffsets(group string) bool {
	side := g.Side(group)
	if side == nil || !side.Here() {
		return side == nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return time.Since(g.refreshed[group]) < refreshEvery || side.Outage != "" || side.Report.Blocked != ""
}

func (g *Gate) run(ctx context.Context) {
	var writes sync.WaitGroup
	defer writes.Wait()
	for {
		var tick <-chan time.Time
		unsent, waiting := g.review()
		for group, q := range unsent {
			writes.Go(func() { g.send(ctx, group, q) })
		}
		if waiting {
			tick = time.After(gateWait / 10)
		}
		select {
		case <-g.wake:
		case <-tick:
		case <-ctx.Done():
			return
		}
	}
}

// review removes the requests for takes that have been answered or have timed out, and returns the requests that are not sent yet.
func (g *Gate) review() (unsent map[string]*question, waiting bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now, unsent := time.Now(), map[string]*question{}
	if len(g.refreshed) >= maxWaiting {
		maps.DeleteFunc(g.refreshed, func(_ string, at time.Time) bool { return now.Sub(at) >= refreshEvery })
	}
	for group, q := range g.waiting {
		_, open := g.snapshot.Get(0, g.paths.Wanted(group))
		switch {
		case now.After(q.until):
			delete(g.waiting, group)
		case q.revision != 0 && g.snapshot.Revision >= q.revision && !open:
			delete(g.waiting, group)
			g.refreshed[group] = now
			close(q.answered)
		case !q.sent:
			q.sent, unsent[group] = true, q
		}
	}
	return unsent, len(g.waiting) > 0
}

func (g *Gate) send(ctx context.Context, group string, q *question) {
	ctx, cancel := context.WithTimeout(ctx, answerWait)
	defer cancel()
	res, err := g.store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put(g.paths.Wanted(group), nil, 0)}})
	g.mu.Lock()
	defer g.mu.Unlock()
	q.revision = res.Revision
	if err != nil {
		q.until = time.Time{} // the write of the key "wanted" has failed, so end this question now; the next client then writes the key again
	}
	pause.Signal(g.wake)
}
