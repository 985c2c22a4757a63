package group

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// A consumer group or share group changes in memory, and notes which of its records are out of date.
// It has one write under way at a time, which carries the current values of all those records. No
// member learns of a change before the log has it. A write that fails is repeated.
//
// The log may keep only the first records of a write. They are ordered so that any such prefix
// is safe to load; see writeOrder and consumer_load.go.

// recordID identifies a record within its group.
type recordID struct {
	kind grouprecord.Type
	name string
}

// classicRecord stands for the classic group's record, which a consumer group deletes.
const classicRecord grouprecord.Type = keyVersion

// dirtyRecords lists the records of a group that are out of date in the log, and the calls that
// wait for them. It exists only while there are such records.
type dirtyRecords struct {
	ids     map[recordID]bool // false if the record has not changed since the latest write began
	waiting []*Call           // for the next write
	writing []*Call           // for the latest write
	changed bool              // since the latest write began
}

// touch notes that a record is out of date.
func (s *step) touch(kind grouprecord.Type, name string) {
	if s.g.dirty == nil {
		s.g.dirty = &dirtyRecords{ids: map[recordID]bool{}}
	}
	s.g.dirty.ids[recordID{kind, name}], s.g.dirty.changed = true, true
}

func (s *step) touchMember(id string) {
	s.touch(grouprecord.TypeMember, id)
	s.touch(grouprecord.TypeMemberTarget, id)
	s.touch(grouprecord.TypeCurrent, id)
}

// isDirty reports whether the log may lack the present value of a record without a name.
func (g *group) isDirty(kind grouprecord.Type) (dirty bool) {
	if g.dirty != nil {
		_, dirty = g.dirty.ids[recordID{kind: kind}]
	}
	return dirty
}

// answerWritten answers a call once the log has the group's present state.
func (s *step) answerWritten(call *Call, resp kmsg.Response) {
	switch d := s.g.dirty; {
	case d == nil:
		s.answer(call, resp)
	case d.changed || s.g.write != writing:
		call.Response, d.waiting = resp, append(d.waiting, call)
	default:
		call.Response, d.writing = resp, append(d.writing, call)
	}
}

// flush starts the group's next write, unless it must wait.
func (s *step) flush() {
	if g := s.g; g.dirty != nil && (g.write == written || g.write == writeFailed && g.retry == never) {
		s.startWrite(s.takeDirty())
	}
}

// takeDirty returns the records that are out of date, for a write that begins now.
func (s *step) takeDirty() []Record {
	d := s.g.dirty
	if d == nil {
		return nil
	}
	type entry struct {
		order int
		id    recordID
		value grouprecord.Value
	}
	entries := make([]entry, 0, len(d.ids))
	for id := range d.ids {
		d.ids[id] = false
		v := s.recordValue(id)
		if id.kind != classicRecord || s.g.consumer != nil { // else the write has the classic record
			entries = append(entries, entry{writeOrder(id.kind, v == nil), id, v})
		}
	}
	slices.SortFunc(entries, func(a, b entry) int { return cmp.Or(a.order-b.order, cmp.Compare(a.id.name, b.id.name)) })
	records := make([]Record, len(entries))
	for i, e := range entries {
		records[i].Key = (grouprecord.Key{Type: e.id.kind, Group: s.g.name, Name: e.id.name}).Encode()
		if e.value != nil {
			records[i].Value = grouprecord.Encode(e.value)
		}
	}
	d.writing, d.waiting, d.changed = append(d.writing, d.waiting...), nil, false
	return records
}

// writeOrder is Kafka's order of records, except that the classic record is deleted last.
// Removed members come first, and current assignments after the epochs that they refer to.
// Tombstones of the remaining types have the places of their values.
func writeOrder(kind grouprecord.Type, tombstone bool) int {
	tombstones := [...]grouprecord.Type{grouprecord.TypeCurrent, grouprecord.TypeMemberTarget, grouprecord.TypeTarget, grouprecord.TypeMember,
		grouprecord.TypeShareCurrent, grouprecord.TypeShareMemberTarget, grouprecord.TypeShareTarget, grouprecord.TypeShareMember, grouprecord.TypeShareTopics}
	others := [...]grouprecord.Type{grouprecord.TypeMember, grouprecord.TypeRegex, grouprecord.TypeTopics, grouprecord.TypeGroup,
		grouprecord.TypeMemberTarget, grouprecord.TypeTarget, grouprecord.TypeCurrent, classicRecord,
		grouprecord.TypeShareMember, grouprecord.TypeShareGroup, grouprecord.TypeShareTopics,
		grouprecord.TypeShareMemberTarget, grouprecord.TypeShareTarget, grouprecord.TypeShareCurrent}
	if i := slices.Index(tombstones[:], kind); tombstone && i >= 0 {
		return i
	}
	return len(tombstones) + slices.Index(others[:], kind)
}

