package holds

import (
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/registry"
)

// maxMerged is the number of partitions up to which commits share a request to Kafka.
const maxMerged = 1000

// stored is what the holder knows of an offset in Kafka.
type stored struct {
	offset, time int64
	topicID      uuid.UUID
	lasting      bool
	isCopy       bool
	marked       bool // its metadata is private.LastingMark
}

func storedOf(o Offset) stored {
	if o.Copy {
		o.Offset = -1
	}
	return stored{
		offset:  o.Offset,
		time:    o.Time,
		topicID: o.TopicID,
		lasting: o.Lasting,
		isCopy:  o.Copy,
		marked:  o.Lasting && o.Metadata == "",
	}
}

// commitUnheld sends a tool's commit without joining. Kafka refuses it if the group has members.
func (m *machine) commitUnheld(now time.Time) action {
	a := m.batch(now)
	if a.step == heartbeat { // nothing is left to store
		m.answer(nil, now)
		return action{step: look}
	}
	// Beside a lasting offset, Kafka may drop an ordinary commit without membership at once.
	if slices.ContainsFunc(slices.Collect(maps.Values(m.offsets)), func(s stored) bool { return s.lasting }) {
		for i := range a.offsets {
			a.offsets[i].Lasting = true
		}
	}
	return a
}

// batch takes the leading requests of one kind. A heartbeat stands in for those that store nothing,
// because a holder that has stood still may have lost the group without knowing.
func (m *machine) batch(now time.Time) action {
	kind, at := m.queue[0].Kind, map[registry.TopicPartition]int{}
	var list []Offset
	current := func(p registry.TopicPartition, id uuid.UUID) int64 {
		if i, ok := at[p]; ok && list[i].TopicID == id {
			return storedOf(list[i]).offset
		}
		if s, ok := m.offsets[p]; ok && (s.topicID == id || s.topicID == uuid.Nil) {
			return s.offset
		}
		return -1
	}
	for len(m.queue) > 0 {
		r := m.queue[0]
		if r.Kind != kind || r.needsHold() && (!m.held() || !m.covered.covers(r)) || len(list) > 0 && len(list)+len(r.Offsets) > maxMerged {
			break
		}
		if len(m.sent) > 0 && (r.alone || m.sent[0].alone || r.Lasting != m.sent[0].Lasting) {
			break
		}
		m.pop()
		if kind == Commit && !r.unsure && !decide(r, current) {
			continue
		}
		m.refuseLateRenewals(r, at)
		m.sent = append(m.sent, r)
		for _, o := range r.Offsets {
			if kind != Commit || o.Err != nil {
				continue
			}
			o.Time, o.Lasting = now.UnixMilli(), r.Lasting
			if o.renewsLastingMark() {
				o.Time = m.offsets[o.TopicPartition].time // tools must not take it for a new commit
			}
			if i, ok := at[o.TopicPartition]; ok {
				list[i] = o
			} else {
				at[o.TopicPartition], list = len(list), append(list, o)
			}
		}
	}
	if len(list) == 0 {
		return action{step: heartbeat}
	}
	return action{step: commit, offsets: list}
}

// refuseLateRenewals keeps a Renewal from overwriting a client's commit. The expected offset does not
// suffice, because the client may have committed the same offset with its own metadata and retention.
func (m *machine) refuseLateRenewals(r *Request, batched map[registry.TopicPartition]int) {
	for i := range r.Offsets {
		o := &r.Offsets[i]
		_, inBatch := batched[o.TopicPartition]
		if o.renewsLastingMark() && (inBatch || !m.offsets[o.TopicPartition].marked) {
			o.Err = ErrChanged
		}
	}
}

// decide compares a commit with the offsets that it would replace. It reports false if it has
// ended the request.
func decide(r *Request, current Current) bool {
	if r.Admit != nil {
		if err := r.Admit(current); err != nil {
			r.end(err)
			return false
		}
	}
	for i := range r.Offsets {
		o := &r.Offsets[i]
		o.Err = nil
		if o.Expects && current(o.TopicPartition, o.TopicID) != o.Expected {
			o.Err = ErrChanged
		}
	}
	return true
}
