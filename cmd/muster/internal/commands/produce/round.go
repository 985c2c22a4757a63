package produce

import (
	"cmp"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// A broker refuses a whole batch for its size or for one of its records, and the user may not be allowed to
// read the topic's limit. So records are sent in rounds, with one batch for each partition. The records of a
// refused batch come again in smaller batches, before any later line, until one of them is refused alone.

const (
	// firstBatchBytes is Kafka's lowest default of max.message.bytes. A larger record is alone in its round.
	firstBatchBytes = 1_000_012
	maxRoundBytes   = 16 << 20
	maxRoundRecords = 50_000

	// These bound what the wire format adds to a batch, a record and a header.
	batchOverhead  = 61
	recordOverhead = 32
	headerOverhead = 10
)

// A line is a record with its place in the input.
type line struct {
	*kgo.Record
	number int
}

// contentBytes returns the size of a record's key, value and headers.
func contentBytes(r *kgo.Record) int {
	n := len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		n += len(h.Key) + len(h.Value)
	}
	return n
}

func (l line) wireBytes() int {
	return contentBytes(l.Record) + recordOverhead + len(l.Headers)*headerOverhead
}

// An unwritten is a line that is certainly not in the log. A broker has refused its batch, or err is kgo.ErrAborting.
type unwritten struct {
	line
	err error
}

// refusals are the errors that a smaller batch may avoid.
var refusals = []error{kerr.MessageTooLarge, kerr.RecordListTooLarge, kerr.InvalidRecord, kerr.InvalidTimestamp, kerr.CorruptMessage}

func isRefusal(err error) bool {
	return slices.ContainsFunc(refusals, func(refusal error) bool { return errors.Is(err, refusal) })
}

// rounds decides where a round ends, and which lines come again.
type rounds struct {
	batchBytes int // is the most that the records of one partition may take in a round
	round
}

type round struct {
	records, bytes int
	batches        map[int32]int // has the bytes of each partition
	largest        int           // is the highest value in batches
	newest         map[int32]int // has the number of each partition's last acknowledged line
	unwritten      []unwritten
}

func newRounds() *rounds { return &rounds{firstBatchBytes - batchOverhead, newRound()} }

func newRound() round { return round{batches: map[int32]int{}, newest: map[int32]int{}} }

// hasRoom reports whether l may join the round. The client has yet to choose its partition.
func (r *rounds) hasRoom(l line) bool {
	size := l.wireBytes()
	fits := r.largest+size <= r.batchBytes && r.bytes+size <= maxRoundBytes && r.records < maxRoundRecords
	mayGrow := fits && len(r.unwritten) == 0
	return r.records == 0 || mayGrow
}

func (r *rounds) add(partition int32, size int) {
	r.records++
	r.bytes += size
	r.batches[partition] += size
	r.largest = max(r.largest, r.batches[partition])
}

func (r *rounds) noteWritten(l line) { r.newest[l.Partition] = l.number }

func (r *rounds) noteUnwritten(l line, err error) {
	r.unwritten = append(r.unwritten, unwritten{l, err})
}

// A refusedError ends the command at a line.
type refusedError struct {
	unwritten
	// overtaken means that a later line is already in the partition. Otherwise the line was refused alone.
	overtaken bool
}

// end is called when all lines of the round have their outcome. It returns the lines that must be
// sent again, in order, or else the first line that cannot be written.
func (r *rounds) end() (again []line, _ *refusedError) {
	ended := r.round
	r.round = newRound()
	slices.SortFunc(ended.unwritten, func(a, b unwritten) int { return cmp.Compare(a.number, b.number) })
	type batch struct{ records, bytes int }
	refused := map[int32]batch{}
	for _, u := range ended.unwritten {
		if ended.newest[u.Partition] > u.number {
			return nil, &refusedError{u, true}
		}
		if isRefusal(u.err) {
			b := refused[u.Partition]
			refused[u.Partition] = batch{b.records + 1, b.bytes + u.wireBytes()}
		}
		again = append(again, u.line)
	}
	for _, b := range refused {
		if b.records > 1 {
			r.batchBytes = min(r.batchBytes, b.bytes/2)
		}
	}
	// Only the first line is blamed, so that all lines before it are written.
	if len(again) > 0 {
		if first := ended.unwritten[0]; isRefusal(first.err) && refused[first.Partition].records == 1 {
			return nil, &refusedError{first, false}
		}
	}
	return again, nil
}
