package copier

import (
	"cmp"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/registry"
)

// countKeys returns the copier's previous state for the group, updated with what the offset keys alone
// show: their number, their newest revision, and whether any were deleted.
func (f facts) countKeys() cutover.Copies {
	c, remaining := f.before, 0
	for _, kv := range f.keys {
		c.Seen = max(c.Seen, kv.ModRevision)
		if kv.CreateRevision <= f.before.Seen {
			remaining++
		}
	}
	c.Version = 1
	c.Keys = len(f.keys)
	c.Withdrawn = false
	c.Deleted = c.Deleted || remaining < f.before.Keys
	return c
}

// observe returns the copier's new state for the group, as it is before any offsets are written. If
// the group has just moved to or from Kafka, the state records that move.
func (f facts) observe() cutover.Copies {
	c := f.countKeys()
	c.Inspected = true
	c.Ahead = f.clientsAhead()
	c.Shared = f.sharesName()
	c.OnlyHolder = f.heldOptionally || (c.OnlyHolder && !f.Held && !f.Taken)
	where := f.whereabouts()
	switch where {
	case arriving:
		c.AtKafka = true
		c.Moves = f.record(c.Moves, cutover.Muster, cutover.Kafka, f.judgeArrival)
	case returning:
		c.AtKafka = false
		c.Revision = 0 // copy all offset keys again, because the offsets that Kafka's own clients committed will expire
		if !f.cameThroughZooKeeper() {
			c.Moves = f.record(c.Moves, cutover.Kafka, cutover.Muster, f.judgeReturn)
		}
	case atMuster, atKafka:
		c.Moves = f.withFirstRecords(c.Moves)
		// The warning in Copies.Doubts that a stopped group may skip records disappears when the group runs again.
		// Record what the group may then have skipped as an entry in Moves, so that the operator still sees it.
		if h := f.resumption(); h.Count() > 0 {
			c.Moves = cutover.AppendHandover(c.Moves, h)
		}
		if h := f.jump(); len(h.Ranges) > 0 {
			c.Moves = cutover.AppendHandover(c.Moves, h)
		}
		if found := f.missedRewind(); found.Count() > 0 {
			c.Moves = cutover.AppendHandover(c.Moves, f.handover(cutover.Kafka, cutover.Muster, found))
		}
		if found := f.skippedBeforeTake(); found.Count() > 0 {
			c.Moves = cutover.AppendHandover(c.Moves, f.handover(cutover.ZooKeeper, cutover.Kafka, found))
		}
	}
	if f.takenOver() {
		c.Outdated = c.Seen
	}
	c.Answered = 0
	if c.AtKafka {
		c.Answered = max(f.before.Answered, f.asked)
	}
	c.Doubts = f.doubts(c, f.rows)
	c.Empty = f.emptyPartitions()
	c.Namesake = f.born && f.inRegistry() && (c.Namesake || f.hasOthersOffsets(c))
	c.Reading = f.nextReading(where == arriving || where == returning)
	f.noteTopics(&c)
	f.noteRest(&c)
	return c
}

// cameThroughZooKeeper reports whether a group that last ran at Kafka has come back to Muster by a take from the old ZooKeeper.
// The take has recorded that move. It has not checked for a rewind at Kafka, so after a rewind the copier must record a move too.
func (f facts) cameThroughZooKeeper() bool {
	return f.before.Withdrawn && !slices.ContainsFunc(f.rows, f.keyLeftBehind)
}

// emptyPartitions returns the partitions that have neither records nor an offset, unless Kafka's own clients read them now.
func (f facts) emptyPartitions() (found cutover.Findings) {
	if f.takenOver() {
		return found
	}
	for _, r := range f.rows {
		if r.here == none && r.inKafka == nil && r.log.empty() {
			found.Add(r.span(0, none, cutover.NoOffset))
		}
	}
	return found
}

