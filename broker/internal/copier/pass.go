package copier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

const (
	// passBatch is the largest number of groups about which the copier asks Kafka in one batch of requests.
	passBatch = 500
	// writeLimit is the timeout for writing one group's offsets, and for each of the copier's requests to etcd.
	writeLimit = 10 * time.Second
	// maxWriters is the largest number of groups whose offsets the copier writes at the same time.
	maxWriters = 16
	maxProblem = 500
)

// readKeys reads the offset keys of each group in list from the registry, and adds one entry to the group's rows for each offset key.
func (c *Copier) readKeys(ctx context.Context, list []*facts) error {
	const opsEach = 3
	noLog := map[string]bool{}
	root, served := c.opts.Root, c.opts.Kafka.Routes().Topics
	for part := range slices.Chunk(list, registry.MaxNested/opsEach) {
		var txn registry.Txn
		for _, f := range part {
			for _, prefix := range [opsEach]string{root.Group(f.name).Offsets(), keys.OffsetStats(root, f.name), root.Group(f.name).Epochs()} {
				txn.Then = append(txn.Then, registry.Op{Kind: registry.OpGet, Key: prefix, Prefix: true})
			}
		}
		limited, cancel := context.WithTimeout(ctx, writeLimit)
		res, err := c.opts.Store.Txn(limited, txn)
		cancel()
		if err != nil {
			return fmt.Errorf("read the offsets in the registry: %w", err)
		}
		for i, f := range part {
			f.now, f.revision, f.keys = time.Now(), res.Revision, res.Items[opsEach*i].KVs
			if f.keys, err = c.withoutCheckpoints(ctx, f.keys, noLog); err != nil {
				return err
			}
			g := keys.Parse(root, f.name, slices.Concat(f.keys, res.Items[opsEach*i+2].KVs))
			readers := keys.FindUnregistered(root, g, res.Items[opsEach*i+1].KVs, f.now)
			for _, k := range slices.Concat(g.Offsets, g.Empty) {
				r := row{TopicPartition: k.Partition.TopicPartition(), key: k.KV, here: none}
				if offset, err := registry.ParseOffset(k.KV); err == nil {
					r.here = min(offset, *cmp.Or(readers.Position(k.Partition), &offset))
				}
				if topic := served[r.Topic]; topic != nil {
					r.epoch = offsets.EpochOf(g.EpochOf(k.Partition, r.here, topic.ID))
				}
				f.rows = append(f.rows, r)
			}
		}
	}
	return nil
}

// withoutCheckpoints removes the offset keys of topics without a log. They are never copied, so the group's
// copies would otherwise never count as complete. noLog caches the topics that have been looked up.
func (c *Copier) withoutCheckpoints(ctx context.Context, kvs []registry.KV, noLog map[string]bool) (rest []registry.KV, _ error) {
	ctx, cancel := context.WithTimeout(ctx, writeLimit)
	defer cancel()
	root, served := c.opts.Root, c.opts.Kafka.Routes().Topics
	for _, kv := range kvs {
		topic := root.Locate(kv.Key).Topic
		if _, known := noLog[topic]; !known && topic != "" && served[topic] == nil {
			record, _, err := registry.GetKey(ctx, c.opts.Store, root.Topic(topic))
			if err != nil {
				return nil, fmt.Errorf("read topic %s: %w", topic, err)
			}
			_, rec, _, _ := root.ParseTopic(*cmp.Or(record, &registry.KV{}))
			noLog[topic] = rec.NoLog
		}
		if !noLog[topic] {
			rest = append(rest, kv)
		}
	}
	return rest, nil
}

