package copier

import (
	"reflect"
	"slices"

	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/registry"
)

// A plan lists the offsets that the copier will write or delete for one group, and has the state that the copier stores afterwards.
type plan struct {
	commits []holds.Offset
	deletes []registry.TopicPartition // the partitions whose copies are deleted
	rescues []row                     // the partitions whose offset keys get Kafka's offset, because the registry's is lost or has left the log
	lowered []row                     // the partitions whose offset keys get Kafka's offset, because the group was rewound at Kafka
	// renewals are commits that replace plain-text marks with marks in Base64, on the offsets in Kafka that the other writes do not touch.
	renewals []holds.Offset
	after    cutover.Copies
	// routine means that the group's offsets have merely advanced, so copying them can wait for a minute.
	routine bool
	rows    []row // the group's partitions, with the offsets that they will have after the writes
}

// A write is the change that the copier makes to one partition's offset, in Kafka or in the registry.
type write int

const (
	noWrite     write = iota
	copyKey           // Kafka gets the registry's offset, marked as a copy
	commitKey         // Kafka gets the registry's offset as a commit that does not expire, and that is not marked as a copy
	makeLasting       // Kafka's offset is committed again, so that it does not expire
	deleteCopy
	rescueKey // the offset key gets Kafka's offset, because the registry's is lost or has left the log
	lowerKey  // the offset key gets Kafka's smaller offset, because the group was rewound at Kafka
)

// writable reports whether the copier can commit offsets for the group. The copier is not a member, so
// its commits are refused while Kafka clients are members, at Kafka or at Muster.
func (f facts) writable() bool { return !f.Taken && !f.kafkaGroup }

// chooseWrite decides how the copier changes one partition's offset in Kafka or in the registry. c is
// the copier's current state for the group.
func (f facts) chooseWrite(r row, c cutover.Copies) write {
	has, keyless := r.counterpart(), r.key.ModRevision == 0
	// Kafka's offset is known to be this group's only if it is a copy, or if the group last ran at Kafka.
	// Any other offset may belong to another group of the same name, and must not get into the registry.
	groupsOwn := has == ownCopy || c.AtKafka || f.before.AtKafka
	switch {
	case has == ownCopy && keyless && !c.Deleted: // the offset key was lost when etcd was restored from a backup
		return rescueKey
	case r.needsRescue() && f.inRegistry() && groupsOwn:
		return rescueKey
	case f.keyLeftBehind(r) && f.mayLowerKey(r):
		return lowerKey
	case !f.writable():
		return noWrite
	case has == ownCopy && keyless:
		return deleteCopy
	case has == onlyInKafka && !r.lasts() && f.bringsOffsets():
		return makeLasting
	case r.here == none:
		return noWrite
	}
	return f.chooseCommit(r, c)
}

// chooseCommit decides whether and how the copier commits to Kafka for a partition that has an offset in the registry.
func (f facts) chooseCommit(r row, c cutover.Copies) write {
	due := r.key.ModRevision > c.Revision
	// If the group began at Muster, an offset in Kafka that Muster has not written may belong to another group of the same name.
	mayBeNamesakes := f.born && f.inRegistry() && (c.Namesake || !r.lasts())
	switch has := r.counterpart(); {
	case has == missing && f.ignored && f.inRegistry():
	case has == missing:
		// Somebody may have deleted the copy in Kafka on purpose. So write it again only if the group has members or has committed since.
		inUse := due || f.members
		if f.inRegistry() && inUse {
			return copyKey
		}
		if f.phase == registry.StorageDual && f.Held {
			return commitKey
		}
	case has == ownCopy:
		if r.there() != r.here {
			return copyKey
		}
	case mayBeNamesakes:
	case has == smaller:
		if !f.inRegistry() {
			return noWrite
		}
		// Raise Kafka's offset for a new commit at Muster, or if it has left the log. An older offset key may
		// be out of date, because the group may use offsets.storage=kafka.
		newCommit := r.key.ModRevision > max(c.Revision, c.Outdated, f.takenAt)
		// If the group last ran at Kafka, its offset outside the log may be a rewind, and raising it would hide skipped records.
		leftLog := r.log.dropped(r.there()) && !c.AtKafka
		if newCommit || leftLog {
			return commitKey
		}
		fallthrough
	case has == equal:
		if due && !r.lasts() && !f.clientsCommit(c) {
			return makeLasting
		}
	}
	return noWrite
}