// hasOthersOffsets reports whether Kafka has offsets under the group's name that another group may
// have committed: Muster did not write them, and this group has never been seen to run at Kafka.
func (f facts) hasOthersOffsets(c cutover.Copies) bool {
	ordinary := func(r row) bool { return r.inKafka != nil && !r.lasts() }
	return !f.Held && !c.AtKafka && !hasBeenAtKafka(c) && slices.ContainsFunc(f.rows, ordinary)
}

// rowOf returns the entry of f.rows for the partition that span names, and whether there is such an entry.
func (f facts) rowOf(span cutover.Range) (row, bool) {
	i := slices.IndexFunc(f.rows, func(r row) bool { return r.Topic == span.Topic && r.Number == span.Partition })
	if i < 0 {
		return row{}, false
	}
	return f.rows[i], true
}

// lackedOffset reports whether the copier's previous comparison found records and no offset in a partition.
func (f facts) lackedOffset(r row) bool {
	return slices.ContainsFunc(f.before.Doubts.Ranges, func(span cutover.Range) bool {
		return span.Cause == cutover.NoOffset && span.Topic == r.Topic && span.Partition == r.Number
	})
}

// resumption returns the partitions in which a stopped group has just gone on at the same side,
// although its offset was missing or outside the log.
func (f facts) resumption() cutover.Handover {
	side, started, causes := cutover.Muster, f.members || f.Held, []cutover.Cause{cutover.NoOffset}
	if f.before.AtKafka {
		side, started, causes = cutover.Kafka, f.Taken, append(causes, cutover.NoCopy)
	}
	// A missing offset counts as a possible loss only if the group was stopped. The method jump handles a running group's offsets outside the log.
	rested := !f.before.RestingSince.IsZero()
	if rested {
		causes = append(causes, cutover.OutsideLog)
	}
	if f.before.Withdrawn && !f.before.AtKafka && !started { // the group has been in the old ZooKeeper, and its return has recorded these dangers
		causes = nil
	}
	found := f.doubtsAtStart(started && rested).Of(causes...).Map(func(span cutover.Range) cutover.Range {
		r, exists := f.rowOf(span)
		// A reset, or a consumer that the copier has not seen as a member, shows only in the new offset.
		offset, written := r.here, f.keyWritten(r)
		if f.before.AtKafka {
			offset, written = r.there(), r.inKafka != nil && !r.lasts() && r.there() != span.From
		}
		switch {
		case exists && span.PastEnd:
			return f.judgePastEnd(r, span.From, started)
		case !exists, !started && !written:
			return intact
		case span.Cause == cutover.NoCopy && (span.From == r.log.end || (offset != none && offset <= span.From)):
			return intact
		case span.Cause == cutover.NoOffset && (!rested || (offset != none && offset <= r.log.start)):
			return intact
		case span.Cause == cutover.NoOffset:
			return r.span(max(r.log.start, 0), none, cutover.NoOffset)
		case span.Cause == cutover.OutsideLog && r.log.start == span.From+1 && (offset == r.log.start || r.log.start == r.log.end):
			return r.span(span.From, r.log.start, cutover.OneOffset)
		}
		return span
	})
	// Map keeps the partitions that are only counted. They are a loss at a start, and not at each comparison.
	justStarted := started && rested
	if found.Count() == 0 || (len(found.Ranges) == 0 && !justStarted) {
		found = f.newPartitionsAtStart(started)
	}
	h := f.handover(side, side, found)
	h.Started = started
	return h
}

