package txn

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/kafka/txnrecord"
	"github.com/muster-io/muster/offsets"
)

// Offsets holds the pending offsets of the groups in one partition. A marker turns them into plain
// offsets or drops them, and is not stored itself.
type Offsets struct {
	memory *Account

	groups    map[string]map[offsets.Key]*slot
	producers map[int64]*producerOffsets
	undo      undoLog[pending]

	// recent and older have the numbers of the latest markers. A marker in neither came before older.since.
	recent, older markers
}

type pending struct {
	txnrecord.Pending
	at int64 // in the log; of two offsets for a partition, the later one counts
}

// A slot has the pending offsets of a group for one partition.
type slot struct {
	live []*pending
	// unsettled also counts those whose removal is not yet durable. Until then, a fetch does not see
	// the plain offset that has replaced them.
	unsettled int
}

type producerOffsets struct {
	byKey map[offsets.Key]*pending
	bytes int64
}

type markers struct {
	since   time.Time
	numbers map[int64]int32 // by producer id
}

// A set of markers is closed when it has this age or size. Verifications take seconds at most.
const (
	markersAge  = time.Minute
	markersSize = 10_000
)

// NewOffsets returns an empty set. Call Loaded before the first request.
func NewOffsets(memory *Account) *Offsets {
	return &Offsets{memory: memory, groups: map[string]map[offsets.Key]*slot{}, producers: map[int64]*producerOffsets{}}
}

// Loaded notes that earlier markers may have gone to another leader of the partition.
func (o *Offsets) Loaded(now time.Time) {
	o.older, o.recent = markers{since: now}, markers{now, map[int64]int32{}}
}

// Apply applies a record of type txnrecord.KeyPending.
func (o *Offsets) Apply(offset int64, key, value []byte) error {
	record, err := txnrecord.ReadPending(key, value)
	if err != nil {
		return err
	}
	var before, after *pending
	if own := o.producers[record.ProducerID]; own != nil {
		before = own.byKey[record.Of]
	}
	if value != nil {
		after = &pending{record, offset}
	}
	o.count(after, 1)
	o.unlink(before)
	o.link(after)
	o.undo.add(offset, before, after)
	return nil
}

// Committed implements coordinator.Machine.
func (o *Offsets) Committed(offset int64) {
	o.undo.commit(offset, func(before, _ *pending) { o.count(before, -1) })
}

// Revert implements coordinator.Machine.
func (o *Offsets) Revert(offset int64) {
	o.undo.revert(offset, func(before, after *pending) {
		o.unlink(after)
		o.link(before)
		o.count(after, -1)
	})
}

// count adds n to the unsettled offsets in the slot of p. Like link and unlink, it ignores nil.
func (o *Offsets) count(p *pending, n int) {
	if p == nil {
		return
	}
	o.memory.charge(int64(n), sizeOfPending(&p.Pending))
	slots := o.groups[p.Of.Group]
	if slots == nil {
		slots = map[offsets.Key]*slot{}
		o.groups[p.Of.Group] = slots
	}
	if slots[p.Of] == nil {
		slots[p.Of] = &slot{}
	}
	slots[p.Of].unsettled += n
	if slots[p.Of].unsettled == 0 {
		delete(slots, p.Of)
	}
	if len(slots) == 0 {
		delete(o.groups, p.Of.Group)
	}
}

func (o *Offsets) link(p *pending) {
	if p == nil {
		return
	}
	s, own := o.slotOf(p.Of), o.producers[p.ProducerID]
	if own == nil {
		own = &producerOffsets{byKey: map[offsets.Key]*pending{}}
		o.producers[p.ProducerID] = own
	}
	s.live, own.byKey[p.Of] = append(s.live, p), p
	own.bytes += sizeOfPending(&p.Pending)
}

func (o *Offsets) unlink(p *pending) {
	if p == nil {
		return
	}
	s, own := o.slotOf(p.Of), o.producers[p.ProducerID]
	s.live = slices.DeleteFunc(s.live, func(q *pending) bool { return q == p })
	own.bytes -= sizeOfPending(&p.Pending)
	delete(own.byKey, p.Of)
	if len(own.byKey) == 0 {
		delete(o.producers, p.ProducerID)
	}
}

func (o *Offsets) slotOf(k offsets.Key) *slot { return o.groups[k.Group][k] }

// Unstable reports whether a transaction may still change the offset that a fetch reads.
func (o *Offsets) Unstable(k offsets.Key) bool { return o.slotOf(k) != nil }

// UnstableOf iterates over the unstable offsets of a group.
func (o *Offsets) UnstableOf(group string) iter.Seq[offsets.Key] { return maps.Keys(o.groups[group]) }

// Oldest returns the oldest pending offset of each partition of a group.
func (o *Offsets) Oldest(group string, now time.Time) (list []private.PendingOffset) {
	for k, s := range o.groups[group] {
		if len(s.live) == 0 {
			continue
		}
		p := slices.MinFunc(s.live, func(a, b *pending) int { return cmp.Compare(a.Commit.Timestamp, b.Commit.Timestamp) })
		list = append(list, private.PendingOffset{Topic: k.Topic, Partition: k.Partition, Open: private.NewOpen(p.ProducerID, p.Commit.Timestamp, now)})
	}
	return list
}

// Has reports whether a group has unstable offsets.
func (o *Offsets) Has(group string) bool { return o.groups[group] != nil }

// Groups iterates over the groups that have unstable offsets.
func (o *Offsets) Groups() iter.Seq[string] { return maps.Keys(o.groups) }

// Verified says that a group's partition was part of a transaction at some time after Asked.
type Verified struct {
	ProducerID int64
	Number     int32
	Asked      time.Time
}

