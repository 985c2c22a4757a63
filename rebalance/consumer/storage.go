package consumer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// storage is where the consumer keeps its offsets: where it was told to, or where the
// group's migration record says, live. It tells the group in a key beside the
// registration, and what it tells is never more than what it does: it writes to a store
// before it tells so, and tells that it will not before it stops. So a group can be moved
// on when all members tell that they have come along.
type storage struct {
	d       *driver
	fixed   bool
	inOne   map[offsets.Storage]offsets.Store
	topic   *offsets.Topic
	changed chan struct{} // holds a token when the committer should look
	telling chan struct{} // takes a token while the group is told, and what is used follows

	mu       sync.Mutex
	mode     offsets.Storage // what is used; "" before it is known
	switches uint64          // how often a store came in that lacks what is committed
	lease    registry.LeaseID
	told     offsets.Storage // under the lease
	obeyed   int64           // the revision of the record that was told of
	wanted   wanted
}

// wanted is what a migration record asks for.
type wanted struct {
	mode     offsets.Storage
	revision int64 // of the record, 0 if there is none
	seen     int64 // when it stood like that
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

// begin says, with mu held or before anybody else knows of it, where offsets are kept
// from the first on.
func (s *storage) begin(mode offsets.Storage) {
	s.mode = mode
	if mode != offsets.InRegistry {
		s.switches = 1
	}
}

// storage is where the configuration says that offsets are kept; "" where that is the
// group's matter. As in 0.8, dual commit is on unless it is turned off, and means
// nothing where offsets are in the registry.
func (c *Config) storage() offsets.Storage {
	if c.Storage == offsets.InTopic && (c.Dual == nil || *c.Dual) {
		return offsets.InBoth
	}
	return c.Storage
}

func (s *storage) now() (offsets.Store, uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.inOne[cmp.Or(s.mode, offsets.InRegistry)], s.switches
}

// forReset is where the offset of a reset goes: into both stores while this consumer has
// not come to where the group's record says, since the next owner may read either. record
// holds as long as that is so; nil where the record does not matter.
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

// remote tells whether a broker has to answer.
func (s *storage) remote() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mode == offsets.InBoth || s.mode == offsets.InTopic
}

// limit bounds one call.
func (s *storage) limit() time.Duration {
	if s.remote() {
		return s.d.c.cfg.ChannelTimeout + callLimit
	}
	return callLimit
}

// pause is what a commit that failed is made again after.
func (s *storage) pause() time.Duration {
	if s.remote() {
		return s.d.c.cfg.ChannelBackoff
	}
	return commitPause
}

// prepare tells the group how this consumer keeps its offsets, before it registers under
// a lease. The first time it learns that from the group.
func (s *storage) prepare(ctx context.Context, lease registry.LeaseID) error {
	if !s.fixed {
		if err := s.read(ctx); err != nil {
			return err
		}
	}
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
		// Under a new lease nothing is owned that would have to be carried; and while there
		// was none, nobody has waited for this member: what it used may be out of date.
		s.mode = s.wanted.mode
		s.switches++
	}
	mode, obeyed, want := s.mode, s.obeyed, s.wanted
	s.mu.Unlock()
	if mode == want.mode {
		obeyed = want.revision
	}
	// Who looked before there was a lease has left it to this.
	defer pause.Signal(s.changed)
	return s.tell(ctx, lease, mode, obeyed, want)
}

// read learns what the group's migration record says.
func (s *storage) read(ctx context.Context) error {
	kv, revision, err := registry.GetKey(ctx, s.d.store, s.d.c.group.Migration())
	if err != nil {
		return fmt.Errorf("read where the group keeps its offsets: %w", err)
	}
	s.learn(kv, revision)
	return nil
}

