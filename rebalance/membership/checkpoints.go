package membership

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/rebalance/internal/registration"
	"github.com/muster-io/muster/registry"
)

// A checkpoint is stored in the partition's offset key. The member reads that key after its claim,
// and only then begins the work. One goroutine writes the checkpoints of all partitions.

const (
	noCheckpoint = -1
	// checkpointPause is the time between two rounds of writes, unless a release waits.
	checkpointPause = 600 * time.Millisecond
	// checkpointsPerTxn keeps a transaction within etcd's limits, also with long names.
	checkpointsPerTxn = 100
	// The pause after a failed request doubles between these bounds.
	minCheckpointRetry, maxCheckpointRetry = 100 * time.Millisecond, 5 * time.Second
)

// checkpoint is the progress of one Ownership.
type checkpoint struct {
	changed func() // tells the writer that there is a number to store

	// These are set before the work begins. From then on, only the writer uses them.
	incarnation int64 // the create revision of the topic's key
	revision    int64 // of the offset key's last write that the member knows of

	mu      sync.Mutex
	latest  int64
	stored  int64
	final   chan error // receives the result of the last write; nil until the work has ended
	failure error      // of the latest write
}

func newCheckpoint(changed func()) *checkpoint {
	return &checkpoint{changed: changed, latest: noCheckpoint, stored: noCheckpoint}
}

// Checkpoint returns the partition's latest checkpoint, which this owner or an earlier one has set. It
// returns 0 and false if there is none, or without [Config.Checkpoints]. It makes no request.
func (o *Ownership) Checkpoint() (n int64, ok bool) {
	c := o.checkpoint
	if c == nil {
		return 0, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return max(c.latest, 0), c.latest != noCheckpoint
}

// SetCheckpoint reports how far the work has come. It does not wait: the member stores the latest
// number within a second, and before it releases the partition. SetCheckpoint fails if n is negative or
// smaller than the latest checkpoint, if the ownership has ended, or without [Config.Checkpoints].
func (o *Ownership) SetCheckpoint(n int64) error {
	c := o.checkpoint
	if c == nil {
		return errors.New("a checkpoint needs Config.Checkpoints")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch least := max(c.latest, 0); {
	case n < least:
		return fmt.Errorf("checkpoint %d: want %d or more", n, least)
	case c.final != nil || !o.Alive():
		return fmt.Errorf("checkpoint %d: the partition is no longer owned", n)
	case n != c.latest:
		c.latest = n
		c.changed()
	}
	return nil
}

// unstored returns the latest number, and whether it still has to be written.
func (c *checkpoint) unstored() (n int64, due bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.latest, c.latest != c.stored
}

// noteWrite records that n needs no further write or, with an error, that the member may not write it.
func (c *checkpoint) noteWrite(n int64, denial error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failure = denial
	if denial == nil {
		c.stored = n
	}
	if n == c.latest {
		select {
		case c.final <- denial:
		default:
		}
	}
}

// noteFailure records why a write has failed that will be tried again.
func (c *checkpoint) noteFailure(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failure = err
}

// lastWrite reports whether the work has ended, and returns the error of the latest write.
func (c *checkpoint) lastWrite() (due bool, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.final != nil, c.failure
}

// seal refuses further numbers. It returns the channel for the result of the last write, or nil if none is due.
func (c *checkpoint) seal() <-chan error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.final = make(chan error, 1)
	if c.latest == c.stored {
		return nil
	}
	return c.final
}

// checkpointQueue has the ownerships whose checkpoints have changed. It is safe for concurrent use.
type checkpointQueue struct {
	filled chan struct{} // has a token after add
	urgent chan struct{} // has a token while a release waits

	mu  sync.Mutex
	due map[*Ownership]struct{}
}

func newCheckpointQueue() *checkpointQueue {
	return &checkpointQueue{filled: make(chan struct{}, 1), urgent: make(chan struct{}, 1), due: map[*Ownership]struct{}{}}
}

func (q *checkpointQueue) add(o *Ownership) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.due[o] = struct{}{}
	pause.Signal(q.filled)
}

func (q *checkpointQueue) removeAll() []*Ownership {
	q.mu.Lock()
	defer q.mu.Unlock()
	defer clear(q.due)
	return slices.Collect(maps.Keys(q.due))
}

// checkpointTopic returns the create revision of a topic's key, or 0 if the topic is missing or
// unreadable. It refuses a topic with a log, whose offset keys belong to consumers.
func (m *Membership) checkpointTopic(topic string) (incarnation int64, _ error) {
	kv, _ := m.keys.Get(ViewTopics, m.cfg.Root.Topic(topic))
	_, rec, ok, err := m.cfg.Root.ParseTopic(kv)
	switch {
	case !ok || err != nil:
		return 0, nil
	case !rec.NoLog:
		return 0, fmt.Errorf("topic %s has a log, so its offsets belong to consumers; checkpoints need a topic that was created with --no-log", topic)
	}
	return kv.CreateRevision, nil
}