// doubtsAtStart returns the partitions in which the stopped group lacked a usable offset. If members have just started, it adds
// the partitions in which the group lacks a usable offset now, because the offset may have been lost after the previous comparison.
func (f facts) doubtsAtStart(justStarted bool) cutover.Findings {
	found := f.before.Doubts
	if !justStarted {
		return found
	}
	found = found.Map(func(span cutover.Range) cutover.Range { return span }) // a copy, which Add may change
	stopped := f
	stopped.members, stopped.Held, stopped.Taken = false, false, false
	for _, span := range stopped.doubts(f.before, f.rows).Ranges {
		r, _ := f.rowOf(span)
		hasOwnOffset := !f.before.AtKafka && span.Cause == cutover.OutsideLog && r.log.has(r.here) // only the copy in Kafka has left the log
		known := slices.ContainsFunc(f.before.Doubts.Ranges, func(earlier cutover.Range) bool {
			return earlier.Topic == span.Topic && (earlier.Partition == span.Partition || earlier.More > 0)
		})
		if !known && !hasOwnOffset {
			found.Add(span)
		}
	}
	return found
}

// startLasts is how long after a group's start a new partition counts as one that the group has met at that start.
// The daemons learn of a new partition only when they next read Kafka's metadata.
const startLasts = 15 * time.Second

// startedAt returns when members ended the group's last rest, or the zero time if the rest ended more than startLasts ago.
func (f facts) startedAt() time.Time {
	switch {
	case !f.members && !f.Taken:
	case !f.before.RestingSince.IsZero():
		return f.now
	case f.last != nil && f.now.Sub(f.last.startedAt) < startLasts && f.newPartitionsAtStart(true).Count() == 0:
		return f.last.startedAt
	}
	return time.Time{}
}

// newPartitionsAtStart returns the new partitions with records in which a starting group may have had no offset. It looks only at
// the partitions of which the copier could not warn: they appeared just after the start, or while no daemon compared the group with Kafka.
func (f facts) newPartitionsAtStart(started bool) (found cutover.Findings) {
	if f.last != nil && (f.last.startedAt.IsZero() || f.now.Sub(f.last.startedAt) >= startLasts) {
		return found
	}
	for _, r := range f.rows {
		offset := max(r.here, r.there())
		mayHaveSkipped := offset > r.log.start || (offset == none && started)
		if f.isNew(r) && r.log.start < r.log.end && mayHaveSkipped && !f.lackedOffset(r) && !f.recordedAtStart(r) {
			found.Add(r.span(r.log.start, none, cutover.NoOffset))
		}
	}
	return found
}

// withFirstRecords returns moves with a doubt in the latest move, for each partition without an offset that has got its first
// records just after that move. The copier sees a move when the consumers join. They ask for the log's end only some
// seconds later, and skip the records that have arrived by then. No daemon can tell which came first.
func (f facts) withFirstRecords(moves []cutover.Handover) []cutover.Handover {
	if len(moves) == 0 || f.last == nil {
		return moves
	}
	h := moves[len(moves)-1]
	if h.From == h.To || f.last.at.Sub(h.Time) >= startLasts {
		return moves
	}
	h.Findings = h.Map(func(span cutover.Range) cutover.Range { return span }) // a copy, which Add may change
	for _, r := range f.rows {
		last, seen := f.lastSeen(r)
		hadNothing := seen && last.empty && last.here == none && last.there == none
		readsAll := max(r.here, r.there()) == r.log.start
		if hadNothing && r.log.start < r.log.end && !readsAll {
			h.Add(r.span(r.log.start, none, cutover.Unseen))
		}
	}
	return append(slices.Clone(moves[:len(moves)-1]), h)
}

// recordedAtStart reports whether a move at the group's latest start already says that the group had no offset in a partition.
func (f facts) recordedAtStart(r row) bool {
	listsIt := func(span cutover.Range) bool { return span.Cause == cutover.NoOffset && r.isIn(span) }
	return f.last != nil && slices.ContainsFunc(f.before.Moves, func(h cutover.Handover) bool {
		return !h.Time.Before(f.last.startedAt.Truncate(time.Millisecond)) && slices.ContainsFunc(h.Ranges, listsIt)
	})
}

