package copier

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// By default, a consumer without an offset starts at the end of the log, and so skips the first records of a quiet or added
// partition. This file fills such a partition: it gives the group the start of the log as its offset.
//
// A partition is filled only if it is known to be unread, which means that it is empty or newer than the group's last commit.
// Otherwise its offset may have expired, or the group may have begun at the end on purpose, and would replay the whole log.

// lacksOffset reports whether neither the registry nor Kafka has an offset for the partition.
func (r row) lacksOffset() bool {
	hasKey := r.key.ModRevision != 0 && !registry.IsEmptyOffset(r.key)
	return r.here == none && !hasKey && r.inKafka == nil
}

// hasCommitted reports whether an offset of the group has changed since the previous comparison with Kafka.
func (f facts) hasCommitted() bool {
	return slices.ContainsFunc(f.rows, func(r row) bool {
		last, seen := f.lastSeen(r)
		if !seen {
			return f.keyWritten(r)
		}
		return r.here != last.here || r.there() != last.there
	})
}

// isUnread reports whether the copier has seen that a partition without an offset is unread. committed is the result of hasCommitted.
func (f facts) isUnread(r row, committed bool) bool {
	last, seen := f.lastSeen(r)
	known := f.before.Topics[r.Topic]
	added := known.Partitions > 0 && int(r.Number) >= known.Partitions
	wasIdle := !f.firstPass() && !f.before.RestingSince.IsZero()
	switch {
	case !r.lacksOffset():
		return false
	case r.log.empty():
		return true
	case seen:
		return last.empty || (last.unread && !committed)
	case f.last != nil:
		return added
	}
	return added && wasIdle && !committed && !f.members && !f.Taken // the daemons may have been down for long
}

// standaloneAt returns when the copier last saw a client commit at Kafka without being a member, or the zero time.
func (f facts) standaloneAt() time.Time {
	if f.Taken || f.Held {
		return time.Time{}
	}
	isNewCommit := func(r row) bool {
		last, seen := f.lastSeen(r)
		mayBeNew := !seen && !f.Joined
		return r.inKafka != nil && !r.lasts() && (mayBeNew || (seen && r.there() != last.there))
	}
	hadMembersInKafka := f.last != nil && (f.last.taken || f.last.held)
	switch {
	case !hadMembersInKafka && slices.ContainsFunc(f.rows, isNewCommit):
		return f.now
	case f.last != nil:
		return f.last.standaloneAt
	}
	return time.Time{}
}

// A filling lists the partitions that get the start of their logs, by the store that gets the offset.
type filling struct{ inRegistry, inKafka []row }

// fillable returns the partitions that may be filled if they are unread. The group must have another offset in the same topic. A group
// whose offsets count in Kafka gets no offset key, because a new key would look like a commit at Muster.
func (f facts) fillable() (found filling) {
	usesKeys := f.inRegistry() && !f.before.AtKafka && !f.kafkaGroup
	hasKey, hasOffsetInKafka := map[string]bool{}, map[string]bool{}
	for _, r := range f.rows {
		hasKey[r.Topic] = hasKey[r.Topic] || r.here != none
		// A copy without an offset key is about to be deleted. Another group of the same name may have committed an ordinary offset.
		isLeftOver := r.counterpart() == ownCopy && r.here == none
		mayBeNamesakes := f.before.Namesake || (usesKeys && !r.lasts())
		if r.inKafka != nil && !isLeftOver && !mayBeNamesakes {
			hasOffsetInKafka[r.Topic] = true
		}
	}
	for _, r := range f.rows {
		switch {
		case !r.lacksOffset(), !r.log.known(), f.hasNewID(r.Topic), slices.Contains(f.before.Reading.Former, r.Topic):
		case usesKeys && hasKey[r.Topic]:
			found.inRegistry = append(found.inRegistry, r)
		case hasOffsetInKafka[r.Topic]:
			found.inKafka = append(found.inKafka, r)
		}
	}
	return found
}

func (l filling) without(chosen func(row) bool) filling {
	return filling{slices.DeleteFunc(l.inRegistry, chosen), slices.DeleteFunc(l.inKafka, chosen)}
}

func (l filling) isEmpty() bool { return len(l.inRegistry)+len(l.inKafka) == 0 }

// planFilling returns the partitions to fill in this pass. It returns none for a group that has consumers.
func (f facts) planFilling() filling {
	runs := (f.members && !f.membersLeft) || f.Taken || f.now.Sub(f.standaloneAt()) < stallAfter
	if runs || f.ignored || f.Err != nil || len(f.before.Saved) > 0 || !slices.ContainsFunc(f.rows, row.lacksOffset) {
		return filling{}
	}
	committed := f.hasCommitted()
	return f.fillable().without(func(r row) bool { return !f.isUnread(r, committed) })
}

