package consumer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// storage chooses the stores for the consumer's offsets, from the configuration or by
// following the group's migration record. It reports the choice in a registry.StorageRecord
// beside the registration. The record never promises more than the consumer does: the
// consumer writes to a store before it reports that store, and withdraws a store from the
// record before it stops writing there. A migration can therefore advance as soon as all
// members report the new phase.
type storage struct {
	d       *driver
	fixed   bool
	inOne   map[offsets.Storage]offsets.Store
	topic   *offsets.Topic
	changed chan struct{} // holds a token when the committer should look
	telling chan struct{} // a lock, held while the StorageRecord is written and mode follows it

	compareOnce sync.Once // see compareStores

	mu       sync.Mutex
	mode     offsets.Storage // the stores in use; "" until they are known
	switches uint64          // how often a store was added that lacks the committed offsets
	lease    registry.LeaseID
	told     offsets.Storage // the mode in the StorageRecord under lease
	obeyed   int64           // the migration record's revision in the StorageRecord
	wanted   wanted
}

// wanted is what a migration record asks for.
type wanted struct {
	mode     offsets.Storage
	revision int64 // of the record, 0 if there is none
	seen     int64 // the store's revision when the record was read
}

func newStorage(d *driver) *storage {
	cfg := &d.c.cfg
	o := offsets.TopicOptions{Store: cfg.Store, Root: cfg.Root, Group: cfg.Group, Member: d.c.ID(),
		Backoff: cfg.ChannelBackoff, SocketTimeout: cfg.ChannelTimeout, Logger: d.log}
	s := &storage{d: d, changed: make(chan struct{}, 1), telling: make(chan struct{}, 1)}
	s.use(offsets.NewRegistry(cfg.Store, d.c.group), offsets.NewTopic(o))
	if mode := cfg.storage(); mode != "" {
		s.fixed = true
		s.begin(mode)
	}
	return s
}

func (s *storage) use(inRegistry offsets.Store, inTopic *offsets.Topic) {
	s.topic = inTopic
	s.inOne = map[offsets.Storage]offsets.Store{offsets.InRegistry: inRegistry, offsets.InTopic: inTopic, offsets.InBoth: offsets.NewDual(inRegistry, inTopic)}
}

// begin sets the first mode. mu must be held, unless s is not shared yet.
func (s *storage) begin(mode offsets.Storage) {
	s.mode = mode
	if mode != offsets.InRegistry {
		s.switches = 1
	}
}

// storage returns the configured stores, or "" if the group's migration record decides. As in
// Kafka 0.8, dual commit is on by default only for offsets in the topic. Kafka ignores the setting
// for the registry, so the rollback in its manual repeats records. Here it applies to both, and so
// also if it is the only setting.
func (c *Config) storage() offsets.Storage {
	dual := c.Storage == offsets.InTopic
	if c.Dual != nil {
		dual = *c.Dual
	}
	if dual {
		return offsets.InBoth
	}
	return c.Storage
}

func (s *storage) now() (offsets.Store, uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.inOne[cmp.Or(s.mode, offsets.InRegistry)], s.switches
}

// forReset returns the store for the offset of a reset. That is both stores while the
// consumer has not reached the group's phase, because the next owner may read either. record
// is the condition that the migration record is unchanged, or nil if the consumer does not
// follow it.
func (s *storage) forReset() (store offsets.Store, switches uint64, record *registry.Cond) {
	s.mu.Lock()
	defer s.mu.Unlock()
	mode := cmp.Or(s.mode, offsets.InRegistry)
	if s.fixed {
		return s.inOne[mode], s.switches, nil
	}
	if mode != cmp.Or(s.wanted.mode, mode) {
		mode = offsets.InBoth
	}
	unchanged := registry.ModifiedAt(s.d.c.group.Migration(), s.wanted.revision)
	return s.inOne[mode], s.switches, &unchanged
}

func (s *storage) inUse() offsets.Storage {
	s.mu.Lock()
	defer s.mu.Unlock()
	return cmp.Or(s.mode, offsets.InRegistry)
}

// Commit and Since call the stores that are in use now.
func (s *storage) Commit(ctx context.Context, commits []offsets.Commit) ([]offsets.Outcome, error) {
	store, _ := s.now()
	return store.Commit(ctx, commits)
}

func (s *storage) Since(ctx context.Context) (int64, error) {
	store, _ := s.now()
	return store.Since(ctx)
}

func (s *storage) Close() error { return s.topic.Close() }

// remote reports whether commits go to a daemon.
func (s *storage) remote() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mode == offsets.InBoth || s.mode == offsets.InTopic
}