// skippedBeforeTake returns the records that a group may have skipped by running at Kafka before it came to Muster.
// Kafka then has larger offsets than the registry at the first comparison, and the group has had members at Kafka.
// Larger offsets alone prove nothing, because consumers of Kafka 0.8 commit to Kafka without being members.
func (f facts) skippedBeforeTake() (found cutover.Findings) {
	if !f.firstPass() || !f.Joined || f.Held || f.born || !f.inRegistry() || f.before.AtKafka {
		return found
	}
	for _, r := range f.rows {
		if r.ahead() && !r.lasts() {
			found.AddBypassed(r.Topic, r.Number, r.here, r.there())
		}
	}
	return found
}

// missedRewind returns the records that a rewind at Kafka was meant to repeat, if members
// have started at Muster before the copier saw that rewind. They may have read the larger offsets.
func (f facts) missedRewind() (found cutover.Findings) {
	if !f.members || f.before.AtKafka || f.before.Namesake || f.phase == registry.StorageTopic {
		return found
	}
	for _, r := range f.rows {
		if f.keyLeftBehind(r) {
			found.Add(r.span(r.there(), r.here, cutover.Unseen))
		}
	}
	return found
}

// earlierDoubt returns the danger in span as the previous comparison with Kafka has listed it, or the zero Range.
// A danger in a topic that has been created again concerns other records, so it is a new danger.
func (f facts) earlierDoubt(span cutover.Range) cutover.Range {
	if f.before.Topics[span.Topic].NoKeys && f.hasNewID(span.Topic) {
		return cutover.Range{}
	}
	for _, doubt := range f.before.Doubts.Ranges {
		if doubt.Topic == span.Topic && doubt.Partition == span.Partition && doubt.Cause == span.Cause {
			return doubt
		}
	}
	return cutover.Range{}
}

// withWarnings returns a copy of doubts in which each danger has its Warning. A danger keeps its Warning
// until the danger ends or grows, or until one of the moves has made it come true. After that it counts as a new danger.
func (f facts) withWarnings(doubts cutover.Findings, moves []cutover.Handover) cutover.Findings {
	return doubts.Map(func(span cutover.Range) cutover.Range {
		earlier := f.earlierDoubt(span)
		span.Warning = earlier.Warning
		isThisDanger := func(r cutover.Range) bool {
			return r.Warning == span.Warning && r.Topic == span.Topic && r.Partition == span.Partition
		}
		cameTrue := slices.ContainsFunc(moves, func(h cutover.Handover) bool { return slices.ContainsFunc(h.Ranges, isThisDanger) })
		if span.Warning == 0 || cameTrue || span.To > earlier.To {
			span.Warning = f.revision
		}
		return span
	})
}

func (f facts) handover(from, to string, found cutover.Findings) cutover.Handover {
	found = found.Map(func(span cutover.Range) cutover.Range {
		span.Warning = f.earlierDoubt(span).Warning
		if span.Warning == 0 && span.Cause == cutover.NoCopy { // Kafka has no copy while it has another client's larger offset
			span.Warning = f.earlierDoubt(cutover.Range{Topic: span.Topic, Partition: span.Partition, Cause: cutover.Larger}).Warning
		}
		return span
	})
	return cutover.Handover{
		Time:       f.storedTime(),
		Revision:   f.revision,
		From:       from,
		To:         to,
		Partitions: len(f.rows),
		Findings:   found,
	}
}

// intact is the zero Range. The functions that look for skipped records return it for a partition in which no record was skipped.
var intact cutover.Range

// record appends a move of the group to moves, and calls judge for each partition to find the records that the move
// may have skipped. It appends nothing if the group has no offset keys and has never been compared with Kafka before.
func (f facts) record(moves []cutover.Handover, from, to string, judge func(row) cutover.Range) []cutover.Handover {
	if len(f.keys) == 0 && !f.before.Inspected {
		return moves
	}
	var found cutover.Findings
	for _, r := range f.rows {
		// The consumers may have replaced an offset past the end already, and the log may have grown over it.
		if span := cmp.Or(f.judgePastEnd(r, f.warnedPastEnd(r), true), judge(r)); span.Cause != "" {
			found.Add(span)
		}
	}
	return cutover.AppendHandover(moves, f.handover(from, to, found))
}

