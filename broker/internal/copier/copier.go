package copier

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

const (
	// copyEvery is how often the copier updates the copies in Kafka of offsets that have merely advanced.
	copyEvery = time.Minute
	// The copier compares all groups with Kafka periodically. Between two such rounds it pauses for
	// sweepCost times the number of groups, but at least for minSweep and at most for copyEvery.
	minSweep, sweepCost = 5 * time.Second, 30 * time.Millisecond
	// gatherPause is how long the copier waits before each comparison with Kafka, so that one comparison
	// handles a burst of registry changes.
	gatherPause = 50 * time.Millisecond
)

// These constants are the indexes of the key prefixes that the elected copier watches in the registry.
const (
	viewCutover = iota
	viewGroups
)

// Keep returns a filter that reports true for the registry keys that the copier must watch.
func Keep(root registry.Root) func(key string) bool {
	paths, groups := cutover.In(root), root.Groups()
	prefixes := []string{paths.Sources(), paths.Census()}
	for _, dir := range []string{cutover.DirRecords, cutover.DirPending, cutover.DirIgnored, cutover.DirCopies, cutover.DirRecopy, cutover.DirWanted} {
		prefixes = append(prefixes, paths.Dir(dir))
	}
	return func(key string) bool {
		if path, ok := strings.CutPrefix(key, groups); ok {
			_, path, _ = strings.Cut(path, "/")
			return strings.HasPrefix(path, "ids/") || path == "protocol" || path == "mixed" || path == "migration"
		}
		return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
	}
}

// Options configure a Copier. All fields are required.
type Options struct {
	BrokerID int32
	Kafka    *upstream.Cluster
	Holds    *holds.Holds
	Gate     *cutover.Gate
	// Address is this daemon's own address. Dialer opens connections to any daemon of the cluster.
	Address string
	Dialer  client.Dialer
	// Session returns the daemon's newest session.
	Session func() *registry.Session

	Store registry.Store
	// ViewStore is the store through which the copier watches the registry. It has the same data as Store,
	// but may omit the keys that the filter from Keep rejects.
	ViewStore registry.Store
	Root      registry.Root
	Logger    *slog.Logger
}

// A Copier copies the offsets of groups to Kafka while its daemon is elected for that job. The methods
// other than Run work on every daemon, elected or not.
type Copier struct {
	opts     Options
	paths    cutover.Paths
	logs     logs
	silent   atomic.Pointer[time.Time] // when Rescue last timed out waiting for Kafka
	checked  checked
	warnings *rate.Limiter
}

// New returns a Copier. The caller must Run it.
func New(o Options) *Copier {
	return &Copier{opts: o, paths: cutover.In(o.Root), warnings: rate.NewLimiter(1, 10),
		logs: logs{kafka: o.Kafka, client: o.Kafka.NewClient(), asking: make(chan struct{}, 1), topics: map[string]topicLogs{}}}
}

// Run takes part in the election of the daemon that copies offsets, and copies them while this daemon
// is elected. It does nothing until a cut-over has begun, and returns when ctx ends.
func (c *Copier) Run(ctx context.Context) {
	defer c.logs.client.Close()
	for ok := true; ok; ok = pause.Sleep(ctx, time.Second) {
		if !c.opts.Gate.Begun() {
			continue
		}
		if err := cutover.Lead(ctx, c.opts.Session(), c.paths.Copier(), c.opts.BrokerID, c.runTerm); err != nil {
			c.noteAttempt(ctx, starting, err)
		}
	}
}

// These subjects are the copier's work for all groups, in the reports of lasting failures.
var (
	starting  = retrylog.Work("starting to copy offsets to Kafka")
	listing   = retrylog.Work("listing the groups whose offsets are copied to Kafka")
	gathering = retrylog.Work("reading the offsets that are copied to Kafka")
	answering = retrylog.Work("answering a request to copy offsets to Kafka")
)

// noteAttempt notes the outcome of work that the copier repeats, unless ctx has cut that work short.
func (c *Copier) noteAttempt(ctx context.Context, s retrylog.Subject, err error) {
	if ctx.Err() == nil {
		c.opts.Kafka.NoteAttempt(s, err)
	}
}