// fill fills the unread partitions of an idle group, and reports whether it has changed an offset.
func (t *term) fill(ctx context.Context, f *facts) (changed bool, _ error) {
	planned := f.planFilling()
	if planned.isEmpty() {
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, writeLimit)
	defer cancel()
	// The copier watches neither standalone consumers nor what an operator has accepted, because it needs them for few groups.
	users, err := keys.ReadAuthority(ctx, t.opts.Store, t.opts.Root, f.name, 0)
	if err != nil || len(users.Members) > 0 || users.Reader != "" {
		return false, err
	}
	if planned, err = t.withoutFormerTopics(ctx, f.name, planned); err != nil {
		return false, err
	}
	unused := slices.Concat(users.Guards[authority.ByMembers], users.Guards[authority.ByReaders], users.Guards[authority.ByProtocol], users.Guards[authority.ByPhase])
	filled, err := t.fillKeys(ctx, f, planned.inRegistry, append(unused, t.own.Fence()))
	if err != nil || len(planned.inKafka) == 0 {
		return len(filled) > 0, err
	}
	var commits []holds.Offset
	for _, r := range planned.inKafka {
		commits = append(commits, holds.Offset{TopicPartition: r.TopicPartition, Offset: r.log.start, Epoch: -1, Expected: none})
	}
	switch err := t.commitOffsets(ctx, f.name, commits); {
	case lostRace(err):
	case err != nil:
		return len(filled) > 0, fmt.Errorf("give the partitions without an offset the start of their logs: %w", err)
	default:
		t.logFilled(f.name, planned.inKafka)
	}
	return true, nil
}

func (c *Copier) withoutFormerTopics(ctx context.Context, group string, l filling) (filling, error) {
	e, err := cutover.ReadDetails(ctx, c.opts.Store, c.opts.Root, group)
	return l.without(func(r row) bool { return e.IsFormer(group, r.Topic) }), err
}

// fillKeys writes the start of the log into the offset key of each given partition, while the conditions hold. It skips
// a partition that has got an offset or an owner since it was read, and returns the partitions that it has filled.
func (c *Copier) fillKeys(ctx context.Context, f *facts, rows []row, conds []registry.Cond) (filled []row, _ error) {
	defer func() { c.logFilled(f.name, filled) }()
	paths := c.opts.Root.Group(f.name)
	for part := range slices.Chunk(rows, registry.MaxNested/2) {
		txn := registry.Txn{If: conds}
		for _, r := range part {
			p := registry.Partition{Topic: r.Topic, Number: r.Number}
			// If an operator has just deleted the group's offsets in the topic, no new one may appear.
			other := f.rows[slices.IndexFunc(f.rows, func(other row) bool { return other.Topic == r.Topic && other.here != none })].key
			txn.Then = append(txn.Then, registry.Nested(registry.Txn{
				If:   []registry.Cond{registry.ModifiedAt(paths.Offset(p), r.key.ModRevision), registry.Absent(paths.Owner(p)), registry.CreatedAt(other.Key, other.CreateRevision)},
				Then: []registry.Op{registry.Put(paths.Offset(p), registry.FormatOffset(r.log.start), 0)},
			}))
		}
		res, err := c.opts.Store.Txn(ctx, txn)
		if err != nil {
			return filled, fmt.Errorf("give the partitions without an offset the start of their logs: %w", err)
		}
		for i, item := range res.Items {
			if item.Txn.Succeeded {
				filled = append(filled, part[i])
			}
		}
	}
	return filled, nil
}

func (c *Copier) logFilled(group string, rows []row) {
	var names []string
	for _, r := range rows {
		names = append(names, safetext.Partition(r.Topic, r.Number))
	}
	if len(names) > 0 {
		c.opts.Logger.Info("partitions without an offset got the start of their logs", "group", group, "partitions", safetext.List(names, 20))
	}
}

// FillAtTake fills the unread partitions of a group whose offsets a take has just stored. The group's members at Muster still wait.
// If Kafka does not answer, FillAtTake fills nothing and does not fail, because a take must not depend on Kafka. Audit then reports the partitions.
func (c *Copier) FillAtTake(ctx context.Context, group string, take cutover.Take) error {
	ctx, cancel := context.WithTimeout(ctx, 2*writeLimit)
	defer cancel()
	f, err := c.readForAudit(ctx, group)
	if err != nil {
		return err
	}
	f.before = cutover.Copies{} // it tells of an earlier stay at Muster
	asking, cancel := context.WithTimeout(ctx, writeLimit)
	defer cancel()
	f.Upstream = c.opts.Holds.Inspect(asking, []string{group})[0]
	if f.Err != nil || f.Taken {
		return nil
	}
	c.addRows(asking, []*facts{f}, time.Now())
	// The old ZooKeeper does not know the time of a commit to Kafka.
	if slices.ContainsFunc(f.rows, func(r row) bool { return r.inKafka != nil && !r.inKafka.Copy }) {
		take.LastCommit = time.Time{}
	}
	firstNewer := map[string]map[registry.TopicPartition]int64{}
	isUnread := func(r row) bool {
		if r.log.empty() || take.LastCommit.IsZero() {
			return r.log.empty()
		}
		if firstNewer[r.Topic] == nil {
			firstNewer[r.Topic] = c.logs.client.ListOffsets(asking, []string{r.Topic}, take.LastCommit.UnixMilli()+1)
		}
		// Producers of Kafka 0.8 give their records no timestamps, so the age of the partition counts too.
		first, answered := firstNewer[r.Topic][r.TopicPartition]
		return (answered && first == r.log.start) || take.Created(r.TopicPartition).After(take.LastCommit)
	}
	planned := filling{inRegistry: f.fillable().inRegistry}.without(func(r row) bool { return !isUnread(r) })
	planned, err = c.withoutFormerTopics(ctx, group, planned)
	if err == nil {
		_, err = c.fillKeys(ctx, f, planned.inRegistry, take.Fence)
	}
	return err
}
