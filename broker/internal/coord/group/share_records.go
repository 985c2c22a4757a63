package group

import (
	"cmp"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// A share group writes and loads its records like a consumer group; see dirty_records.go and
// consumer_load.go.

func (s *step) touchShareGroup() {
	s.touch(grouprecord.TypeShareGroup, "")
	s.touch(grouprecord.TypeShareTarget, "")
	s.touch(grouprecord.TypeShareTopics, "")
}

func (s *step) touchSharer(id string) {
	s.touch(grouprecord.TypeShareMember, id)
	s.touch(grouprecord.TypeShareMemberTarget, id)
	s.touch(grouprecord.TypeShareCurrent, id)
}

// shareValue returns the present value of a share group's record, or nil for none.
func (g *group) shareValue(id recordID) grouprecord.Value {
	sh := g.share
	switch mb := sh.members[id.name]; {
	case !g.exists:
	case id.kind == grouprecord.TypeShareGroup:
		return &grouprecord.ShareGroup{Epoch: g.generation}
	case id.kind == grouprecord.TypeShareTarget:
		return &grouprecord.Target{Epoch: sh.targetEpoch, Time: sh.targetTime}
	case id.kind == grouprecord.TypeShareTopics:
		return sh.states.value()
	case mb == nil:
	case id.kind == grouprecord.TypeShareMember:
		return &grouprecord.ShareMember{Rack: mb.rack, ClientID: mb.clientID, Host: mb.host, Topics: mb.sub.names}
	case id.kind == grouprecord.TypeShareMemberTarget:
		return &grouprecord.MemberTarget{Topics: plainTopics(mb.target)}
	case id.kind == grouprecord.TypeShareCurrent:
		return &grouprecord.ShareCurrent{Epoch: mb.epoch, PreviousEpoch: mb.previous, Assigned: plainTopics(mb.assigned)}
	}
	return nil
}

func (st *shareStates) value() *grouprecord.ShareTopics {
	v := &grouprecord.ShareTopics{StateEpoch: int64(st.epoch)}
	lists := [...]*[]grouprecord.ShareTopic{stageInitializing: &v.Initializing, stageDeleting: &v.Deleting, stageAltering: &v.Initialized}
	for _, name := range slices.Sorted(maps.Keys(st.topics)) {
		t, numbers := st.topics[name], [len(lists)][]int32{}
		for n, stage := range t.stages {
			i := min(stage, stageAltering)
			numbers[i] = append(numbers[i], int32(n))
		}
		for i, list := range lists {
			if list != nil && numbers[i] != nil {
				*list = append(*list, grouprecord.ShareTopic{ID: t.id, Name: name, Partitions: numbers[i], FirstSize: int64(t.firstSize)})
			}
		}
	}
	return v
}

// restoreShareGroup builds a share group from its records.
func (s *step) restoreShareGroup(epoch int32, records map[recordID]loadedRecord) {
	s.becomeShareGroup()
	g, sh := s.g, s.g.share
	target := cmp.Or(loadedValue[grouprecord.Target](records, grouprecord.TypeShareTarget, ""), &grouprecord.Target{})
	g.exists, g.generation = true, max(epoch, firstEpoch)
	sh.targetEpoch, sh.targetTime, sh.progress = min(max(target.Epoch, firstEpoch), g.generation), target.Time, s.now
	if v := loadedValue[grouprecord.ShareTopics](records, grouprecord.TypeShareTopics, ""); v != nil {
		sh.states.epoch = int32(v.StateEpoch)
		s.restoreStates(v.Deleting, stageDeleting)
		s.restoreStates(v.Initializing, stageInitializing)
		s.restoreStates(v.Initialized, stageDoubted)
		sh.states.stale = len(v.Deleting) > 0
	}
	for id, r := range records {
		current, _ := r.value.(*grouprecord.ShareCurrent)
		v := loadedValue[grouprecord.ShareMember](records, grouprecord.TypeShareMember, id.name)
		if current == nil || v == nil {
			continue
		}
		mb := &sharer{id: id.name, rack: v.Rack, clientID: intern(v.ClientID), host: intern(v.Host), epoch: current.Epoch, previous: current.PreviousEpoch,
			assigned: loadPartitions(current.Assigned), expires: s.after(s.settings().SessionTimeout + s.env.Grace)}
		if t := loadedValue[grouprecord.MemberTarget](records, grouprecord.TypeShareMemberTarget, id.name); t != nil {
			mb.target = loadPartitions(t.Topics)
		}
		s.addSharer(mb, sortedNames(v.Topics))
		g.claim, sh.unverified = claimed, true
	}
	g.since = cmp.Or(target.Time, -1)
	if sh.states.stale {
		s.after(0) // the step of that Tick starts the job
	}
}

// restoreStates sets the stage of the listed partitions that exist.
func (s *step) restoreStates(list []grouprecord.ShareTopic, st stage) {
	for _, in := range list {
		topic, exists := s.env.Topic(in.Name)
		if !exists || topic.ID != in.ID {
			continue
		}
		t := s.resizeStates(topic)
		t.firstSize = cmp.Or(int32(in.FirstSize), t.firstSize)
		if st == stageDeleting {
			t.stages = slices.Repeat([]stage{st}, len(t.stages))
		}
		for _, n := range in.Partitions {
			if n >= 0 && n < topic.Partitions {
				t.stages[n] = st
			}
		}
	}
}