// refuseTopicsWithLog stops a member with checkpoints that has subscribed to such a topic by name.
func (m *Membership) refuseTopicsWithLog() {
	if !m.cfg.Checkpoints || m.registration.Stopping() {
		return
	}
	for topic := range m.cfg.Subscription.Topics {
		if _, err := m.checkpointTopic(topic); err != nil {
			m.advance(registration.Stop{Err: err})
			return
		}
	}
}

// beginAtCheckpoints begins the work on each ownership as soon as its checkpoint is read.
func (m *Membership) beginAtCheckpoints(list []*Ownership) {
	var unread []*Ownership
	for topic, owned := range byTopic(list) {
		incarnation, err := m.checkpointTopic(topic)
		if err != nil { // a filter may match such a topic any day
			m.log.Warn("partitions are owned and not worked on", "topic", topic, "error", err)
		}
		if incarnation == 0 {
			continue
		}
		for _, o := range owned {
			o.checkpoint = newCheckpoint(func() { m.checkpoints.add(o) })
			o.checkpoint.incarnation = incarnation
		}
		unread = append(unread, owned...)
	}
	m.tasks.Go(func() { m.readCheckpoints(unread) })
}

func byTopic(list []*Ownership) map[string][]*Ownership {
	topics := map[string][]*Ownership{}
	for _, o := range list {
		topics[o.Partition.Topic] = append(topics[o.Partition.Topic], o)
	}
	return topics
}

// readCheckpoints repeats each read until it succeeds or the ownership ends. Work that began after a
// failed read would start over, and then overwrite the checkpoint.
func (m *Membership) readCheckpoints(unread []*Ownership) {
	retries := checkpointRetries{m: m, warning: "cannot read a checkpoint, so its work waits; trying again"}
	for {
		var requests []checkpointRequest
		for _, o := range unread {
			requests = append(requests, checkpointRequest{o: o, op: registry.Get(m.group.Offset(o.Partition))})
		}
		var read []*Ownership
		unread = nil
		m.sendCheckpointRequests(requests, func(r checkpointRequest, item registry.TxnItem, err error) {
			if err = cmp.Or(err, r.o.checkpoint.load(item.KVs)); err != nil {
				retries.noteFailure(r.o, err)
				unread = append(unread, r.o)
			} else {
				read = append(read, r.o)
			}
		})
		m.post(func() { m.beginWork(slices.DeleteFunc(read, (*Ownership).ending)) })
		if len(unread) == 0 || !retries.wait() {
			return
		}
	}
}

// load takes the result of reading the offset key. Nobody else has the checkpoint yet.
func (c *checkpoint) load(kvs []registry.KV) error {
	c.revision = modRevision(kvs)
	if len(kvs) == 0 || registry.IsEmptyOffset(kvs[0]) {
		return nil
	}
	n, err := registry.ParseOffset(kvs[0])
	if err == nil {
		c.latest = n
		c.stored = c.latest
	}
	return err
}

func modRevision(kvs []registry.KV) int64 {
	if len(kvs) == 0 {
		return 0
	}
	return kvs[0].ModRevision
}

// writeCheckpoints stores changed checkpoints until the membership closes. It has one request under
// way at a time, so a slow etcd gets fewer, and an idle member makes none.
func (m *Membership) writeCheckpoints() {
	retries := checkpointRetries{m: m, warning: "cannot store a checkpoint, trying again"}
	for {
		select {
		case <-m.checkpoints.filled:
		case <-m.ctx.Done():
			return
		}
		turn := time.After(checkpointPause)
		var requests []checkpointRequest
		for _, o := range m.checkpoints.removeAll() {
			if n, due := o.checkpoint.unstored(); due {
				requests = append(requests, checkpointRequest{o, m.putCheckpoint(o, n), n})
			}
		}
		if producer, ok := m.work.(ProducingWork); ok && len(requests) > 0 && !producer.AllowsCheckpoints() {
			for _, r := range requests {
				r.o.checkpoint.noteWrite(r.n, nil) // the release goes on without it
			}
			requests = nil
		}
		m.sendCheckpointRequests(requests, func(r checkpointRequest, item registry.TxnItem, err error) {
			if err == nil {
				m.takeCheckpointResult(r, item.Txn)
				return
			}
			r.o.checkpoint.noteFailure(err)
			if errors.Is(err, registry.ErrPermission) {
				r.o.checkpoint.noteWrite(r.n, err)
			}
			retries.noteFailure(r.o, err)
			m.checkpoints.add(r.o)
		})
		if !retries.wait() {
			return
		}
		select {
		case <-turn:
		case <-m.checkpoints.urgent:
		case <-m.ctx.Done():
		}
	}
}