var errVerifyAgain = fmt.Errorf("the transaction may have ended since it was verified: %w", kerr.CoordinatorLoadInProgress)

// Hold turns the offsets among the records of a commit into pending ones, in place. It refuses
// them after the transaction's marker, because nothing would end them.
func (o *Offsets) Hold(records []offsets.Record, v Verified) error {
	if v.Asked.Before(o.older.since) {
		return errVerifyAgain
	}
	if o.hasEnded(v.ProducerID, v.Number) {
		return partition.ErrNotInTransaction
	}
	var held, growth int64
	if own := o.producers[v.ProducerID]; own != nil {
		held = own.bytes
	}
	for i, r := range records {
		key, err := offsets.ReadKey(r.Key)
		if err != nil { // the group's record
			continue
		}
		p := txnrecord.Pending{Of: key, ProducerID: v.ProducerID, Number: v.Number}
		if p.Commit, err = offsets.ReadValue(r.Value); err != nil {
			return err
		}
		records[i] = offsets.Record{Key: p.Key(), Value: p.Value()}
		growth += sizeOfPending(&p) + o.memory.PerRecord
	}
	if !o.memory.admits(held, held+growth) {
		return errNoMemory
	}
	return nil
}

func (o *Offsets) hasEnded(producerID int64, number int32) bool {
	last, known := o.recent.numbers[producerID]
	if !known {
		last, known = o.older.numbers[producerID]
	}
	return known && !partition.Later(number, last)
}

func (o *Offsets) remember(m partition.Marker, now time.Time) {
	if m.Number == partition.NoNumber || o.hasEnded(m.ProducerID, m.Number) {
		return
	}
	if now.Sub(o.recent.since) > markersAge || len(o.recent.numbers) >= markersSize {
		o.older, o.recent = o.recent, markers{now, map[int64]int32{}}
	}
	o.recent.numbers[m.ProducerID] = m.Number
}

// pieceBytes is about the most memory of the offsets that one call ends or drops. Their records are
// one append, which must fit a segment. If a call reports more, apply its records and call again.
const pieceBytes = 256 << 10

// End returns the records that carry out a marker, and the offsets that they end. A crash may keep
// only the first of the records. Each offset's own tombstone therefore comes last, and a repeated
// marker finishes the rest.
func (o *Offsets) End(m partition.Marker, now time.Time) (records []offsets.Record, ended []txnrecord.Pending, more bool) {
	o.remember(m, now)
	own := o.producers[m.ProducerID]
	if own == nil {
		return nil, nil, false
	}
	piece, more := takePiece(maps.Values(own.byKey), func(p *pending) bool {
		return m.Number == partition.NoNumber || !partition.Later(p.Number, m.Number)
	})
	for _, p := range piece {
		if m.Commit && !p.Overtaken {
			value := p.Commit
			value.Timestamp = now.UnixMilli()
			records = append(records, offsets.Record{Key: offsets.AppendKey(nil, p.Of), Value: offsets.AppendValue(nil, value)})
			records = o.slotOf(p.Of).overtake(records, p.at)
		}
		records, ended = append(records, offsets.Record{Key: p.Key()}), append(ended, p.Pending)
	}
	return records, ended, more
}

// takePiece returns up to pieceBytes of the offsets that match, in the order of the log.
func takePiece(all iter.Seq[*pending], match func(*pending) bool) (piece []*pending, more bool) {
	var bytes int64
	for p := range all {
		more = bytes >= pieceBytes
		if more {
			break
		}
		if match(p) {
			piece, bytes = append(piece, p), bytes+sizeOfPending(&p.Pending)
		}
	}
	slices.SortFunc(piece, func(a, b *pending) int { return cmp.Compare(a.at, b.at) })
	return piece, more
}

// Overtake appends the records that keep a partition's pending offsets from replacing a plain commit.
// As in Kafka, the partition stays unstable until their transactions end.
func (o *Offsets) Overtake(records []offsets.Record, k offsets.Key) []offsets.Record {
	return o.slotOf(k).overtake(records, math.MaxInt64)
}

// overtake is Overtake for the offsets before a place in the log. s may be nil.
func (s *slot) overtake(records []offsets.Record, at int64) []offsets.Record {
	if s != nil {
		for _, p := range s.live {
			if p.at < at && !p.Overtaken {
				record := p.Pending
				record.Overtaken, record.Commit.Metadata = true, ""
				records = append(records, offsets.Record{Key: record.Key(), Value: record.Value()})
			}
		}
	}
	return records
}

// Drop appends tombstones for the pending offsets of one partition.
func (o *Offsets) Drop(records []offsets.Record, k offsets.Key) []offsets.Record {
	if s := o.slotOf(k); s != nil {
		return appendTombstones(records, s.live)
	}
	return records
}

// DropGroup returns tombstones for the pending offsets of a group.
func (o *Offsets) DropGroup(group string) (records []offsets.Record, more bool) {
	piece, more := takePiece(o.all, func(p *pending) bool { return p.Of.Group == group })
	return appendTombstones(nil, piece), more
}

// DropTopic returns tombstones for the pending offsets of a deleted topic.
func (o *Offsets) DropTopic(topic string, id uuid.UUID) (records []offsets.Record, more bool) {
	piece, more := takePiece(o.all, func(p *pending) bool { return p.Of.Topic == topic && p.Commit.For(id) })
	return appendTombstones(nil, piece), more
}

func (o *Offsets) all(yield func(*pending) bool) {
	for _, own := range o.producers {
		for _, p := range own.byKey {
			if !yield(p) {
				return
			}
		}
	}
}

func appendTombstones(records []offsets.Record, list []*pending) []offsets.Record {
	for _, p := range list {
		records = append(records, offsets.Record{Key: p.Key()})
	}
	return records
}
