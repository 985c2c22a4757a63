package copier

import (
	"errors"
	"slices"
	"time"

	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// facts holds everything that the copier reads about one group in order to decide which offsets to write.
type facts struct {
	failed error // the failure that save has stored in this pass, or that of fill

	holds.Upstream
	// heldOptionally replaces Held if no client has committed under the hold; see discountOptionalHold.
	heldOptionally bool

	name     string
	now      time.Time
	revision int64          // the etcd revision at which the group's offset keys were read
	takenAt  int64          // the etcd revision of the group's cut-over record, or 0 if it has none
	asked    int64          // the etcd revision at which a worker asked for this comparison with Kafka, or 0
	before   cutover.Copies // the state that the copier stored after it last compared the group with Kafka
	served   bool           // the group's offsets are to be copied to Kafka; see cutover.Estate.GetsCopies
	ignored  bool           // a pattern of "muster cutover ignore" matches the group
	born     bool           // the group began at Muster: no take has brought offsets from the old ZooKeeper

	phase       string
	members     bool          // the group has members at Muster
	kafkaGroup  bool          // the members at Muster are Kafka clients, whose commits go to Kafka anyway
	membersLeft bool          // the last of those Kafka clients has left, and their coordinator has yet to remove the group's protocol key
	keys        []registry.KV // the group's offset keys
	rows        []row         // one entry for each partition of the group's topics
	unserved    bool          // some offset keys are missing from rows, because the daemons do not see their partitions in Kafka

	filters []cutover.TopicFilter // the white lists and black lists of the members at Muster, or else of the last members at Muster
	deleted []string              // the topics in which a deletion has removed the group's offsets; these topics may exist again
	atKafka []string              // the topics that the group may read at Kafka, even if it has never read them at Muster
	named   []string              // the topics to which the members at Muster subscribe by name, as far as they are known
	// idOf returns the id that a topic has in Kafka now, or "" if Kafka has no such topic.
	idOf func(topic string) string

	// subscribes reports whether a member at Muster subscribes to a topic. It is nil if the members' topics are unknown.
	subscribes func(topic string) bool

	// last has the group's offsets as of the previous comparison with Kafka. It is nil unless this daemon
	// made that comparison, and recently.
	last *sighting
}

// inRegistry reports whether the group's consumers at Muster keep their offsets in the registry alone.
func (f facts) inRegistry() bool { return f.phase == registry.StorageRegistry }

// discountOptionalHold clears Held for the hold of a group in phase registry in which Kafka has only copies. The copier takes
// a hold as a sign that consumers at Muster commit to Kafka, and would credit them with the commits of Kafka's own clients.
func (f *facts) discountOptionalHold() {
	f.heldOptionally = f.Held && f.inRegistry() && !f.kafkaGroup && holds.OnlyCopies(f.Offsets)
	f.Held = f.Held && !f.heldOptionally
}

// A row holds what the copier knows about one partition of a group: the offsets in the registry and in Kafka, and the log's start and end.
type row struct {
	registry.TopicPartition
	key     registry.KV   // the partition's offset key; zero if the registry has none
	here    int64         // the offset in the registry, or the constant none
	epoch   offsets.Epoch // of here
	inKafka *holds.Offset // nil if Kafka has no offset
	log     bounds
	owned   bool // a member at Muster has claimed the partition, see addClaims; set only if the group last ran at Kafka
}

const none = -1

func (r row) span(from, to int64, cause cutover.Cause) cutover.Range {
	return cutover.Range{Topic: r.Topic, Partition: r.Number, From: from, To: to, Cause: cause}
}

// isIn reports whether span names the partition, or may count it among the further partitions of its topic.
func (r row) isIn(span cutover.Range) bool {
	return span.Topic == r.Topic && (span.Partition == r.Number || span.More > 0)
}

// there returns the partition's offset in Kafka, or the constant none if Kafka has no offset.
func (r row) there() int64 {
	if r.inKafka == nil {
		return none
	}
	return r.inKafka.Offset
}

// lasts reports whether Kafka has an offset that does not expire. Only Muster commits such offsets.
func (r row) lasts() bool { return r.inKafka != nil && r.inKafka.Lasting }

// needsRescue reports whether retention has passed the partition's offset in the registry, while its
// offset in Kafka is still within the log.
func (r row) needsRescue() bool {
	return r.here != none && r.log.dropped(r.here) && r.log.has(r.there())
}

// outsideLog describes the records that a consumer skips if it starts at an offset that is outside the partition's log.
func (r row) outsideLog(offset int64) cutover.Range {
	if r.log.endsBefore(offset) {
		return r.pastEnd(offset)
	}
	// A consumer of Kafka 0.8 never gets past the marker that ends a transaction, unless a record follows. So if
	// the log is empty and only one offset is missing, that offset may have been such a marker and not a record.
	if r.log.start == offset+1 && r.log.start == r.log.end {
		return r.span(offset, r.log.start, cutover.OneOffset)
	}
	return r.span(offset, r.log.start, cutover.OutsideLog)
}

// A sighting remembers a group's offsets in the registry and in Kafka as they were after the copier
// last compared them. It is kept only in memory.
type sighting struct {
	at            time.Time
	held, members bool
	taken         bool
	standaloneAt  time.Time // see facts.standaloneAt
	startedAt     time.Time // when members ended the group's last rest; zero if the rest ended long ago, or if a loss at that start is on record
	rows          map[registry.TopicPartition]sighted
}

type sighted struct {
	here, there int64
	lasting     bool
	empty       bool // the log had no records
	unread      bool // see facts.isUnread
	// outsideSince is since when the running group's committed offset has been before the log's start. It is zero if the offset is not.
	outsideSince time.Time
	committed    int64
}

// sightingOf returns a snapshot of the offsets in rows, from which the copier's next comparison with Kafka can tell what has changed.
func (f facts) sightingOf(rows []row) *sighting {
	s := &sighting{
		at:           f.now,
		held:         f.Held,
		startedAt:    f.startedAt(),
		members:      f.members,
		taken:        f.Taken,
		standaloneAt: f.standaloneAt(),
		rows:         make(map[registry.TopicPartition]sighted, len(rows)),
	}
	committed := f.hasCommitted()
	for _, r := range rows {
		s.rows[r.TopicPartition] = sighted{
			here:         r.here,
			there:        r.there(),
			lasting:      r.lasts(),
			empty:        r.log.empty(),
			unread:       f.isUnread(r, committed),
			outsideSince: f.outsideSince(r),
			committed:    f.committed(r),
		}
	}
	return s
}

// addClaims sets the field owned from the revisions at which members at Muster have claimed partitions. Rescue may have lowered
// an offset key after f was read, which atClaim shows. A member that has claimed the partition after that has
// started at Kafka's offset, so its claim does not count.
func (f *facts) addClaims(claims map[registry.TopicPartition]int64, atClaim map[registry.TopicPartition]registry.KV) {
	for i, r := range f.rows {
		claimed := claims[r.TopicPartition]
		offset, err := registry.ParseOffset(atClaim[r.TopicPartition])
		loweredFirst := claimed > f.revision && err == nil && offset <= r.there()
		f.rows[i].owned = claimed != 0 && !loweredFirst
	}
}

// lastSeen returns a partition's offsets as of the previous comparison of the group with Kafka. seen
// is false if this daemon does not remember the partition from that comparison.
func (f facts) lastSeen(r row) (last sighted, seen bool) {
	if f.last != nil {
		last, seen = f.last.rows[r.TopicPartition]
	}
	return last, seen
}

func (f facts) wasHeld() bool { return f.last != nil && f.last.held }

func (f facts) hadMembers() bool { return f.last != nil && f.last.members }

// firstPass reports whether the copier compares the group with Kafka for the first time, or for the
// first time since it removed the group's copies.
func (f facts) firstPass() bool { return !f.before.Inspected || f.before.Withdrawn }

// sharesName reports whether Kafka's own clients use the group's name only for topics that the group does not read at Muster. In that case
// the group has not moved to Kafka. If the subscriptions of those clients are unknown, sharesName goes by the topics of their commits.
func (f facts) sharesName() bool {
	if !f.Taken || len(f.keys) == 0 || f.before.AtKafka {
		return false
	}
	own := f.topics()
	isOwn := func(topic string) bool { return slices.Contains(own, topic) }
	if f.Topics != nil {
		return !slices.ContainsFunc(f.Topics, isOwn)
	}
	var committed []string
	for _, o := range f.Offsets {
		if !o.Lasting {
			committed = append(committed, o.Topic)
		}
	}
	return len(committed) > 0 && !slices.ContainsFunc(committed, isOwn)
}

// takenOver reports whether the group runs at Kafka now: Kafka's own clients are its members, and do
// not merely use its name for other topics.
func (f facts) takenOver() bool { return f.Taken && !f.sharesName() }

// The package comment describes the values of these two types.
type (
	whereabouts int // whether a group's consumers last ran at Muster or at Kafka
	counterpart int // how a partition's offset in Kafka compares with its offset in the registry
)

const (
	atMuster whereabouts = iota
	arriving
	atKafka
	returning
)

const (
	missing counterpart = iota
	ownCopy
	onlyInKafka
	smaller
	equal
	larger
)

func (f facts) whereabouts() whereabouts {
	switch {
	case f.before.AtKafka && f.usedAtMuster() && !f.Taken:
		return returning
	case f.before.AtKafka:
		return atKafka
	case f.takenOver(), f.committedAtKafka():
		return arriving
	}
	return atMuster
}

// usedAtMuster reports whether the group has members at Muster or a hold, or whether a commit at
// Muster has overtaken Kafka's offset since the previous comparison with Kafka.
func (f facts) usedAtMuster() bool {
	committed := func(r row) bool {
		// The daemons themselves set an offset key to the log's start if its topic may have been created again.
		startsAnew := r.here <= r.log.start && f.hasNewID(r.Topic)
		return f.keyWritten(r) && r.here > r.there() && !startsAnew
	}
	return f.members || f.Held || slices.ContainsFunc(f.rows, committed)
}

// committedAtKafka reports whether Kafka's offsets show that Kafka's own clients have newly used the
// group. Kafka's list of members does not always show that: a job may start and end between two of the
// copier's checks, and a client that assigns its own partitions never joins the group.
func (f facts) committedAtKafka() bool {
	firstCommit := func(r row) bool { return r.counterpart() == onlyInKafka && !r.lasts() && f.lackedOffset(r) }
	switch {
	case !f.Held && !f.wasHeld() && !f.members && !f.hadMembers() && slices.ContainsFunc(f.rows, firstCommit):
		return true
	case !f.clientsAhead(), f.Held: // during a hold, Kafka refuses the commits of its own clients
		return false
	case !f.before.Inspected: // in phase registry, Kafka's larger offsets may belong to another group of the same name
		return !f.inRegistry()
	case f.before.Ahead: // Kafka's offsets were already larger at the previous comparison
		return false
	// The daemons had a hold until just now, so a commit through Muster may explain Kafka's larger offsets.
	// Only in phase dual is that ruled out, because such a commit would have reached the registry too.
	case f.wasHeld():
		return f.phase == registry.StorageDual
	}
	return true
}

// clientsAhead reports whether a Kafka client has committed a larger offset than the registry has.
func (f facts) clientsAhead() bool {
	return slices.ContainsFunc(f.rows, func(r row) bool { return r.ahead() && !r.lasts() })
}

// keyLeftBehind reports whether the group was rewound at Kafka while the partition's offset key in the registry kept its older,
// larger offset. Consumers at Muster start at the larger offset, so they would skip the records that the rewind was meant to repeat.
func (f facts) keyLeftBehind(r row) bool {
	if r.counterpart() != smaller || f.keyWritten(r) {
		return false
	}
	last, seen := f.lastSeen(r)
	changed := last.there != r.there() && !f.wasHeld() && !f.hadMembers()
	if !seen {
		changed = f.restedWithoutSmallerOffset(r)
	}
	resetByKafkasTool := changed && !r.lasts() && !f.Held
	return f.before.AtKafka || resetByKafkasTool
}

// restedWithoutSmallerOffset reports whether the stored state shows that the group rested, that the partition's offset key had been
// copied, and that no client had left a smaller offset in Kafka. A smaller offset that lacks Muster's mark has then come later.
func (f facts) restedWithoutSmallerOffset(r row) bool {
	c := f.before
	copied := !f.firstPass() && c.Problem == "" && r.key.ModRevision <= c.Revision
	return copied && !c.RestingSince.IsZero() && !c.Behind
}

var errUnknownLog = errors.New("the group was rewound in a log whose start and end Kafka has not told")

// failure returns the reason why the copier cannot compare the group's offsets with Kafka's, or nil. After a rewind
// at Kafka, an unknown log is such a reason, because the copier lowers an offset key only to an offset within the log.
func (f facts) failure() error {
	undecided := func(r row) bool { return f.keyLeftBehind(r) && !r.log.known() }
	if f.Err == nil && slices.ContainsFunc(f.rows, undecided) {
		return errUnknownLog
	}
	return f.Err
}

// mayLowerKey reports whether the copier may lower an offset key to Kafka's offset after a rewind at Kafka. It may not if Kafka's
// offset is outside the log or may belong to another group of the same name, or if the group has run on both sides at once.
func (f facts) mayLowerKey(r row) bool {
	return r.log.has(r.there()) && !f.before.Namesake && !f.readsBesideKafka()
}

// readsBesideKafka reports whether members at Muster may have been reading at the same time as Kafka's own
// clients. That happens only in phase registry, in which members at Muster do not wait for Kafka's clients.
func (f facts) readsBesideKafka() bool {
	return f.inRegistry() && f.members && (f.Taken || f.hadMembers())
}

func (r row) counterpart() counterpart {
	switch {
	case r.inKafka == nil:
		return missing
	case r.inKafka.Copy:
		return ownCopy
	case r.here == none:
		return onlyInKafka
	case r.there() < r.here:
		return smaller
	case r.there() > r.here:
		return larger
	}
	return equal
}

// behind reports whether a client has left a smaller offset in Kafka than the registry has.
func (r row) behind() bool { return r.counterpart() == smaller && !r.lasts() }

func (r row) ahead() bool { return r.counterpart() == larger }
