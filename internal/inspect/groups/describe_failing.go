package groups

import (
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// markFailing copies the members' records about their failing work to the rows and the members.
func (d *describer) markFailing(g *keys.Group, members []Member) {
	if len(g.Failing) == 0 {
		return
	}
	rows := map[registry.TopicPartition]*Row{}
	for p, r := range d.rows {
		rows[onBroker(p)] = r
	}
	counts := map[string]int{}
	for _, k := range g.Failing {
		if !isCurrent(k) {
			continue
		}
		id, rec := failingMember(k), k.Record
		counts[id] = len(rec.Partitions) + max(rec.More, 0)
		for i, name := range rec.Partitions {
			p, ok := parseFailingName(name)
			if !ok || rows[p] == nil {
				continue
			}
			rows[p].Failing = true
			if i == 0 {
				rows[p].Failure = safetext.Abridge(rec.Failure, maxFailingText)
			}
		}
	}
	for i := range members {
		members[i].Failing = counts[members[i].ID]
	}
}

// isCurrent reports whether a record can be read, and ends with its member.
func isCurrent(k keys.Key[registry.FailingRecord]) bool { return k.Err == nil && k.Lease != 0 }

func failingMember(k keys.Key[registry.FailingRecord]) string {
	id, _ := registry.UnescapeName(path.Base(k.Key)) // the key has a valid name
	return id
}

// parseFailingName reads one of the Partitions of a registry.FailingRecord.
func parseFailingName(name string) (_ registry.TopicPartition, ok bool) {
	topic, digits, _ := strings.Cut(name, "/")
	number, err := strconv.ParseInt(digits, 10, 32)
	return registry.TopicPartition{Topic: topic, Number: int32(number)}, err == nil
}

// failingWork words the first of the members' records about their failing work, and counts the others.
// A record has only the error of its first partition.
func failingWork(g *keys.Group) (text string, at *RecordName) {
	others := 0
	for _, k := range g.Failing {
		switch rec := k.Record; {
		case !isCurrent(k):
		case text != "":
			others++
		default:
			shown := min(len(rec.Partitions), 3)
			text = fmt.Sprintf("%s at %s: %s", safetext.More(strings.Join(rec.Partitions[:shown], ", "), len(rec.Partitions)-shown+rec.More),
				failingMember(k), rec.Failure)
			text = safetext.Abridge(text, maxFailingText)
			at = failingRecord(rec)
		}
	}
	if others > 0 {
		text += "; also at " + safetext.Count(others, "other member")
	}
	return text, at
}

// failingRecord returns the record at which a consumer fails or hangs, or nil.
func failingRecord(rec registry.FailingRecord) *RecordName {
	offset, batch, ok := keys.ParseFailure(rec.Failure)
	if !ok || len(rec.Partitions) == 0 {
		return nil
	}
	p, ok := parseFailingName(rec.Partitions[0])
	if !ok {
		return nil
	}
	return &RecordName{p.Topic, p.Number, offset, batchOf(batch)}
}

// A Batch is several records of one partition that a member works on at once.
type Batch struct {
	// LastOffset is nil unless the member has reported that this batch fails or hangs.
	LastOffset *int64 `json:"last_offset"`
	// Records is their number, which gaps and transactions make less than that of the offsets. Without LastOffset,
	// it is the most that the batch can have.
	Records int `json:"records"`
	// ReadUncommitted reports that the records of aborted transactions are known to count among them.
	ReadUncommitted bool `json:"read_uncommitted,omitempty"`
}

// wholeBatch follows the reason for a trouble whose record is the first of a batch.
const wholeBatch = "; any record of the batch may be at fault, so before you skip one, find it with batches of one record (--batch 1, or Batching.Records)"

func batchOf(b keys.Batch) *Batch {
	if b == (keys.Batch{}) {
		return nil
	}
	return &Batch{LastOffset: &b.Last, Records: b.Records, ReadUncommitted: b.ReadUncommitted}
}

// addBatches adds their batches to the stalls of members that have such. The stalls are in the order of the rows.
func (d *Description) addBatches(stalls []Stall) {
	for i := 0; i < len(d.Partitions) && len(stalls) > 0; i++ {
		if r, s := &d.Partitions[i], &stalls[0]; r.Topic == s.Topic && r.Partition == s.Partition {
			s.Batch = r.batchOf(s)
			stalls = stalls[1:]
		}
	}
}

// batchOf prefers what the owner reports of the batch to what it states of all its batches.
func (r *Row) batchOf(s *Stall) *Batch {
	if offset, batch, ok := keys.ParseFailure(r.Failure); ok && offset == s.Offset {
		return batchOf(batch)
	}
	if most := min(int64(r.batchRecords), s.Lag); most > 1 {
		return &Batch{Records: int(most)}
	}
	return nil
}

// failedRecord returns failingAt if its partition has a log. A worker's own error may read like a consumer's.
func (d *Description) failedRecord() *RecordName {
	at := d.failingAt
	if at == nil || !slices.ContainsFunc(d.Partitions, func(r Row) bool { return r.Topic == at.Topic && !r.NoLog }) {
		return nil
	}
	return at
}

const maxFailingText = 1024