// clientsCommit reports whether the group's own clients commit to Kafka, directly or through Muster.
// The copier then lets their offsets expire as usual. For commits through Muster, the exception is the
// first copying after a take or after the group's return from Kafka, which makes the offsets lasting.
func (f facts) clientsCommit(c cutover.Copies) bool {
	throughMuster := f.Held || !f.inRegistry()
	copiedBefore := c.Revision != 0
	return c.AtKafka || (throughMuster && copiedBefore)
}

// bringsOffsets reports whether Muster has just taken a group that kept its offsets in Kafka, as with offsets.storage=kafka.
// The copier must keep these offsets from expiring. It reports false if the group has ever had members in Kafka.
func (f facts) bringsOffsets() bool {
	firstWrite := f.firstPass() || f.before.Problem != "" || f.before.Passing
	cameFromZooKeeper := f.takenAt != 0
	return firstWrite && cameFromZooKeeper && !f.Joined
}

// commitOf returns the offset to commit to Kafka in order to make the change w in this partition.
func (r row) commitOf(w write) holds.Offset {
	o := holds.Offset{
		TopicPartition: r.TopicPartition,
		Offset:         r.here,
		Epoch:          r.epoch.Number(),
		Lasting:        true,
		Expected:       r.there(),
	}
	switch w {
	case copyKey:
		o.Copy = true
		o.Expected = none // the daemon that checks Expected treats an existing copy as no offset
	case makeLasting:
		o.Offset = r.there()
		o.Metadata = r.inKafka.Metadata
		if r.inKafka.Epoch >= 0 || r.there() != r.here {
			o.Epoch = r.inKafka.Epoch
		}
	}
	return o
}

// canWait reports whether the commit o may be postponed. It may if a consumer that started at Kafka in
// the meantime would only repeat records, and skip none.
func (r row) canWait(o holds.Offset) bool {
	return r.lasts() && o.Offset > r.there() && !r.log.dropped(r.there())
}

// decide plans the changes to the offsets of all of a group's partitions. c is the copier's current state for the group.
func (f facts) decide(c cutover.Copies) plan {
	p := plan{rows: slices.Clone(f.rows)}
	urgent := false
	for i := range p.rows {
		r := &p.rows[i]
		switch w := f.chooseWrite(*r, c); w {
		case rescueKey:
			urgent = true
			p.rescues = append(p.rescues, *r)
			r.here = r.there()
		case lowerKey:
			urgent = true
			p.lowered = append(p.lowered, *r)
			r.here = r.there()
		case deleteCopy:
			urgent = true
			p.deletes = append(p.deletes, r.TopicPartition)
			r.inKafka = nil
		case copyKey, commitKey, makeLasting:
			o := r.commitOf(w)
			// A commit for a partition without an offset key need not count as urgent. It happens only once, at a
			// time when the copier's state for the group changes too, and that change already makes the plan urgent.
			urgent = urgent || (r.here != none && !r.canWait(o))
			p.commits = append(p.commits, o)
			r.inKafka = &o
		}
	}
	p.renewals = f.renewals(p.rows)
	p.after = f.stateAfter(c, f.withoutDeletedOffsets(p))
	// The copier detects a rewind at Kafka only for offset keys that are no newer than the stored Seen. So while
	// the group is at Kafka, a new value of Seen must be stored at once, before the group can come back to Muster.
	urgent = urgent || (c.AtKafka && !f.members && c.Seen != f.before.Seen)
	p.routine = !urgent && f.differsOnlyInRevisions(p.after)
	return p
}