// A term holds the state that this daemon needs while it is the elected copier. Each election starts a new term.
type term struct {
	*Copier
	own          *registry.Ownership
	view         *registry.View
	coordinators *client.Cluster
	tool         *groupapi.Client
	sightings    map[string]*sighting
	copiedAll    time.Time // when the copier last began to bring the copies of all groups fully up to date

	woken chan struct{}
	mu    sync.Mutex
	due   map[string]bool
	asked map[string]int64 // the etcd revision of each group's key in wanted/, until the copier next reads the group's offsets
}

func (c *Copier) runTerm(ctx context.Context, own *registry.Ownership) (err error) {
	t := &term{Copier: c, own: own, sightings: map[string]*sighting{}, woken: make(chan struct{}, 1), due: map[string]bool{}, asked: map[string]int64{}}
	if t.coordinators, err = c.opts.Dialer.NewCluster([]string{c.opts.Address}, private.ClientMigrate, false); err != nil {
		return err
	}
	defer t.coordinators.Close()
	if t.tool, err = groupapi.Open(c.opts.Dialer, c.opts.Address); err != nil {
		return err
	}
	defer t.tool.Close()
	root := c.opts.Root
	prefixes := []string{viewCutover: c.paths.Prefix(), viewGroups: root.Groups()}
	if t.view, err = registry.OpenView(ctx, c.opts.ViewStore, prefixes, registry.ViewOptions{Keep: Keep(root), Logger: c.opts.Logger}, t.noteChanges); err != nil {
		return fmt.Errorf("read the groups: %w", err)
	}
	defer t.view.Close()
	c.noteAttempt(ctx, starting, nil)
	return t.run(ctx)
}

// run is the main loop of the elected copier. It returns when ctx ends, or when this daemon cannot
// reach Kafka, so that another daemon can be elected.
func (t *term) run(ctx context.Context) error {
	sweep := time.NewTimer(minSweep)
	defer sweep.Stop()
	t.copiedAll = time.Now()
	for pause.Sleep(ctx, gatherPause) {
		var err error
		select {
		case <-ctx.Done():
		case <-t.woken:
			err = t.copyChangedGroups(ctx)
		case <-sweep.C:
			var next time.Duration
			next, err = t.sweepAllGroups(ctx)
			if errors.Is(err, errResign) {
				return err
			}
			sweep.Reset(next)
		}
		t.noteAttempt(ctx, answering, t.answerRequests(ctx))
		if err != nil && ctx.Err() == nil {
			t.opts.Logger.Debug("cannot compare offsets with Kafka's, trying again", "error", err)
		}
	}
	return nil
}

// copyChangedGroups updates the copies in Kafka for the groups whose changes in the registry noteChanges has noticed.
func (t *term) copyChangedGroups(ctx context.Context) error {
	t.mu.Lock()
	due := slices.Sorted(maps.Keys(t.due))
	clear(t.due)
	t.mu.Unlock()
	return cmp.Or(t.pass(ctx, t.served(due), allWrites), t.withdraw(ctx, due))
}

// errResign makes this daemon give up the job of copying offsets, so that a daemon which can reach Kafka is elected.
var errResign = errors.New("this daemon does not reach Kafka")

// sweepAllGroups compares the offsets of all groups with Kafka's. The copier must poll in this way, because the
// registry has no event for what Kafka's own clients do. next is how long to wait before calling sweepAllGroups again.
func (t *term) sweepAllGroups(ctx context.Context) (next time.Duration, err error) {
	names := t.served(t.recorded())
	next = min(max(time.Duration(len(names))*sweepCost, minSweep), copyEvery)
	if time.Since(t.copiedAll) < copyEvery {
		return next, t.pass(ctx, names, urgentWrites)
	}
	t.copiedAll = time.Now()
	maps.DeleteFunc(t.sightings, func(_ string, s *sighting) bool { return s == nil || time.Since(s.at) > 2*copyEvery })
	names, err = t.allGroups(ctx)
	t.noteAttempt(ctx, listing, err)
	err = cmp.Or(t.pass(ctx, t.served(names), allWrites), err)
	if down := t.opts.Kafka.Up(); down != nil {
		return next, fmt.Errorf("%w: %w", errResign, down)
	}
	return next, cmp.Or(err, t.withdraw(ctx, t.recorded()))
}

