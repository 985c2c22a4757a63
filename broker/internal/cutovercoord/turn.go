package cutovercoord

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/registry"
)

// newTurn gathers the facts of a group at Muster. The error is about its record.
func (t *term) newTurn(ctx context.Context, g *group) (*turn, error) {
	u := &turn{term: t, ctx: ctx, name: g.name, keys: t.opts.Root.Group(g.name), group: g}
	u.old, u.topics = t.current()
	t.mu.Lock()
	if g.found && g.watchedOn == nil {
		g.blocker = true
	}
	g.found = false
	t.mu.Unlock()
	s := t.view.Snapshot()
	u.revision, u.blocker = s.Revision, g.blocker

	kv, _ := s.Get(viewCutover, t.paths.Record(g.name))
	record, errRecord := cutover.ParseRecord(kv)
	u.record, u.recordAt, u.inState = record, kv.ModRevision, g.record.age(kv.ModRevision)
	u.here = keys.Parse(t.opts.Root, g.name, s.WithPrefix(u.keys.Prefix()))
	u.Facts = u.here.Authority(g.name, nil, keys.Unregistered{}) // commit compares the record
	u.InZooKeeper = record.State != cutover.Here
	u.Upstream = authority.Answered("") // nextStep asks Kafka before a return
	if kv, exists := s.Get(viewCutover, t.paths.Wanted(g.name)); exists {
		u.wantedAt, u.Wanted = kv.ModRevision, g.wanted.age(kv.ModRevision) < cutover.WantedFor
	}
	var request cutover.Request
	kv, _ = s.Get(viewCutover, t.paths.Request(g.name))
	if json.Unmarshal(kv.Value, &request) == nil && request.Refused == "" && slices.Contains([]string{cutover.ActionTake, cutover.ActionReturn, cutover.ActionInquire}, request.Action) {
		u.ignoreReaders = request.IgnoreReaders
		u.request, u.requestAt, u.requestLease = request.Action, kv.ModRevision, kv.Lease
	}

	kv, _ = s.Get(viewCutover, t.paths.Copies(g.name))
	copies := cutover.ParseCopies(kv)
	u.copied = copies.Seen
	u.mayRestart = copies.AtKafka && (copies.RestingSince.IsZero() || time.Since(copies.RestingSince) < restartLimit)
	u.reported, _ = s.Get(viewCutover, t.paths.Report(g.name))

	u.latecomers = cmp.Or(firstCreation(u.here.IDs), firstCreation(s.WithPrefix(u.keys.Owners()))) > firstCreation(s.WithPrefix(t.paths.Sources()))
	u.Stubborn = u.request == cutover.ActionReturn && slices.ContainsFunc(u.here.IDs, func(kv registry.KV) bool {
		rec, client := keys.ParseZooKeeperMember(kv)
		return client != keys.ClientJVM || len(rec.Strategy) > 0 // only Muster's members name strategies
	})
	if u.Migrating {
		u.migratedMs, _ = strconv.ParseInt(u.here.Migration.Record.Time, 10, 64)
	}
	if u.runsHere() || u.Wanted {
		g.used = time.Time{}
	} else if g.used.IsZero() {
		g.used = time.Now()
	} else {
		u.idle = time.Since(g.used)
	}
	var err error
	u.path, err = oldzk.GroupPath(g.name)
	u.impossible = err != nil
	if errRecord != nil {
		return u, fmt.Errorf("%w; delete the key, so that the group is taken again", errRecord)
	}
	return u, nil
}

// firstCreation returns the create revision of the oldest key, or 0.
func firstCreation(kvs []registry.KV) (revision int64) {
	for _, kv := range kvs {
		revision = min(cmp.Or(revision, kv.CreateRevision), kv.CreateRevision)
	}
	return revision
}

// current returns the session and the topics. It indexes these without the term's lock, because
// the view calls noteChanges under its own.
func (t *term) current() (ZooKeeper, *keys.Topics) {
	t.indexing.Lock()
	defer t.indexing.Unlock()
	t.mu.Lock()
	session, due := t.session, t.topicsDue
	t.topicsDue = false
	t.mu.Unlock()
	if due {
		t.topics = keys.IndexTopics(t.opts.Root, t.view.Snapshot().Under(viewTopics), t.topics)
	}
	return session, t.topics
}