// limit returns the timeout of one call.
func (s *storage) limit() time.Duration {
	if s.remote() {
		return s.remoteLimit()
	}
	return max(callLimit, s.d.c.cfg.SessionTimeout)
}

// remoteLimit returns the timeout of a call that involves the group's coordinator.
func (s *storage) remoteLimit() time.Duration {
	const lookup = 5 * time.Second
	return s.d.c.cfg.ChannelTimeout + lookup
}

// pause returns the time to wait before a failed commit is retried.
func (s *storage) pause(backoff *pause.Backoff) time.Duration {
	if s.remote() {
		return s.d.c.cfg.ChannelBackoff
	}
	return backoff.Next()
}

// prepare writes the StorageRecord to st before the consumer registers under lease. Unless the
// stores are configured, it first reads the group's migration record.
func (s *storage) prepare(ctx context.Context, st registry.Store, lease registry.LeaseID) error {
	if !s.fixed {
		if err := s.read(ctx); err != nil {
			return err
		}
	}
	return s.announce(ctx, st, lease)
}

// announce is prepare for a caller that has just read the migration record.
func (s *storage) announce(ctx context.Context, st registry.Store, lease registry.LeaseID) error {
	select {
	case s.telling <- struct{}{}:
		defer func() { <-s.telling }()
	case <-ctx.Done():
		return ctx.Err()
	}
	s.mu.Lock()
	switch {
	case s.mode == "":
		s.begin(s.wanted.mode)
	case !s.fixed && lease != s.lease && s.mode != s.wanted.mode:
		// Under a new lease the consumer owns nothing, so no offset needs copying. And the
		// group may have moved on while the consumer had no lease.
		s.mode = s.wanted.mode
		s.switches++
	}
	mode, obeyed, want := s.mode, s.obeyed, s.wanted
	s.mu.Unlock()
	if mode == want.mode {
		obeyed = want.revision
	}
	// The committer does nothing while there is no lease, so wake it.
	defer pause.Signal(s.changed)
	return s.tell(ctx, st, lease, mode, obeyed, want)
}

// read loads the group's migration record.
func (s *storage) read(ctx context.Context) error {
	kv, revision, err := registry.GetKey(ctx, s.d.store, s.d.c.group.Migration())
	if err != nil {
		return fmt.Errorf("read where the group keeps its offsets: %w", err)
	}
	s.learn(kv, revision)
	return nil
}

// learn takes the migration record as it was at revision. kv is nil if there is none.
func (s *storage) learn(kv *registry.KV, revision int64) {
	if s.fixed {
		return
	}
	w := wanted{mode: offsets.InRegistry, seen: revision}
	var unreadable error
	if kv != nil {
		var rec registry.MigrationRecord
		rec, unreadable = registry.ParseMigration(*kv)
		w.mode, w.revision = offsets.Storage(rec.Phase), kv.ModRevision
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if revision < s.wanted.seen {
		return
	}
	if unreadable != nil || w.mode == "" { // keep the current mode; at the start use both stores, so that no offset is missed
		w.mode = cmp.Or(s.mode, offsets.InBoth)
	}
	if unreadable != nil && w.revision != s.wanted.revision {
		s.d.log.Warn("migration record is not readable", "error", unreadable)
	}
	if w.mode != s.wanted.mode || w.revision != s.wanted.revision { // each join brings the record again
		pause.Signal(s.changed)
	}
	s.wanted = w
}

// forgetRevision makes learn accept a record of any revision.
func (s *storage) forgetRevision() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wanted.seen = 0
}

// forgetLease keeps the committer from reporting the stores until the next prepare.
func (s *storage) forgetLease() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lease = 0
}

// errRecordChanged means that the migration record has changed since the consumer read it.
var errRecordChanged = errors.New("the group's migration record has changed")