// learn takes note of the record, nil if there is none, as it stands at a revision.
func (s *storage) learn(kv *registry.KV, revision int64) {
	if s.fixed {
		return
	}
	w := wanted{mode: offsets.InRegistry, seen: revision}
	if kv != nil {
		w.revision = kv.ModRevision
		rec, err := registry.ParseMigration(*kv)
		w.mode = offsets.Storage(rec.Phase)
		if err != nil {
			s.d.log.Warn("migration record is not readable", "error", err)
			w.mode = ""
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if revision < s.wanted.seen {
		return
	}
	if w.mode == "" { // what is used now is right, and to begin with nothing must be missed
		w.mode = cmp.Or(s.mode, offsets.InBoth)
	}
	s.wanted = w
	pause.Signal(s.changed)
}

// forgetRevision makes learn accept a record of any revision.
func (s *storage) forgetRevision() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wanted.seen = 0
}

// errRecordChanged: the migration record is not what was obeyed any more.
var errRecordChanged = errors.New("the group's migration record has changed")

// tell writes how this consumer keeps its offsets, unless the record that says so has
// changed. A key of another process that has the id is left alone.
func (s *storage) tell(ctx context.Context, lease registry.LeaseID, mode offsets.Storage, obeyed int64, want wanted) error {
	group := s.d.c.group
	value, err := registry.Encode(registry.StorageRecord{Version: 1, Offsets: string(mode), Follows: !s.fixed, Revision: obeyed,
		Time: strconv.FormatInt(time.Now().UnixMilli(), 10)})
	if err != nil {
		return err
	}
	id := group.ID(s.d.c.ID())
	put := []registry.Op{registry.Put(group.Storage(s.d.c.ID()), value, lease)}
	t := registry.Txn{Then: []registry.Op{
		registry.Nested(registry.Txn{If: []registry.Cond{registry.Absent(id)}, Then: put,
			Else: []registry.Op{registry.Nested(registry.Txn{If: []registry.Cond{registry.HeldBy(id, lease)}, Then: put})}}),
	}}
	if !s.fixed {
		t.If = []registry.Cond{registry.ModifiedAt(group.Migration(), want.revision)}
	}
	res, err := s.d.store.Txn(ctx, t)
	switch {
	case err != nil:
		return fmt.Errorf("tell how offsets are kept: %w", err)
	case !res.Succeeded:
		return errRecordChanged
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lease, s.told, s.obeyed = lease, mode, obeyed
	return nil
}

// follow brings the committer to where the group's record says, between two commits; it
// is true when it has come there. On the way from one store to the other both are used
// for a while.
func (c *committer) follow() bool {
	s := c.d.storage
	for !s.fixed {
		s.mu.Lock()
		mode, told, obeyed, lease, want := s.mode, s.told, s.obeyed, s.lease, s.wanted
		s.mu.Unlock()
		switch {
		case lease == 0 || mode == want.mode && told == mode && obeyed == want.revision && c.carried():
			return true // it has come there, or tells when it registers
		case mode != want.mode && mode != offsets.InBoth:
			s.widen(want)
		case !c.carried():
			for range 2 { // the first may only find what a commit to the registry replaces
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

// step tells the group of a mode and then uses it, unless something else than mode and
// told has come to hold since.
func (s *storage) step(mode, told, next offsets.Storage, obeyed int64, want wanted) bool {
	ctx, cancel := context.WithTimeout(s.d.ctx, callLimit)
	defer cancel()
	select {
	case s.telling <- struct{}{}:
		defer func() { <-s.telling }()
	case <-ctx.Done():
		return false
	}
	s.mu.Lock()
	lease, same := s.lease, s.mode == mode && s.told == told
	s.mu.Unlock()
	if !same {
		return true // it is looked at anew
	}
	err := s.tell(ctx, lease, next, obeyed, want)
	if errors.Is(err, errRecordChanged) {
		err = s.read(ctx)
	} else if err == nil && next != mode {
		s.mu.Lock()
		s.mode = next
		s.mu.Unlock()
		s.d.log.Info("offsets are kept in one store from now on", "offsets", next, "rev", want.revision)
	}
	if err != nil && s.d.ctx.Err() == nil {
		s.d.log.Warn("cannot tell how offsets are kept, trying again", "offsets", next, "error", err)
	}
	return err == nil
}

// carried tells whether everything that is owned and committed is in all stores in use.
func (c *committer) carried() bool {
	for _, o := range c.d.table.all() {
		if o.begun() && c.owed(o) {
			return false
		}
	}
	return true
}

// owed tells whether a store has come in since the delivery was committed last. Also
// what has not moved is to be found there (0.8 left idle partitions out).
func (c *committer) owed(o *delivery) bool {
	_, switches := c.d.storage.now()
	return o.carried != switches && c.d.storage.remote() && c.toCarry(o) != offsets.None
}

// toCarry is what stands for a delivery that has nothing new.
func (c *committer) toCarry(o *delivery) int64 {
	if next := o.next.Load(); next == offsets.None || !c.d.c.cfg.ManualCommit && next != o.ordered {
		return next
	}
	return o.committed.Offset
}