// addRows fills each group's rows with one entry for every partition of the group's topics, with the offset in Kafka
// and the start and end of the log. It asks Kafka again for starts and ends that were read before the time since.
func (c *Copier) addRows(ctx context.Context, list []*facts, since time.Time) {
	topics := make([][]string, len(list))
	for i, f := range list {
		for _, r := range f.rows {
			topics[i] = append(topics[i], r.Topic)
		}
		for _, o := range f.Offsets {
			// If the group has offset keys, skip the topics in which it has only ordinary, expiring offsets in
			// Kafka. They may be another application's, unless f.atKafka lists them.
			if o.Lasting || len(f.keys) == 0 {
				topics[i] = append(topics[i], o.Topic)
			}
		}
		topics[i] = slices.Compact(slices.Sorted(slices.Values(slices.Concat(topics[i], f.deleted, f.atKafka, f.before.Named, c.filteredTopics(f)))))
	}
	logs := c.logs.read(ctx, slices.Concat(topics...), since)
	for i, f := range list {
		stored, inKafka := map[registry.TopicPartition]row{}, map[registry.TopicPartition]*holds.Offset{}
		for _, r := range f.rows {
			stored[r.TopicPartition] = r
		}
		for j, o := range f.Offsets {
			inKafka[o.TopicPartition] = &f.Offsets[j]
		}
		f.rows = nil
		for _, topic := range topics[i] {
			for number, log := range logs[topic] {
				p := registry.TopicPartition{Topic: topic, Number: int32(number)}
				r, exists := stored[p]
				if !exists {
					r = row{TopicPartition: p, here: none}
				}
				r.inKafka, r.log = inKafka[p], log
				f.rows = append(f.rows, r)
				delete(stored, p)
			}
		}
		f.unserved = len(stored) > 0
	}
}

// gather reads all that the copier needs to know about the named groups. It reads Kafka's offsets first,
// then the offset keys, and then the start and end of each log. In another order, a commit between two
// reads could make Kafka's offset seem larger than the registry's, or the registry's offset larger than the
// log's end.
func (t *term) gather(ctx context.Context, names []string) ([]*facts, error) {
	list := make([]*facts, len(names))
	for i, name := range names { // only a question from before the read of Kafka's offsets counts as answered
		list[i] = &facts{name: name, asked: t.takeQuestion(name)}
	}
	for i, upstream := range t.opts.Holds.Inspect(ctx, names) {
		list[i].Upstream = upstream
	}
	if err := t.readKeys(ctx, list); err != nil {
		return nil, err
	}
	s, err := t.snapshotAt(ctx, list[len(list)-1].revision)
	if err != nil {
		return nil, err
	}
	e := t.paths.EstateIn(s, viewCutover, names...)
	for _, f := range list {
		record, _ := s.Get(viewCutover, t.paths.Record(f.name))
		f.takenAt = record.ModRevision
		f.before = e.Copies[f.name]
		f.served = e.GetsCopies(f.name)
		f.ignored = e.Ignored.Match(f.name)
		f.born = e.BeganAtMuster(f.name)
		f.addUsers(keys.Parse(t.opts.Root, f.name, s.WithPrefix(t.opts.Root.Group(f.name).Prefix())))
		f.discountOptionalHold()
		if last := t.sightings[f.name]; last != nil && f.now.Sub(last.at) < 2*copyEvery {
			f.last = last
		}
	}
	t.readTopicIDs(ctx, list)
	t.readKafkaMembersTopics(ctx, list)
	for _, f := range list {
		f.deleted = f.deletedTopics()
		f.atKafka = f.topicsAtKafka()
	}
	t.addRows(ctx, list, time.Now())
	t.confirmEnds(ctx, list)
	for _, f := range list {
		if f.before.AtKafka && f.members { // the copier does not watch owner keys, because it needs them for few groups
			err = cmp.Or(err, t.readOwners(ctx, f))
		}
	}
	return list, err
}

// addUsers fills in whether the group has members at Muster, which topics they subscribe to, and the phase of the group's migration.
func (f *facts) addUsers(g *keys.Group) {
	users := g.Authority(f.name, nil, keys.Unregistered{})
	f.kafkaGroup = users.KafkaGroup
	f.members = len(users.Members) > 0 || users.KafkaGroup
	f.filters = f.before.Filters
	s, known := keys.SubscriptionOf(g.IDs)
	f.named = slices.Collect(maps.Keys(s.Named))
	if known && f.members && !f.kafkaGroup {
		f.subscribes = s.Matcher()
		f.filters = s.Filters
	}
	f.phase = phaseOf(g)
}