// dirtyWritten answers the calls that waited for the group's latest write.
func (s *step) dirtyWritten(err error) {
	d := s.g.dirty
	if d == nil {
		return
	}
	for _, call := range d.writing {
		if err != nil && call.Response == nil {
			call.Err = notStored(err)
		} else if err != nil {
			call.Response = s.writeError(call.Response, err)
		}
		s.answer(call, call.Response)
	}
	d.writing = nil
	if err != nil {
		return
	}
	for id, again := range d.ids {
		if !again {
			delete(d.ids, id)
		}
	}
	if !d.changed {
		s.g.dirty = nil
	}
}

func notStored(err error) error {
	return fmt.Errorf("cannot store the group: %s: %w", writeProblem(err), kerr.ErrorForCode(writeCode(err)))
}

// writeError returns the response that replaces resp after a failed write.
func (s *step) writeError(resp kmsg.Response, err error) kmsg.Response {
	code := writeCode(err)
	switch resp := resp.(type) {
	case *kmsg.JoinGroupResponse:
		return joinError("", code)
	case *kmsg.SyncGroupResponse:
		return syncError(code)
	case *kmsg.ConsumerGroupHeartbeatResponse:
		if c := s.g.consumer; c != nil && resp.Assignment != nil && c.member(*resp.MemberID) != nil {
			mb := c.member(*resp.MemberID)
			mb.resend = true
			if len(mb.revoking) > 0 {
				s.await(mb) // it may not know yet what to give back
			}
		}
		return HeartbeatError(notStored(err))
	case *kmsg.ShareGroupHeartbeatResponse:
		if mb := s.g.share.members[*resp.MemberID]; mb != nil {
			mb.resend = true
		}
		return ShareHeartbeatError(notStored(err))
	}
	return &kmsg.LeaveGroupResponse{ErrorCode: code}
}

// recordValue returns the present value of a record, or nil for none.
func (s *step) recordValue(id recordID) grouprecord.Value {
	g, c := s.g, s.g.consumer
	if g.share != nil {
		return g.shareValue(id)
	}
	if c == nil {
		return nil
	}
	switch mb := c.member(id.name); {
	case id.kind == grouprecord.TypeGroup:
		v := &grouprecord.Group{Epoch: g.generation, Mixed: g.mixed != nil && len(c.members) > 0}
		if len(c.members) == 0 {
			v.EmptySince = max(g.since, 0)
		}
		return v
	case id.kind == grouprecord.TypeTarget:
		return &grouprecord.Target{Epoch: c.targetEpoch, Time: c.targetTime}
	case id.kind == grouprecord.TypeRegex:
		if rx := c.regexes[id.name]; rx != nil && rx.resolved {
			return &rx.Regex
		}
	case mb == nil:
	case id.kind == grouprecord.TypeMember:
		v := &grouprecord.Member{Instance: mb.instance, Rack: mb.rack, ClientID: mb.clientID, Host: mb.host, Topics: mb.sub.names, Regex: &mb.sub.regex,
			RebalanceTimeoutMs: mb.rebalanceMs, Classic: mb.classic}
		if mb.assignor != "" {
			v.Assignor = &mb.assignor
		}
		return v
	case id.kind == grouprecord.TypeMemberTarget:
		return &grouprecord.MemberTarget{Topics: plainTopics(mb.target)}
	case id.kind == grouprecord.TypeCurrent:
		return &grouprecord.Current{Epoch: mb.epoch, PreviousEpoch: mb.previous, State: mb.state, Assigned: byTopic(mb.assigned), Revoking: byTopic(mb.revoking)}
	}
	return nil
}

// plainTopics is byTopic without epochs.
func plainTopics(list []partition) []grouprecord.Topic {
	topics := byTopic(grants(list, 0))
	for i := range topics {
		topics[i].Epochs = nil
	}
	return topics
}