// hasBeenAtKafka reports whether the copier has recorded a move of the group to Kafka. Such a move
// explains why Kafka has larger offsets than the registry.
func hasBeenAtKafka(c cutover.Copies) bool {
	return slices.ContainsFunc(c.Moves, func(h cutover.Handover) bool { return h.From == cutover.Muster && h.To == cutover.Kafka })
}

// judgeArrival returns the records of a partition that Kafka's own clients may have skipped when the group moved from Muster to Kafka.
func (f facts) judgeArrival(r row) cutover.Range {
	mayHaveCommitted := r.inKafka != nil && !r.lasts() && r.there() > r.here
	if !mayHaveCommitted {
		return f.judgeStart(r, r.there())
	}
	// A commit of Kafka's clients may have overwritten the offset at which they started. Only the copier's
	// previous comparison of this group with Kafka can tell that offset.
	last, seen := f.lastSeen(r)
	switch {
	case !seen && r.here == none && f.isNew(r) && r.log.start < r.there():
		return r.span(max(r.log.start, 0), r.there(), cutover.NoOffset)
	case !seen && f.copyWasInDoubt(r):
		return r.span(max(r.here, 0), r.there(), cutover.NoCopy)
	case !seen:
		return r.span(max(r.here, 0), r.there(), cutover.Unseen)
	case last.there == none, last.there == r.there():
	case !r.log.has(last.there), f.mayHaveExpired(last): // Kafka's offset may have expired or left the log just before Kafka's clients started
		return r.span(max(min(last.there, r.here), 0), r.there(), cutover.Unseen)
	}
	found := f.judgeStart(r, last.there)
	hadMembers := f.Taken || (f.Joined && !f.before.OnlyHolder)
	if found == intact && !hadMembers && last.there != none {
		return r.span(last.there, r.there(), cutover.NoMember)
	}
	return found
}

// copyWasInDoubt reports whether a partition's offset in Kafka may have been missing or wrong after
// the copier's previous comparison of this group with Kafka.
func (f facts) copyWasInDoubt(r row) bool {
	uncopied := f.before.Problem != "" || (f.firstPass() && f.Joined)
	return (f.inRegistry() && uncopied) || slices.ContainsFunc(f.before.Doubts.Ranges, r.isIn)
}

// mayHaveExpired reports whether an offset that the copier saw in Kafka at its previous comparison may
// have expired since. It returns false if Kafka had larger offsets than the registry, so that records
// which are known to be skipped are not reported as only possibly skipped.
func (f facts) mayHaveExpired(last sighted) bool {
	return !last.lasting && !f.wasHeld() && f.before.Doubts.Causes[cutover.Larger] == 0
}

// judgeStart returns the records of a partition that Kafka's own clients have skipped, given that
// Kafka's offset was began when they started.
func (f facts) judgeStart(r row, began int64) cutover.Range {
	switch {
	case began == none && r.here != none && r.here != r.log.end:
		return r.span(r.here, r.there(), cutover.NoCopy)
	case began == none && r.here == none && r.log.start != r.log.end:
		return r.span(r.log.start, r.there(), cutover.NoOffset)
	case !r.log.known():
		return r.span(max(began, 0), r.there(), cutover.Unseen)
	case began == none: // Kafka had no offset, but the partition had no unread records either
		return intact
	case !r.log.has(began):
		return r.outsideLog(began)
	case !f.inRegistry(), r.here == none, began <= r.here:
		return intact
	case hasBeenAtKafka(f.before) && r.counterpart() != ownCopy: // the group ran at Kafka before, and Kafka's clients continue from their own commits
		return intact
	case f.lastMoveBypassed(r, began):
		return intact
	case f.wasHeld(): // the members at Muster may have committed the larger offset themselves, to Kafka only
		return r.span(r.here, began, cutover.Unseen)
	}
	return r.span(r.here, began, cutover.Larger)
}