// phaseOf returns the phase of a group's offset migration. It returns "" if the migration's record is unreadable.
func phaseOf(g *keys.Group) string {
	if g.Migration.Key == "" {
		return registry.StorageRegistry
	}
	return g.Migration.Record.Phase
}

// readOwners reads the group's owner keys for addClaims. If some are newer than the offset keys in f, it also
// reads the offset keys as they were at the first of those claims.
func (c *Copier) readOwners(ctx context.Context, f *facts) error {
	ctx, cancel := context.WithTimeout(ctx, writeLimit)
	defer cancel()
	group := c.opts.Root.Group(f.name)
	kvs, _, err := registry.List(ctx, c.opts.Store, group.Owners(), 0)
	if err != nil {
		return fmt.Errorf("read the owners of group %s: %w", safetext.Name(f.name), err)
	}
	claims := map[registry.TopicPartition]int64{}
	var later []int64
	for _, kv := range kvs {
		claims[c.partitionOf(kv)] = kv.CreateRevision
		if kv.CreateRevision > f.revision {
			later = append(later, kv.CreateRevision)
		}
	}
	atClaim := map[registry.TopicPartition]registry.KV{}
	if len(later) > 0 { // one read serves all of these claims, because Rescue lowers all keys before it returns
		if kvs, _, err = registry.List(ctx, c.opts.Store, group.Offsets(), slices.Min(later)); err != nil {
			return fmt.Errorf("read the offsets of group %s: %w", safetext.Name(f.name), err)
		}
		for _, kv := range kvs {
			atClaim[c.partitionOf(kv)] = kv
		}
	}
	f.addClaims(claims, atClaim)
	return nil
}

// partitionOf returns the partition of an owner key or an offset key.
func (c *Copier) partitionOf(kv registry.KV) registry.TopicPartition {
	p := c.opts.Root.Locate(kv.Key).Partition
	return p.TopicPartition()
}

// A scope says whether the copier makes all pending writes for a group now, or only if some of them are urgent.
type scope int

const (
	urgentWrites scope = iota // if a group's offsets have merely advanced, they are copied later
	allWrites
)

// pass compares the offsets of the named groups in the registry with their offsets in Kafka, and makes the writes
// that are needed. Most failures are stored in the group's Copies.Problem, and pass returns only the other failures.
func (t *term) pass(ctx context.Context, names []string, writes scope) (failure error) {
	mayExpire := sync.OnceValue(func() bool { return t.opts.Holds.MayExpire(ctx) })
	retention := sync.OnceValue(func() upstreaminfo.Retention { return t.readRetention(ctx) })
	for part := range slices.Chunk(names, passBatch) {
		list, err := t.gather(ctx, part)
		if err == nil {
			err = t.fillAll(ctx, list)
		}
		t.noteAttempt(ctx, gathering, err)
		if err != nil {
			return err
		}
		errs := make([]error, len(list))
		contain.Each(len(list), maxWriters, func(i int) { errs[i] = t.update(ctx, list[i], writes, mayExpire, retention) })
		for i, f := range list {
			t.sightings[f.name] = f.last
			switch err, copying := cmp.Or(errs[i], f.failed), retrylog.Group("copying the offsets of", f.name); {
			case f.ignored: // nobody needs the copies
				t.noteAttempt(ctx, copying, nil)
			case err != nil, f.before.Problem == "": // otherwise the write that has failed was not due again
				t.noteAttempt(ctx, copying, err)
			}
		}
		failure = cmp.Or(failure, cmp.Or(errs...))
	}
	return failure
}