// tell writes the consumer's StorageRecord, unless the migration record has changed. It
// writes nothing if another process is registered under the consumer's id.
func (s *storage) tell(ctx context.Context, st registry.Store, lease registry.LeaseID, mode offsets.Storage, obeyed int64, want wanted) error {
	group := s.d.c.group
	rec := registry.StorageRecord{Version: 1, Offsets: string(mode), Follows: !s.fixed, Revision: obeyed, Time: strconv.FormatInt(time.Now().UnixMilli(), 10)}
	if cfg := &s.d.c.cfg; !cfg.ManualCommit {
		rec.CommitMillis = cfg.CommitInterval.Milliseconds()
	}
	value, err := registry.Encode(rec)
	if err != nil {
		return err
	}
	id := group.ID(s.d.c.ID())
	put := []registry.Op{registry.Put(group.Storage(s.d.c.ID()), value, lease)}
	t := registry.Txn{Then: []registry.Op{
		registry.Nested(registry.Txn{If: []registry.Cond{registry.Absent(id)}, Then: put,
			Else: []registry.Op{registry.Nested(registry.Txn{If: []registry.Cond{registry.HeldBy(id, lease)}, Then: put})}}),
		registry.Nested(group.BeginSince(time.Now())), // the group's offsets cannot tell its age, since they go with their topics
	}}
	if !s.fixed {
		t.If = []registry.Cond{registry.ModifiedAt(group.Migration(), want.revision)}
	}
	res, err := st.Txn(ctx, t)
	switch {
	case err != nil:
		return fmt.Errorf("report the consumer's offset store: %w", err)
	case !res.Succeeded:
		return errRecordChanged
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lease, s.told, s.obeyed = lease, mode, obeyed
	return nil
}

// follow moves the consumer to the phase in the group's migration record, and reports whether
// it has arrived. It runs between two commits. On the way from one store to the other, the
// consumer uses both.
func (c *committer) follow() bool {
	s := c.d.storage
	for !s.fixed {
		s.mu.Lock()
		mode, told, obeyed, lease, want := s.mode, s.told, s.obeyed, s.lease, s.wanted
		s.mu.Unlock()
		switch {
		case lease == 0 || mode == want.mode && told == mode && obeyed == want.revision && c.carried():
			return true // arrived, or not registered yet: prepare will report the mode
		case mode != want.mode && mode != offsets.InBoth:
			s.widen(want)
		case !c.carried():
			for range 2 { // the first attempt may only learn the revision of the registry's offset
				c.commit(c.d.table.all())
			}
			if !c.carried() {
				return false
			}
		case mode == want.mode:
			if !s.step(mode, told, mode, want.revision, want) {
				return false
			}
		case told != mode:
			if !s.step(mode, told, mode, obeyed, want) {
				return false
			}
		default:
			if !s.step(mode, told, want.mode, want.revision, want) {
				return false
			}
		}
	}
	return true
}

// widen uses both stores from now on.
func (s *storage) widen(want wanted) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.d.log.Info("offsets are kept in both stores from now on", "were", s.mode, "to", want.mode, "rev", want.revision)
	s.mode = offsets.InBoth
	s.switches++
}

// step reports the mode next to the group, and then switches to it. It does nothing if mode
// or told is out of date.
func (s *storage) step(mode, told, next offsets.Storage, obeyed int64, want wanted) bool {
	ctx, cancel := context.WithTimeout(s.d.sessionContext(), callLimit)
	defer cancel()
	select {
	case s.telling <- struct{}{}:
		defer func() { <-s.telling }()
	case <-ctx.Done():
		return false
	}
	s.mu.Lock()
	lease, same := s.lease, s.lease != 0 && s.mode == mode && s.told == told
	s.mu.Unlock()
	if !same {
		return true // follow reads the state again
	}
	err := s.tell(ctx, s.d.store, lease, next, obeyed, want)
	if errors.Is(err, errRecordChanged) {
		err = s.read(ctx)
	} else if err == nil && next != mode {
		s.mu.Lock()
		s.mode = next
		s.mu.Unlock()
		s.d.log.Info("offsets are kept in one store from now on", "offsets", next, "rev", want.revision)
	}
	if err != nil && s.d.sessionContext().Err() == nil {
		s.d.log.Warn("cannot report the consumer's offset store, trying again", "offsets", next, "error", err)
	}
	return err == nil
}

// carried reports whether every store in use has the committed offsets of all owned
// partitions.
func (c *committer) carried() bool {
	for _, o := range c.d.table.all() {
		if o.begun() && c.owed(o) {
			return false
		}
	}
	return true
}

// owed reports whether a store was added after the delivery's last commit. The offset must be
// copied there even if the partition is idle, which Kafka 0.8 failed to do.
func (c *committer) owed(o *delivery) bool {
	_, switches := c.d.storage.now()
	offset, _ := c.toCarry(o)
	return o.carried != switches && c.d.storage.remote() && offset != offsets.None
}

// toCarry returns the offset to copy for a delivery that has nothing new to commit.
func (c *committer) toCarry(o *delivery) (int64, offsets.Epoch) {
	next, epoch, ordered := o.nextSince(o.ordered)
	if automatic := !c.d.c.cfg.ManualCommit && !ordered; automatic || next == offsets.None {
		return next, epoch
	}
	return o.committed.Offset, o.committedEpoch
}
