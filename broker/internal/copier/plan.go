package copier

import (
	"cmp"
	"reflect"
	"slices"
	"time"

	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// A row is one partition of a group.
type row struct {
	client.Partition
	key     registry.KV   // zero if the registry has no offset
	here    int64         // that offset, or none
	inKafka *holds.Offset // nil if there is none
	log     bounds
}

const none = -1

func (r row) span(from, to int64, cause cutover.Cause) cutover.Range {
	return cutover.Range{Topic: r.Topic, Partition: r.Number, From: from, To: to, Cause: cause}
}

// there returns the offset in Kafka, or none.
func (r row) there() int64 {
	if r.inKafka == nil {
		return none
	}
	return r.inKafka.Offset
}

// ahead reports whether Kafka has a larger offset that is no copy.
func (r row) ahead() bool { return r.here != none && r.there() > r.here && !r.inKafka.Copy }

// needsRescue reports whether a consumer at Muster would find its offset outside the log, unlike one at Kafka.
func (r row) needsRescue() bool {
	return r.here != none && r.log.dropped(r.here) && r.log.has(r.there())
}

// facts are all that decides about the copies of a group.
type facts struct {
	holds.Upstream
	name     string
	now      time.Time
	revision int64 // of the registry
	takenAt  int64 // the revision of the group's record
	before   cutover.Copies

	phase      string
	members    bool // at Muster
	kafkaGroup bool // they are Kafka clients, whose commits go to Kafka anyway
	keys       []registry.KV
	rows       []row // all partitions of the group's topics
	unserved   bool  // some keys have no row, because the daemons do not see their partitions

	last *sighting // nil unless this daemon has just seen the group
}

// A sighting is what both sides had after a pass.
type sighting struct {
	at   time.Time
	held bool
	rows map[client.Partition]sighted
}

type sighted struct {
	here, there int64
	lasting     bool
}

// A plan has the writes for a group, and its state after them.
type plan struct {
	commits []holds.Offset
	deletes []client.Partition // copies
	rescues []row              // keys that get Kafka's offset
	after   cutover.Copies
	// routine means that offsets have only advanced, which can wait for a minute.
	routine bool
	rows    []row // after the writes
}

// countKeys returns the state of a group as far as the registry alone decides it.
func (f facts) countKeys() cutover.Copies {
	c, remaining := f.before, 0
	for _, kv := range f.keys {
		c.Seen = max(c.Seen, kv.ModRevision)
		if kv.CreateRevision <= f.before.Seen {
			remaining++
		}
	}
	c.Version, c.Keys, c.Withdrawn = 1, len(f.keys), false
	c.Deleted = c.Deleted || remaining < f.before.Keys
	return c
}

// observe returns the state of a group before any write.
func (f facts) observe() cutover.Copies {
	c := f.countKeys()
	c.Inspected = true
	c.Ahead = slices.ContainsFunc(f.rows, func(r row) bool { return r.ahead() && !r.inKafka.Lasting })
	committedHere := slices.ContainsFunc(f.rows, func(r row) bool { return r.key.ModRevision > f.before.Seen && r.here > r.there() })
	wasHeld := f.last != nil && f.last.held
	// A job may come and go between two passes, and a client that assigns its own partitions never joins.
	committedThere := c.Ahead && !f.before.Ahead && f.before.Inspected && !f.Held && !(wasHeld && f.phase != registry.StorageDual)
	leftEarlier := c.Ahead && !f.before.Inspected && !f.Held && f.phase != registry.StorageRegistry
	switch usedHere := f.members || f.Held || committedHere; {
	case !c.AtKafka && (f.Taken || committedThere || leftEarlier):
		c.AtKafka = true
		c.Moves = f.record(c.Moves, cutover.Muster, cutover.Kafka, f.judgeArrival)
	case c.AtKafka && usedHere && !f.Taken:
		c.AtKafka, c.Revision = false, 0 // what Kafka's clients have committed will expire
		c.Moves = f.record(c.Moves, cutover.Kafka, cutover.Muster, f.judgeReturn)
	case f.before.Doubts.Causes[cutover.OutsideLog] > 0 && (usedHere || c.Seen > f.before.Seen):
		c.Moves = cutover.AppendHandover(c.Moves, f.handover(cutover.Muster, cutover.Muster, f.before.Doubts))
	}
	if f.Taken {
		c.Outdated = c.Seen
	}
	c.Doubts = f.doubts(c, f.rows)
	return c
}

func (f facts) handover(from, to string, found cutover.Findings) cutover.Handover {
	return cutover.Handover{Time: f.now.UTC().Truncate(time.Millisecond), Revision: f.revision, From: from, To: to, Partitions: len(f.rows), Findings: found}
}

// record adds a move, unless the group has had no offsets to hand over.
func (f facts) record(moves []cutover.Handover, from, to string, judge func(row) cutover.Range) []cutover.Handover {
	if len(f.keys) == 0 && !f.before.Inspected {
		return moves
	}
	var found cutover.Findings
	for _, r := range f.rows {
		if span := judge(r); span.Cause != "" {
			found.Add(span)
		}
	}
	return cutover.AppendHandover(moves, f.handover(from, to, found))
}

// hasBeenAtKafka reports whether larger offsets in Kafka are accounted for by a recorded move.
func hasBeenAtKafka(c cutover.Copies) bool {
	return slices.ContainsFunc(c.Moves, func(h cutover.Handover) bool { return h.To == cutover.Kafka })
}

// judgeArrival finds what Kafka's clients may have skipped in a partition.
func (f facts) judgeArrival(r row) cutover.Range {
	began, inRegistry := r.there(), f.phase == registry.StorageRegistry
	if r.inKafka != nil && !r.inKafka.Lasting && began > r.here { // they may have committed since
		last, seen := cmp.Or(f.last, &sighting{}).rows[r.Partition]
		switch failed := inRegistry && f.before.Problem != ""; {
		case !seen && (f.before.Doubts.Result() != cutover.Intact || failed):
			return r.span(max(r.here, 0), began, cutover.NoCopy)
		case !seen:
			return r.span(max(r.here, 0), began, cutover.Unseen)
		case last.there == none || last.there == began:
		case !r.log.has(last.there), f.before.Doubts.Causes[cutover.Larger] == 0 && !last.lasting && !f.last.held: // it may have gone just before they came
			return r.span(max(min(last.there, r.here), 0), began, cutover.Unseen)
		}
		began = last.there
	}
	switch to := r.there(); {
	case began == none && r.here != none && r.here != r.log.end:
		return r.span(r.here, to, cutover.NoCopy)
	case began == none && r.here == none && r.log.start != r.log.end:
		return r.span(r.log.start, to, cutover.NoOffset)
	case !r.log.known():
		return r.span(max(began, 0), to, cutover.Unseen)
	case began == none:
	case !r.log.has(began):
		return r.span(began, r.log.start, cutover.OutsideLog)
	case !inRegistry || r.here == none || began <= r.here:
	case hasBeenAtKafka(f.before) && !r.inKafka.Copy:
	case f.last != nil && f.last.held: // its members at Muster may have kept their offsets in Kafka
		return r.span(r.here, began, cutover.Unseen)
	default:
		return r.span(r.here, began, cutover.Larger)
	}
	return cutover.Range{}
}

// judgeReturn finds what consumers at Muster may have skipped in a partition, after Kafka's clients.
func (f facts) judgeReturn(r row) cutover.Range {
	last, seen := cmp.Or(f.last, &sighting{}).rows[r.Partition]
	began := last.here
	if f.phase != registry.StorageRegistry && last.there != none {
		began = last.there
	}
	switch empty := r.log.known() && r.log.start == r.log.end; {
	case seen && r.log.has(began), seen && began == none && empty:
		return cutover.Range{}
	case seen && began == none:
		return r.span(max(r.log.start, 0), none, cutover.NoOffset)
	}
	return r.span(max(last.there, 0), none, cutover.Unseen)
}

// doubts finds what a consumer that started at Kafka now might skip. The result does not depend on
// the logs' bounds as they move, so a resting group's key is not written again.
func (f facts) doubts(c cutover.Copies, rows []row) (found cutover.Findings) {
	for _, r := range rows {
		switch resting := !f.members && !f.Held && !c.AtKafka; {
		case f.Taken:
		case r.inKafka == nil && r.here != none:
			found.Add(r.span(r.here, none, cutover.NoCopy))
		case r.ahead() && f.phase == registry.StorageRegistry && !f.Held && !hasBeenAtKafka(c):
			found.Add(r.span(r.here, r.there(), cutover.Larger))
		case r.inKafka != nil && resting && r.log.dropped(r.there()):
			found.Add(r.span(r.there(), none, cutover.OutsideLog))
		}
	}
	return found
}

// decide plans the writes for a group whose state is c.
func (f facts) decide(c cutover.Copies) plan {
	p := plan{routine: true, rows: slices.Clone(f.rows)}
	writable := !f.Taken && !f.kafkaGroup
	for i := range p.rows {
		r := &p.rows[i]
		isCopy := r.inKafka != nil && r.inKafka.Copy
		lostKey := isCopy && r.key.ModRevision == 0 && !c.Deleted // by a restore
		switch {
		case lostKey, r.needsRescue() && f.phase == registry.StorageRegistry && (isCopy || c.AtKafka || f.before.AtKafka):
			p.rescues = append(p.rescues, *r)
			r.here = r.there()
		case !writable:
		case isCopy && r.key.ModRevision == 0:
			p.deletes = append(p.deletes, r.Partition)
			r.inKafka = nil
		case r.here == none && r.inKafka != nil && !r.inKafka.Lasting && f.bringsOffsets():
			r.inKafka = &holds.Offset{Partition: r.inKafka.Partition, Offset: r.there(), Metadata: r.inKafka.Metadata, Lasting: true, Expected: r.there()}
			p.commits = append(p.commits, *r.inKafka)
		case r.here != none:
			if o := f.commitFor(*r, c); o != nil {
				p.routine = p.routine && r.inKafka != nil && r.inKafka.Lasting && o.Offset > r.there() && !r.log.dropped(r.there())
				p.commits = append(p.commits, *o)
				r.inKafka = o
			}
		}
	}
	// A key stays due until its topic is served, or the larger offset of another client has expired.
	unfinished := f.phase == registry.StorageRegistry && !c.AtKafka && (f.unserved || slices.ContainsFunc(p.rows, row.ahead))
	if writable && !unfinished {
		c.Revision = c.Seen
	}
	c.Deleted = c.Deleted && !writable
	c.Problem, c.Passing = "", false
	c.Doubts = f.doubts(c, p.rows)
	p.after = c
	c.Revision, c.Seen, c.Outdated = f.before.Revision, f.before.Seen, f.before.Outdated
	p.routine = p.routine && len(p.deletes)+len(p.rescues) == 0 && reflect.DeepEqual(c, f.before)
	return p
}

// bringsOffsets reports whether the group has just come with offsets in Kafka that must not expire, as with offsets.storage=kafka.
func (f facts) bringsOffsets() bool {
	firstWrite := !f.before.Inspected || f.before.Withdrawn || f.before.Problem != "" || f.before.Passing
	return firstWrite && !f.Joined
}

// commitFor returns what Kafka should get for a partition with an offset key, or nil.
func (f facts) commitFor(r row, c cutover.Copies) *holds.Offset {
	o := &holds.Offset{Partition: holds.Partition(r.Partition), Offset: r.here, Lasting: true, Expected: r.there()}
	due, inRegistry := r.key.ModRevision > c.Revision, f.phase == registry.StorageRegistry
	var wanted bool
	switch {
	case r.inKafka == nil && inRegistry: // one that was copied and is gone may have been deleted on purpose
		o.Copy, wanted = true, due || f.members
	case r.inKafka == nil:
		wanted = f.phase == registry.StorageDual && f.Held
	case r.inKafka.Copy:
		o.Copy, o.Expected = true, none
		wanted = r.there() != r.here
	case r.there() > r.here:
	case r.there() < r.here && !inRegistry:
	case r.there() < r.here && (r.key.ModRevision > max(c.Revision, c.Outdated, f.takenAt) || r.log.dropped(r.there())):
		wanted = true
	default: // it stays, and must not expire
		o.Offset, o.Metadata = r.there(), r.inKafka.Metadata
		fromClients := (f.Held || !inRegistry) && c.Revision != 0 // that commit to Kafka through Muster
		wanted = due && !r.inKafka.Lasting && !c.AtKafka && !fromClients
	}
	if !wanted {
		return nil
	}
	return o
}

// withdrawals returns the commits of "no offset" that end a group's copies, which need no right to delete.
// A group whose consumers commit to Kafka keeps its copies. They need those of quiet partitions, and
// a withdrawal could overwrite their next commit.
func (f facts) withdrawals() (list []holds.Offset) {
	for _, o := range f.Offsets {
		if !o.Copy || f.Taken || f.before.AtKafka {
			return nil
		}
		list = append(list, holds.Offset{Partition: o.Partition, Offset: none, Epoch: -1})
	}
	return list
}

// sightingOf returns what the next pass needs of rows.
func (f facts) sightingOf(rows []row) *sighting {
	s := &sighting{at: f.now, held: f.Held, rows: make(map[client.Partition]sighted, len(rows))}
	for _, r := range rows {
		s.rows[r.Partition] = sighted{r.here, r.there(), r.inKafka != nil && r.inKafka.Lasting}
	}
	return s
}