// fillAll fills the unread partitions of the groups in list, and replaces the facts of each group that has got new offsets.
func (t *term) fillAll(ctx context.Context, list []*facts) error {
	changed := make([]bool, len(list))
	contain.Each(len(list), maxWriters, func(i int) { changed[i], list[i].failed = t.fill(ctx, list[i]) })
	var names []string
	for i, f := range list {
		if changed[i] {
			names = append(names, f.name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	fresh, err := t.gather(ctx, names)
	for _, f := range fresh {
		i := slices.IndexFunc(list, func(old *facts) bool { return old.name == f.name })
		f.asked = max(f.asked, list[i].asked)
		f.failed = list[i].failed
		list[i] = f
	}
	return err
}

// update brings a group's copies in Kafka up to date, and remembers the resulting offsets in f.last for the next comparison.
func (t *term) update(ctx context.Context, f *facts, writes scope, mayExpire func() bool, retention func() upstreaminfo.Retention) error {
	if unknown := f.takenAt == 0 && f.before.Version == 0; unknown && (len(f.keys) == 0 || len(f.rows) == 0) {
		return nil // nothing to copy: the group was never taken, and has no offsets in Kafka's topics yet
	}
	if failure := f.failure(); failure != nil {
		return t.noteFailure(ctx, f, failure, writes)
	}
	if err := t.saveExpired(ctx, f, retention); err != nil {
		return err
	}
	if len(f.before.Saved) > 0 {
		return t.restoreSaved(ctx, f)
	}
	observed := f.observe()
	p := f.decide(observed)
	// If an offset key cannot be corrected, store and remember nothing. Otherwise the group would count as
	// having returned from Kafka, and no later comparison would correct the offset key.
	if err := t.correctKeys(ctx, f.name, p); err != nil {
		return err
	}
	f.last = f.sightingOf(f.rows)
	if p.routine && writes == urgentWrites {
		return nil
	}
	if len(p.commits) > 0 {
		p.after.MayExpire = mayExpire()
	}
	if err := t.write(ctx, f.name, p); err != nil {
		return t.save(ctx, f, observed, err)
	}
	f.last = f.sightingOf(p.rows)
	// The copier has just changed offset keys, so compare the group again soon. It can detect another
	// rewind at Kafka only after it has seen its own write.
	if len(p.rescues)+len(p.lowered) > 0 {
		t.wake(f.name)
	}
	// Replace plain-text marks only if Kafka still accepts lasting commits. Otherwise committing the offsets again would make them expire.
	if len(p.renewals) > 0 && !mayExpire() {
		p.after.PlainMarks = !t.renewMarks(ctx, f.name, p.renewals)
	}
	return t.save(ctx, f, p.after, nil)
}

// noteFailure handles a group whose offsets the copier could not compare with Kafka's. If offset keys are
// waiting to be copied, it stores the failure in the group's Copies.Problem. Otherwise it returns the failure.
// It does both for a group that last ran at Kafka, because a consumer may be waiting for this comparison.
func (t *term) noteFailure(ctx context.Context, f *facts, failure error, writes scope) error {
	described := fmt.Errorf("ask Kafka about group %s: %w", safetext.Name(f.name), failure)
	c := f.countKeys()
	if c.Revision >= c.Seen && !c.Deleted {
		return described
	}
	// Storing a new value of Seen makes the daemons write the group's offsets back to the old ZooKeeper. Keep the old value
	// while a failure is already stored and only urgent writes are wanted.
	if writes == urgentWrites && f.before.Problem != "" {
		c = f.before
	}
	if err := t.save(ctx, f, c, failure); err != nil || !c.AtKafka {
		return err
	}
	return described
}

// correctKeys makes the planned changes to a group's offset keys in the registry.
func (t *term) correctKeys(ctx context.Context, group string, p plan) error {
	return cmp.Or(t.adoptOffsets(ctx, group, becauseLost, p.rescues...), t.adoptOffsets(ctx, group, becauseRewound, p.lowered...))
}

// write makes the planned changes to a group's offsets in Kafka. The commits go through the daemon
// that coordinates the group, which orders them among the commits of the group's consumers.
func (t *term) write(ctx context.Context, group string, p plan) error {
	ctx, cancel := context.WithTimeout(ctx, writeLimit)
	defer cancel()
	failure := t.commitOffsets(ctx, group, p.commits)
	return cmp.Or(failure, t.tool.DeleteOffsets(ctx, group, p.deletes))
}

// commitOffsets commits offsets to Kafka through the daemon that coordinates the group. It goes on
// after an error, and returns the first error.
func (t *term) commitOffsets(ctx context.Context, group string, commits []holds.Offset) (failure error) {
	for part := range slices.Chunk(commits, client.CommitBatch) {
		req := client.CommitRequest{Group: group}
		req.Tags.Set(offsets.TagEcho, nil)
		for _, c := range part {
			o := client.NewOffset(c.Topic, c.Number, c.Offset)
			o.Epoch, o.Metadata = c.Epoch, t.metadataOf(c)
			offsets.SetExpected(&o.Tags, c.Expected)
			req.Offsets = append(req.Offsets, o)
		}
		failure = cmp.Or(failure, t.coordinators.WithCoordinator(ctx, group, client.Moving, func(b *client.Broker) error {
			errs, err := client.Commit(ctx, b, req)
			return cmp.Or(err, cmp.Or(errs...))
		}))
	}
	return failure
}

// renewMarks commits offsets again, to replace the plain-text marks in their metadata with marks in Base64. A failure is not
// stored in the group's Copies.Problem, because Kafka still has the right offsets. The copier tries again at a later comparison.
func (t *term) renewMarks(ctx context.Context, group string, renewals []holds.Offset) (done bool) {
	limited, cancel := context.WithTimeout(ctx, writeLimit)
	defer cancel()
	err := t.commitOffsets(limited, group, renewals)
	if err != nil && !lostRace(err) && ctx.Err() == nil && t.warnings.Allow() {
		t.opts.Logger.Warn("cannot replace the plain marks of offsets in Kafka; Kafka Streams up to 3.1 fails on them", "group", group, "error", err)
	}
	return err == nil
}

// lostRace reports whether a commit of the copier has failed because another client committed, or joined the group, just before it.
func lostRace(err error) bool {
	return errors.Is(err, kerr.IllegalGeneration) || errors.Is(err, kerr.UnknownMemberID)
}

func (t *term) metadataOf(o holds.Offset) string {
	if o.Copy {
		return t.opts.Holds.CopyMark(o.Offset)
	}
	return o.Metadata
}

// save stores c in the registry as the copier's state for a group, with the text of failure in
// c.Problem. It writes nothing if the state is unchanged.
func (t *term) save(ctx context.Context, f *facts, c cutover.Copies, failure error) error {
	c.Version = 1
	if lostRace(failure) { // another client was faster, and the next comparison with Kafka will see what it did
		failure, c.Passing = nil, true
		if f.before.Passing {
			c.Problem = "other clients keep using the group in Kafka"
		}
	}
	if failure != nil {
		f.failed = failure
		c.Problem, c.Passing = safetext.Abridge(failure.Error(), maxProblem), client.Moving(failure)
	}
	c.ProblemSince = 0
	if c.Problem != "" {
		c.ProblemSince = cmp.Or(f.before.ProblemSince, f.revision)
	}
	if reflect.DeepEqual(c, f.before) {
		return nil
	}
	if c.Problem != "" && f.before.Problem == "" && t.warnings.Allow() {
		t.opts.Logger.Warn("offsets are not copied to Kafka; a consumer that starts there may skip records", "group", f.name, "error", c.Problem)
	}
	op := cutover.Put(t.paths.Copies(f.name), c, 0)
	if f.needsNoState(c) {
		op = registry.Delete(op.Key)
	}
	if err := t.commit(ctx, op); err != nil {
		return err
	}
	f.before = c
	return nil
}

// needsNoState reports whether the key with the copier's state for a group can be deleted. The key
// stays as long as the group has a cut-over record.
func (f facts) needsNoState(c cutover.Copies) bool {
	if f.takenAt != 0 || len(c.Saved) > 0 {
		return false
	}
	if !f.served {
		return !c.Inspected || c.Withdrawn
	}
	return c.Keys == 0 && !c.Deleted && len(c.Moves) == 0 && len(f.deleted) == 0
}

// recommit deletes a stopped group in Kafka, and creates it again. The new group gets the offsets that Kafka had, and the offsets that
// only the registry has. While the group is deleted, a backup of these offsets is kept in the registry, in case the daemon crashes.
func (t *term) recommit(ctx context.Context, name string, lasting bool) error {
	if hold := t.opts.Holds.Describe(ctx, []string{name})[0]; hold.Held && len(hold.Others) == 0 {
		users, err := keys.ReadAuthority(ctx, t.opts.Store, t.opts.Root, name, 0)
		if err == nil && users.Allows(authority.EndHold) {
			_, _ = t.tool.Release(ctx, name) // if the release fails, the check of f.Held below returns an error
		}
	}
	list, err := t.gather(ctx, []string{name})
	if err != nil {
		return err
	}
	f := list[0]
	switch {
	case f.Err != nil:
		return f.Err
	case f.Taken:
		return errors.New("it has consumers at Kafka; stop them first")
	case f.Held, f.heldOptionally:
		return errors.New("the daemons hold it in Kafka; stop its consumers first")
	case len(f.before.Saved) > 0:
		return errors.New("an earlier attempt has not finished: " + f.before.Problem)
	}
	all, c := slices.Clone(f.Offsets), f.before
	for _, r := range f.rows {
		if r.inKafka == nil && r.here != none && (f.phase != registry.StorageRegistry || f.served) {
			all = append(all, holds.Offset{TopicPartition: r.TopicPartition, Offset: r.here, Epoch: r.epoch.Number(), Copy: f.phase == registry.StorageRegistry})
		}
	}
	for i := range all {
		o := &all[i]
		o.Lasting, o.Metadata = lasting, t.metadataOf(*o)
		if o.Copy && !lasting {
			o.Metadata = ""
		}
		saved := cutover.SavedOffset{Topic: o.Topic, Partition: o.Number, Offset: o.Offset, Metadata: o.Metadata}
		if o.Epoch >= 0 {
			saved.Epoch, saved.TopicID = o.Epoch, o.TopicID
		}
		c.Saved = append(c.Saved, saved)
	}
	if len(all) == 0 {
		return errors.New("it has no offsets for Kafka; see: muster cutover status")
	}
	// Commit the offsets once before deleting the group. That proves that Kafka accepts all of them, at a
	// time when a failure loses nothing.
	if err := t.opts.Holds.CommitDirectly(ctx, name, all); err != nil || !f.Joined {
		return err
	}
	if err := cmp.Or(t.commit(ctx, registry.Put(t.paths.Recommitted(), nil, 0)), t.save(ctx, f, c, nil)); err != nil {
		return err
	}
	mayLack, err := t.opts.Holds.Recreate(ctx, name, all)
	if mayLack { // keep the backup, from which restoreSaved later commits only the offsets that Kafka lacks
		return err
	}
	c.Saved = nil
	return cmp.Or(err, t.save(ctx, f, c, nil))
}

// restoreSaved repairs an expiry, or a failed "muster cutover recommit". It commits to Kafka each offset from the
// backup in the registry that Kafka lacks.
func (t *term) restoreSaved(ctx context.Context, f *facts) error {
	present := map[registry.TopicPartition]bool{}
	for _, o := range f.Offsets {
		present[o.TopicPartition] = true
	}
	var lacking []holds.Offset
	for _, o := range f.before.Saved {
		p, topic := registry.TopicPartition{Topic: o.Topic, Number: o.Partition}, t.opts.Kafka.Routes().Topics[o.Topic]
		if present[p] || topic == nil {
			continue
		}
		restored := holds.Offset{TopicPartition: p, Offset: o.Offset, Epoch: -1, Metadata: o.Metadata, Lasting: true}
		if o.TopicID != uuid.Nil && o.TopicID == topic.ID {
			restored.Epoch = o.Epoch
		}
		lacking = append(lacking, restored)
	}
	f.last = nil
	c := f.before
	if err := t.opts.Holds.CommitDirectly(ctx, f.name, lacking); err != nil {
		// Kafka's own clients may now start without offsets. Clearing AtKafka makes the copier record their
		// next start as a new move, and check it for skipped records.
		c.AtKafka = false
		if !f.Taken { // otherwise the doubts from before that start must stay
			c.Doubts = f.doubts(f.before, f.rows)
		}
		return t.save(ctx, f, c, fmt.Errorf("offsets are missing after an expiry or a muster cutover recommit; stop the group's consumers: %v", err))
	}
	c.Saved = nil
	t.wake(f.name)
	return t.save(ctx, f, c, nil)
}