// lastMoveBypassed reports whether the group's latest move is a bypass that already
// lists the records of a partition from the registry's offset up to the offset began.
func (f facts) lastMoveBypassed(r row, began int64) bool {
	if len(f.before.Moves) == 0 {
		return false
	}
	last := f.before.Moves[len(f.before.Moves)-1]
	listsThem := func(span cutover.Range) bool {
		return span.Topic == r.Topic && span.Partition == r.Number && span.From == r.here && span.To == began
	}
	return last.From == cutover.ZooKeeper && slices.ContainsFunc(last.Ranges, listsThem)
}

// judgeReturn returns the records of a partition that consumers at Muster may have skipped when the group moved from Kafka back to Muster.
func (f facts) judgeReturn(r row) cutover.Range {
	last, seen := f.lastSeen(r)
	began := last.here
	inherits := last.here == none && (f.members || f.Held) // a member that finds no offset key gets Kafka's offset
	if (!f.inRegistry() || inherits) && last.there != none {
		began = last.there
	}
	startsAtLargerKey := f.keyLeftBehind(r) && f.phase != registry.StorageTopic && !f.readsBesideKafka()
	subscribed := f.subscribes != nil && f.subscribes(r.Topic)
	readOnlyAtKafka := f.before.Topics[r.Topic].NoKeys && len(f.keys) > 0 && r.inKafka != nil && !subscribed
	switch {
	case readOnlyAtKafka:
		return intact
	case startsAtLargerKey && r.log.known() && !f.mayLowerKey(r):
		return r.span(r.there(), r.here, cutover.Larger)
	// The consumer may have read the larger offset before the copier lowers it. That is unknown, because
	// some clients read their offsets before they claim a partition, and some afterwards.
	case startsAtLargerKey && (r.owned || !r.log.known()):
		return r.span(r.there(), r.here, cutover.Unseen)
	case seen && r.log.endsBefore(began) && began == f.resumesAt(r):
		return r.pastEnd(began)
	case seen && r.log.has(began), seen && began == none && r.log.empty():
		return intact
	case seen && began == none:
		return r.span(max(r.log.start, 0), none, cutover.NoOffset)
	}
	return r.span(max(last.there, 0), none, cutover.Unseen)
}

// doubts returns the partitions in which a consumer that started at Kafka now might skip records. The result does not include the start
// and end offsets of the logs. They keep moving, and each change would make the copier write its state to etcd even for a stopped group.
func (f facts) doubts(c cutover.Copies, rows []row) (found cutover.Findings) {
	runsAtKafka := f.takenOver()
	resting := !f.members && !f.Held
	// Kafka's larger offsets are probably the group's own if it is migrating, has a hold, or has run at
	// Kafka. Otherwise they may be another client's.
	largerIsForeign := f.inRegistry() && !f.Held && !hasBeenAtKafka(c)
	for _, r := range rows {
		pastEnd := f.staysPastEnd(r, c.Moves)
		switch has := r.counterpart(); {
		case f.staysOutsideLog(r, c.Moves):
			found.Add(r.span(f.committed(r), none, cutover.OutsideLog))
		case runsAtKafka && !pastEnd:
		case has == missing && r.here != none:
			found.Add(r.span(r.here, none, cutover.NoCopy))
		case has == missing && r.log.start < r.log.end:
			found.Add(r.span(0, none, cutover.NoOffset))
		case has == larger && largerIsForeign:
			found.Add(r.span(r.here, r.there(), cutover.Larger))
		case pastEnd:
			found.Add(r.pastEnd(f.resumesAt(r)))
		case has != missing && resting && r.log.dropped(r.there()):
			found.Add(r.span(r.there(), none, cutover.OutsideLog))
		}
	}
	return f.withWarnings(found, c.Moves)
}
