package group

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// Compaction removes the older records of each key at its own pace, so only the latest records
// of a group fit together. A load therefore collects those, and builds the group at the end.
// It also repairs what a partial write can leave:
//
//   - a classic group's record beside those of a consumer group: the conversion to a consumer
//     group was not complete, or that to a classic group was;
//   - a member without all of its records: it had not been told that it joined, or it was removed;
//   - a partition at two members: the one with the earlier record had given it up;
//   - a target that does not fit the members or the topics: the assignor runs again.

// loadedRecord is the latest record of a key, with its place in the log.
type loadedRecord struct {
	value grouprecord.Value // nil for grouprecord.TypeTopics
	place int
}

// loadConsumerRecord replays a record of a consumer group or share group.
func (m *Machine) loadConsumerRecord(key, value []byte) error {
	k, err := grouprecord.DecodeKey(key)
	if err != nil {
		return err
	}
	v, err := grouprecord.Decode(k.Type, value)
	if err != nil {
		return fmt.Errorf("record of type %d of group %.256q: %w", k.Type, k.Group, err)
	}
	id := recordID{k.Type, k.Name}
	switch {
	case value == nil:
		delete(m.loading[k.Group], id)
		if len(m.loading[k.Group]) == 0 {
			delete(m.loading, k.Group)
		}
	case validName(k.Group):
		if m.loading[k.Group] == nil {
			m.loading[k.Group] = map[recordID]loadedRecord{}
		}
		m.loaded++
		m.loading[k.Group][id] = loadedRecord{v, m.loaded}
	}
	return nil
}

// loadedValue returns the value of a record, or nil.
func loadedValue[T any](records map[recordID]loadedRecord, kind grouprecord.Type, name string) *T {
	v, _ := any(records[recordID{kind, name}].value).(*T)
	return v
}

// restoreGroup builds a consumer group or share group from its records, and deletes those it cannot use.
func (s *step) restoreGroup(records map[recordID]loadedRecord) {
	g := s.g
	if v := loadedValue[grouprecord.Group](records, grouprecord.TypeGroup, ""); v != nil && !g.exists {
		s.becomeConsumerGroup(max(v.Epoch, firstEpoch))
		c := g.consumer
		g.since = cmp.Or(v.EmptySince, -1)
		target := cmp.Or(loadedValue[grouprecord.Target](records, grouprecord.TypeTarget, ""), &grouprecord.Target{})
		if target.Epoch >= firstEpoch {
			c.targetEpoch, c.targetTime = min(target.Epoch, g.generation), target.Time
		}
		s.populate()
		s.restoreConsumers(records)
		c.unverified = true
		if len(c.members) > 0 {
			g.claim, g.since = claimed, cmp.Or(c.targetTime, -1)
			if v.Mixed {
				g.mixed = &mixedGroup{}
			}
			s.nameFormerTopics()
		} else {
			s.depopulate()
			c.targetEpoch = g.generation
			if g.since < 0 { // offsets expire from then
				s.enter(Empty)
				s.touch(grouprecord.TypeGroup, "")
			}
		}
		g.state = g.consumerState()
		if c.targetEpoch != target.Epoch {
			s.touch(grouprecord.TypeTarget, "")
		}
	}
	if v := loadedValue[grouprecord.ShareGroup](records, grouprecord.TypeShareGroup, ""); !g.exists && v != nil {
		s.restoreShareGroup(v.Epoch, records)
	}
	for id := range records {
		if s.recordValue(id) == nil {
			s.touch(id.kind, id.name)
		}
	}
	if g.dirty != nil {
		g.write, g.retry = writeFailed, s.after(0)
	}
	if g.consumer != nil && g.state != Empty {
		s.after(0) // the step of that Tick resolves regular expressions
	}
}

func (s *step) restoreConsumers(records map[recordID]loadedRecord) {
	c := s.g.consumer
	latestFirst := slices.SortedFunc(maps.Keys(records), func(a, b recordID) int { return records[b].place - records[a].place })
	for _, id := range latestFirst {
		if v, ok := records[id].value.(*grouprecord.Regex); ok {
			v.Topics = sortedNames(v.Topics)
			c.regexes[id.name] = &regex{Regex: *v, resolved: true}
		}
	}
	for _, id := range latestFirst {
		current, _ := records[id].value.(*grouprecord.Current)
		v := loadedValue[grouprecord.Member](records, grouprecord.TypeMember, id.name)
		if current == nil || v == nil || v.Instance != nil && c.static[*v.Instance] != nil || v.Classic != nil && len(v.Classic.Protocols) == 0 {
			continue
		}
		mb := &consumer{id: id.name, instance: v.Instance, rack: v.Rack, clientID: intern(v.ClientID), host: intern(v.Host), assignor: text(v.Assignor),
			rebalanceMs: v.RebalanceTimeoutMs, classic: v.Classic, sub: s.subscribe(sortedNames(v.Topics), text(v.Regex))}
		if t := loadedValue[grouprecord.MemberTarget](records, grouprecord.TypeMemberTarget, id.name); t != nil {
			mb.target = loadPartitions(t.Topics)
		}
		s.restoreAssignment(mb, current)
		s.addConsumer(mb)
		mb.resubscribed = slices.ContainsFunc(mb.assigned, func(p grant) bool { return !c.subscribes(mb, p.partition) })
		mb.expires = s.after(max(s.sessionTimeout(mb), 0) + s.env.Grace)
		if len(mb.revoking) > 0 {
			s.await(mb)
			mb.deadline += instant(s.env.Grace)
		}
	}
	maps.DeleteFunc(c.regexes, func(_ string, rx *regex) bool { return rx.subscriptions == 0 })
}

// restoreAssignment gives a member those of its partitions that no other member has.
func (s *step) restoreAssignment(mb *consumer, v *grouprecord.Current) {
	c := s.g.consumer
	taken := func(p grant) bool {
		if c.owners[p.partition] != nil {
			mb.resend = true
			s.touch(grouprecord.TypeCurrent, mb.id)
			return true
		}
		c.owners[p.partition] = mb
		return false
	}
	mb.epoch, mb.previous = min(v.Epoch, c.targetEpoch), v.PreviousEpoch
	mb.assigned, mb.revoking = slices.DeleteFunc(loadGrants(v.Assigned, v.Epoch), taken), slices.DeleteFunc(loadGrants(v.Revoking, v.Epoch), taken)
	switch {
	case len(mb.revoking) > 0:
		mb.state = grouprecord.Unrevoked
	case v.State != grouprecord.Stable || mb.epoch == c.targetEpoch && !mb.hasExactly(mb.target):
		mb.state = grouprecord.Unreleased
	}
}

// loadGrants returns a sorted list. epoch is that of partitions that are stored without one.
func loadGrants(topics []grouprecord.Topic, epoch int32) (list []grant) {
	for _, t := range topics {
		for i, n := range t.Partitions {
			p := grant{partition{Topic: t.ID, Number: n}, epoch}
			if i < len(t.Epochs) {
				p.epoch = t.Epochs[i]
			}
			list = append(list, p)
		}
	}
	return slices.CompactFunc(sortGrants(list), func(a, b grant) bool { return a.partition == b.partition })
}

func loadPartitions(topics []grouprecord.Topic) (list []partition) {
	for _, p := range loadGrants(topics, 0) {
		list = append(list, p.partition)
	}
	return list
}