// readConsumers adds the facts of the old ZooKeeper. It asks only after the group's watch has fired.
func (t *turn) readConsumers() error {
	if t.impossible {
		return nil
	}
	g := t.group
	t.mu.Lock()
	watched, outage := g.watchedOn == t.old, t.outage
	g.watchedOn = t.old
	t.mu.Unlock()
	if t.old == nil {
		if outage != nil && t.request != "" {
			return t.answer(outage.Error())
		}
		return nil
	}
	if !watched {
		unwatch := func(wake bool) {
			t.mu.Lock()
			defer t.mu.Unlock()
			if g.watchedOn == t.old {
				g.watchedOn = nil
			}
			if wake && t.groups[g.name] == g {
				t.wakeLocked(g.name)
			}
		}
		names, err := t.old.Watch(t.idsPath(), func() { unwatch(true) })
		if err == nil {
			err = t.readRegistrations(names)
		}
		if err != nil {
			unwatch(false)
			return err
		}
		g.permitted = false
		g.covered = nil // a consumer that has lost its session deletes the owner nodes that it had
	}
	t.known, t.OldConsumers, t.blocker = true, len(g.consumers), g.blocker
	t.foreign = t.blocker && cutover.IsForeign(g.blockerName, t.opts.ClusterID(), t.record.State)
	t.unnamed = t.blocker && g.blockerName != cutover.BlockerName(t.opts.ClusterID())
	return nil
}

func (t *turn) readRegistrations(names []string) error {
	g, blocker := t.group, slices.Index(names, cutover.BlockerID(t.name))
	if blocker >= 0 {
		ids, err := oldzk.Read(t.old, t.idsPath())
		if err != nil {
			return err
		}
		g.blockerName, names = string(ids.Value), slices.Delete(names, blocker, blocker+1)
	}
	live, inert, err := oldzk.WithSession(t.old, t.idsPath(), names)
	g.blocker, g.inert = blocker >= 0, inert
	g.consumers, g.strays = slices.Sorted(maps.Keys(live)), nil
	for _, value := range live {
		g.strays = append(g.strays, registry.KV{Value: value})
	}
	return err
}

// nextStep decides. It looks for readers that never register, and for consumers at Kafka, only if they
// matter, because the view shows neither.
func (t *turn) nextStep() (next step, refusal string, _ error) {
	next, refusal = decide(t.facts)
	if t.record.State != cutover.Here || !next.leaves() || t.ignoreReaders {
		return next, refusal, nil
	}
	u, err := keys.ReadReaders(t.ctx, t.opts.Store, t.opts.Root, t.name, time.Now())
	if err != nil {
		return stepNone, "", err
	}
	found := t.here.Authority(t.name, nil, u)
	t.Reader, t.Guards = found.Reader, found.Guards
	if next == stepBeginReturn {
		clients, err := t.opts.ClientsAtKafka(t.ctx, t.name)
		if err != nil {
			return stepNone, "", err
		}
		t.Upstream = authority.Answered(clients)
		t.awaitsKafka = clients != ""
	}
	next, refusal = decide(t.facts)
	return next, refusal, nil
}

// report publishes what keeps the group from running on one side alone. failure is the error of its step.
func (t *turn) report(failure error) error {
	g := t.group
	var r cutover.Report
	if t.known && t.OldConsumers > 0 && t.relevant() {
		r.Members, r.IDs = t.OldConsumers, g.consumers[:min(t.OldConsumers, cutover.MaxReported)]
		r.Unread = t.unreadTopics()
	}
	var ops []registry.Op
	if failure != nil && failure != errChanged && time.Since(g.failing) >= reportAfter {
		r.Blocked = safetext.Abridge(failure.Error(), maxReason)
		if errors.Is(failure, zk.ErrNoAuth) {
			r.Blocked += "; let everybody read and write that node"
		}
		// A move that waits for an owner has a limit of its own.
		if _, waits := errors.AsType[ownedError](failure); !waits || t.OldConsumers == 0 {
			ops = t.refuse(r.Blocked)
		}
	}
	var was cutover.Report
	_ = json.Unmarshal(t.reported.Value, &was)                                               // an unreadable one is replaced
	if t.record.State == cutover.Here && was.Since != "" && was.Since < t.record.Timestamp { // both have 13 digits
		was.Since = t.record.Timestamp // those who were left behind are strays only from then on
	}
	r.Version, r.Since = 1, cmp.Or(was.Since, strconv.FormatInt(time.Now().UnixMilli(), 10))
	value, _ := registry.Encode(r) // it holds only text and numbers
	switch empty := r.Members == 0 && r.Blocked == ""; {
	case empty && t.reported.Key != "":
		ops = append(ops, registry.Delete(t.reported.Key))
	case !empty && (string(value) != string(t.reported.Value) || t.reported.Lease != t.lease):
		ops = append(ops, registry.Put(t.paths.Report(g.name), value, t.lease))
	case len(ops) == 0:
		return nil
	}
	revision, err := t.commit(registry.Txn{Then: ops})
	if err != nil {
		return err
	}
	if t.reported.Key == "" {
		g.written = revision // or the next turn would date the report again
	}
	if r.Blocked != "" && r.Blocked != was.Blocked {
		t.log.Warn("cut-over of a group is blocked", "group", g.name, "error", r.Blocked)
	}
	if r.Blocked == "" && was.Blocked != "" {
		t.log.Info("cut-over of a group is no longer blocked", "group", g.name)
	}
	if r.Members > 0 && was.Members == 0 {
		t.log.Info("group has consumers in ZooKeeper", "group", g.name, "consumers", r.Members, "members_here", len(t.Members), "state", t.record.State)
	}
	return nil
}