// putCheckpoint returns the write of n. The token fences a former owner. The offset key's revision keeps
// a delayed write from replacing a later one. The topic's revision keeps the number from a topic that is
// created again.
func (m *Membership) putCheckpoint(o *Ownership, n int64) registry.Op {
	owner, offset := m.group.Owner(o.Partition), m.group.Offset(o.Partition)
	return registry.Nested(registry.Txn{
		If: []registry.Cond{
			registry.CreatedAt(owner, o.Token),
			registry.ModifiedAt(offset, o.checkpoint.revision),
			registry.CreatedAt(m.cfg.Root.Topic(o.Partition.Topic), o.checkpoint.incarnation),
		},
		Then: []registry.Op{registry.Put(offset, registry.FormatOffset(n), 0)},
		Else: []registry.Op{registry.Get(owner), registry.Get(offset)},
	})
}

func (m *Membership) takeCheckpointResult(r checkpointRequest, res *registry.TxnResult) {
	c := r.o.checkpoint
	if res.Succeeded {
		c.revision = res.Revision
		c.noteWrite(r.n, nil)
		return
	}
	switch owner, revision := res.Items[0].KVs, modRevision(res.Items[1].KVs); {
	case len(owner) == 0 || owner[0].CreateRevision != r.o.Token:
		r.o.Fenced()
	case revision != c.revision: // mostly by a write of this member whose answer was lost
		c.revision = revision
		m.checkpoints.add(r.o)
	default: // the topic has been deleted
		c.noteWrite(r.n, nil)
	}
}

// storeLastCheckpoint waits until the checkpoint of finished work is stored. It returns false if the
// partition is lost instead. A denial loses it, because the right may never return.
func (m *Membership) storeLastCheckpoint(o *Ownership) bool {
	if o.withheld || o.checkpoint == nil {
		return true
	}
	result := o.checkpoint.seal()
	if result == nil {
		return true
	}
	pause.Signal(m.checkpoints.urgent)
	select {
	case err := <-result:
		if err != nil {
			denial := fmt.Errorf("the last checkpoint is denied: %w", err)
			m.post(func() { m.forceRelease(o, denial.Error(), fmt.Errorf("%w: %w", ErrLeftBehind, denial)) })
		}
		return err == nil
	case <-o.ctx.Done():
		return false
	}
}

// A checkpointRequest reads or writes the offset key of one ownership.
type checkpointRequest struct {
	o  *Ownership
	op registry.Op
	n  int64 // the number that op writes
}

// sendCheckpointRequests sends the requests of live ownerships in few transactions, and calls answer for each.
func (m *Membership) sendCheckpointRequests(requests []checkpointRequest, answer func(checkpointRequest, registry.TxnItem, error)) {
	requests = slices.DeleteFunc(requests, func(r checkpointRequest) bool { return !r.o.Alive() })
	slices.SortFunc(requests, func(a, b checkpointRequest) int { return registry.ComparePartitions(a.o.Partition, b.o.Partition) })
	for part := range slices.Chunk(requests, checkpointsPerTxn) {
		var t registry.Txn
		for _, r := range part {
			t.Then = append(t.Then, r.op)
		}
		ctx, cancel := m.callContext(part[0].o.session)
		res, err := m.store.Txn(ctx, t)
		cancel()
		// etcd denies a transaction as a whole, so one topic would stall the others.
		other := slices.IndexFunc(part, func(r checkpointRequest) bool { return r.o.Partition.Topic != part[0].o.Partition.Topic })
		if other > 0 && errors.Is(err, registry.ErrPermission) {
			m.sendCheckpointRequests(part[:other], answer)
			m.sendCheckpointRequests(part[other:], answer)
			continue
		}
		if err != nil {
			res.Items = make([]registry.TxnItem, len(part))
		}
		for i, r := range part {
			answer(r, res.Items[i], err)
		}
	}
}

// checkpointRetries paces and logs the rounds of requests that fail.
type checkpointRetries struct {
	m       *Membership
	warning string

	failed bool // in the current round
	delay  time.Duration
	warned time.Time
}

func (r *checkpointRetries) noteFailure(o *Ownership, err error) {
	r.failed = true
	if o.Alive() && time.Since(r.warned) >= r.m.cfg.ComplaintPause {
		r.warned = time.Now()
		r.m.log.Warn(r.warning, "topic", o.Partition.Topic, "partition", o.Partition.Name(), "error", err)
	}
}

// wait ends a round, and pauses if it has had a failure. It returns false if the membership closes.
func (r *checkpointRetries) wait() bool {
	if !r.failed {
		r.delay = 0
		return r.m.ctx.Err() == nil
	}
	r.failed = false
	r.delay = pause.Backoff{Min: minCheckpointRetry, Max: maxCheckpointRetry}.After(r.delay)
	return pause.Sleep(r.m.ctx, r.delay)
}