// noteChanges receives the changes in the registry, and schedules a group for a comparison with Kafka when its cut-over record
// or its phase changes, when its last member leaves, or when a worker asks. It also schedules the group when a member registers, in three cases:
// the group was unused, it last ran at Kafka, or it has stopped reading some topic, which the new member may read again.
func (t *term) noteChanges(s registry.Snapshot, events []registry.Event) {
	for _, e := range events {
		switch dir, name, _ := t.paths.Locate(e.Key); dir {
		case cutover.DirRecords:
			t.wake(name)
		case cutover.DirWanted:
			if kv, _ := s.Get(viewCutover, t.paths.Copies(name)); !e.Deleted && cutover.ParseCopies(kv).AtKafka {
				t.noteQuestion(name, e.ModRevision)
			}
		case cutover.DirRecopy:
			pause.Signal(t.woken)
		case "":
			at := t.opts.Root.Locate(e.Key)
			emptied := e.Deleted && len(s.WithPrefix(t.opts.Root.Group(at.Group).IDs())) == 0
			kv, _ := s.Get(viewCutover, t.paths.Copies(at.Group))
			c := cutover.ParseCopies(kv)
			tellsMore := c.AtKafka || !c.RestingSince.IsZero() || len(c.Reading.Former) > 0
			if at.Group != "" && (emptied || at.Kind != registry.KindMember || tellsMore) {
				t.wake(at.Group)
			}
		}
	}
}

func (t *term) wake(group string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.due[group] = true
	pause.Signal(t.woken)
}

// noteQuestion schedules a group for a comparison with Kafka, because a worker has asked for one at the given etcd revision.
func (t *term) noteQuestion(group string, revision int64) {
	t.mu.Lock()
	t.asked[group] = revision
	t.mu.Unlock()
	t.wake(group)
}

// takeQuestion returns the revision that noteQuestion has noted for a group, or 0, and forgets it. A worker that gets no answer asks again.
func (t *term) takeQuestion(group string) int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	revision := t.asked[group]
	delete(t.asked, group)
	return revision
}

func (t *term) snapshotAt(ctx context.Context, revision int64) (registry.Snapshot, error) {
	ctx, cancel := context.WithTimeout(ctx, writeLimit)
	defer cancel()
	err := t.view.CatchUp(ctx, revision)
	return t.view.Snapshot(), err
}

// answerRequests carries out the requests that commands and consumers have written to the registry for the copier, such as "copy these
// groups now". It deletes the key of a request that has succeeded, and writes the reason into the key of a request that has failed.
func (t *term) answerRequests(ctx context.Context) error {
	for _, kv := range t.view.Snapshot().WithPrefix(t.paths.Dir(cutover.DirRecopy)) {
		var r cutover.Request
		if json.Unmarshal(kv.Value, &r) != nil || r.Refused != "" {
			continue
		}
		answer := registry.Delete(kv.Key)
		if err := t.carryOut(ctx, r); err != nil {
			r.Refused = safetext.Abridge(err.Error(), maxProblem)
			answer = cutover.Put(kv.Key, r, kv.Lease)
		}
		if err := t.commit(ctx, cutover.IfUnchanged(answer, kv.ModRevision)); err != nil {
			return err
		}
	}
	return nil
}

func (t *term) carryOut(ctx context.Context, r cutover.Request) (err error) {
	if r.Action == cutover.ActionCopy && len(r.Groups) == 0 {
		if r.Groups, err = t.allGroups(ctx); err != nil {
			return err
		}
	}
	names := t.served(r.Groups)
	switch err := t.pass(ctx, names, allWrites); {
	case err != nil || r.Action == cutover.ActionCopy:
		return err
	case r.Action != cutover.ActionRecommit && r.Action != cutover.ActionExpire, len(r.Groups) != 1:
		return fmt.Errorf("unknown action %.40q", r.Action)
	}
	return cmp.Or(t.recommit(ctx, r.Groups[0], r.Action == cutover.ActionRecommit), t.pass(ctx, names, allWrites))
}

// commit applies op to the registry, on condition that this daemon is still the one that is elected to copy offsets.
func (t *term) commit(ctx context.Context, op registry.Op) error {
	ctx, cancel := context.WithTimeout(ctx, writeLimit)
	defer cancel()
	switch res, err := t.opts.Store.Txn(ctx, registry.Txn{If: []registry.Cond{t.own.Fence()}, Then: []registry.Op{op}}); {
	case err != nil:
		return fmt.Errorf("write to the registry: %w", err)
	case !res.Succeeded:
		return errors.New("another daemon copies the offsets now")
	}
	return nil
}