// withoutDeletedOffsets returns the plan's rows, except for the topics in which an operator has deleted all offsets of the stopped group.
// The next comparison with Kafka has no rows for these topics either. A warning in between would make an import look like a loss.
func (f facts) withoutDeletedOffsets(p plan) []row {
	if f.members || len(p.deletes) == 0 {
		return p.rows
	}
	deleted := map[string]bool{}
	for _, d := range p.deletes {
		deleted[d.Topic] = true
	}
	for _, r := range p.rows {
		if r.key.ModRevision != 0 || r.inKafka != nil {
			delete(deleted, r.Topic)
		}
	}
	return slices.DeleteFunc(slices.Clone(p.rows), func(r row) bool { return deleted[r.Topic] })
}

// renewals returns the commits that replace plain-text marks in the metadata of the group's offsets in Kafka with marks
// in Base64. It returns none while Kafka's offsets are changing, because a client that is not a member may be committing,
// and these commits could overwrite that client's. During a hold, Kafka refuses such a client, so the commits are safe.
func (f facts) renewals(rows []row) (list []holds.Offset) {
	changed := func(r row) bool {
		last, seen := f.lastSeen(r)
		return !seen || last.there != r.there() || last.lasting != r.lasts()
	}
	undisturbed := f.Held || !slices.ContainsFunc(f.rows, changed)
	if !f.writable() || !undisturbed {
		return nil
	}
	for _, r := range rows {
		if r.inKafka != nil && r.inKafka.PlainMark {
			list = append(list, holds.Renewal(*r.inKafka))
		}
	}
	return list
}

// stateAfter returns the state that the copier stores for the group once its writes have succeeded. c
// is the state before the writes, and rows has the partitions with their offsets after the writes.
func (f facts) stateAfter(c cutover.Copies, rows []row) cutover.Copies {
	// Do not advance c.Revision while some offset keys could not be copied, so that the copier tries them again. That is the case while
	// the daemons do not serve a topic, while Kafka has another client's larger offset, and while the operator ignores the group.
	leftOut := f.unserved || f.ignored || slices.ContainsFunc(rows, row.ahead)
	unfinished := leftOut && f.inRegistry() && !c.AtKafka
	if f.writable() && !unfinished {
		c.Revision = c.Seen
	}
	if f.writable() {
		c.Deleted = false
	}
	c.Problem = ""
	c.Passing = false
	c.Doubts = f.doubts(c, rows)
	c.Behind = !c.RestingSince.IsZero() && slices.ContainsFunc(rows, row.behind)
	c.Lasting = f.anyLasts(rows)
	c.PlainMarks = slices.ContainsFunc(rows, func(r row) bool { return r.inKafka != nil && r.inKafka.PlainMark })
	if c.Shared && f.inRegistry() && slices.ContainsFunc(rows, row.lacksGoodCopy) {
		c.Problem = "Kafka refuses them while its own clients read other topics under the same name"
	}
	return c
}

// lacksGoodCopy reports whether the partition has an offset in the registry, and Kafka has a different offset or none.
func (r row) lacksGoodCopy() bool { return r.here != none && r.there() != r.here }

// anyLasts reports whether Kafka has any lasting offset of the group, in the given partitions or in a topic that the daemons do not serve.
func (f facts) anyLasts(rows []row) bool {
	topics := f.topics()
	beyondRows := func(o holds.Offset) bool { return o.Lasting && !slices.Contains(topics, o.Topic) }
	return slices.ContainsFunc(rows, row.lasts) || slices.ContainsFunc(f.Offsets, beyondRows)
}

func (f facts) differsOnlyInRevisions(c cutover.Copies) bool {
	c.Revision = f.before.Revision
	c.Seen = f.before.Seen
	c.Outdated = f.before.Outdated
	return reflect.DeepEqual(c, f.before)
}

// withdrawals returns the commits that remove a group's copies from Kafka. Each commits the offset -1, which means "no offset", so
// the daemons do not need Kafka's right to delete offsets. If the group's consumers commit to Kafka, withdrawals returns nothing.
// These consumers need the copies for partitions in which they have not committed yet, and the -1 could overwrite their next commit.
func (f facts) withdrawals() (list []holds.Offset) {
	for _, o := range f.Offsets {
		if !o.Copy || f.Taken || f.before.AtKafka {
			return nil
		}
		list = append(list, holds.Offset{TopicPartition: o.TopicPartition, Offset: none, Epoch: -1})
	}
	return list
}
