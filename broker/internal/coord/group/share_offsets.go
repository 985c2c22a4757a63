package group

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// An OffsetsChange is a request to change the state of an empty share group. One field says what to do.
// Call.Err is the error of the whole request.
type OffsetsChange struct {
	// Reset needs Name, Number and Offset, for distinct partitions. The machine sets Err. It creates the group.
	Reset []*StateChange
	// Delete has the names of topics. The machine sets their errors.
	Delete      map[string]error
	DeleteGroup bool

	call    *Call
	changes []*StateChange
}

const (
	// maxOffsetsChanges limits the requests that wait for a group's job.
	maxOffsetsChanges = 16
	changeOverhead    = 96 // an estimate of memory, as in limits.go
)

var (
	errHasSharers  = refusal(kerr.NonEmptyGroup, "the share group has members: stop them first")
	errManyChanges = refusal(kerr.CoordinatorLoadInProgress, "%d changes of the group's offsets are waiting", maxOffsetsChanges)
	errNoState     = refusal(kerr.UnknownTopicOrPartition, "the group has no offsets of that topic")
)

// ChangeShareOffsets handles AlterShareGroupOffsets, DeleteShareGroupOffsets and DeleteGroups.
func (m *Machine) ChangeShareOffsets(call *Call, name string, r *OffsetsChange, now time.Time) Output {
	s := m.begin(name, now)
	r.call = call
	r.resume(&s, nil)
	return s.finish()
}

func (r *OffsetsChange) size() int { return changeOverhead * (1 + len(r.Reset) + len(r.Delete)) }

func (r *OffsetsChange) resume(s *step, err error) {
	resets := r.Delete == nil && !r.DeleteGroup
	err = cmp.Or(claimRefusal(err), s.checkShareName(s.out.Group, resets))
	if err == nil && resets {
		err = s.checkRoom(r.size())
	}
	switch g := s.g; {
	case !validName(s.out.Group):
		s.answerChange(r, errName)
	case err != nil:
		s.answerChange(r, err)
	case g != nil && g.occupied():
		s.answerChange(r, errHasSharers)
	case resets && len(r.Reset) == 0:
		s.answerChange(r, nil)
	case g == nil || !g.exists:
		if s.openShareGroup(r) {
			s.startReset(r)
		}
	case g.share.states.job == nil && resets:
		s.startReset(r)
	case g.share.states.job == nil:
		s.startDeletion(r)
	case len(g.share.states.requests) >= maxOffsetsChanges:
		s.answerChange(r, errManyChanges)
	default:
		g.share.states.requests = append(g.share.states.requests, r)
		s.charge(g, r.size())
	}
}

func (s *step) answerChange(r *OffsetsChange, err error) {
	r.call.Err = err
	s.answer(r.call, nil)
}

func (s *step) startReset(r *OffsetsChange) {
	st := &s.g.share.states
	s.pruneStates()
	for _, c := range r.Reset {
		topic, _ := s.env.Topic(c.Name)
		if c.Number < 0 || c.Number >= topic.Partitions {
			c.Err = kerr.UnknownTopicOrPartition
			continue
		}
		t, err := s.trackStates(topic)
		if err != nil {
			c.Err = err
			continue
		}
		if t.stages[c.Number].assignable() {
			t.stages[c.Number] = stageAltering
		} else {
			t.stages[c.Number] = stageInitializing
		}
		c.Topic, c.Op, r.changes = topic.ID, StateReset, append(r.changes, c)
	}
	// An earlier reset may have timed out and still arrive, so no two have the same epoch.
	st.epoch = max(st.epoch, s.g.generation) + 1
	s.touch(grouprecord.TypeShareTopics, "")
	s.addJob(r.changes, r)
}

// startDeletion covers all partitions of a topic, because the log names only the topic.
func (s *step) startDeletion(r *OffsetsChange) {
	st := &s.g.share.states
	s.pruneStates()
	names := maps.Keys(r.Delete)
	if r.DeleteGroup {
		names = maps.Keys(st.topics)
	}
	for _, name := range slices.Sorted(names) {
		t := st.topics[name]
		if t == nil {
			r.Delete[name] = errNoState
			continue
		}
		for n := range t.stages {
			t.stages[n], r.changes = stageDeleting, append(r.changes, t.change(name, n, StateDelete, 0))
		}
		t.firstSize = int32(len(t.stages))
		s.touch(grouprecord.TypeShareTopics, "")
	}
	s.addJob(r.changes, r)
}

// completeChange answers a request whose job has ended. A group that has members again counts
// as created after its deletion.
func (s *step) completeChange(r *OffsetsChange, failure error) {
	g := s.g
	s.pruneStates()
	switch {
	case r.DeleteGroup && failure != nil:
		s.answerChange(r, failure)
	case r.DeleteGroup && !g.occupied() && len(g.share.states.topics) == 0:
		g.exists, g.deleted = false, true
		s.touchShareGroup()
		s.addCloser(r.call)
	default:
		for _, c := range r.changes {
			if c.Err != nil && r.Delete != nil {
				r.Delete[c.Name] = c.Err
			}
		}
		s.answerWritten(r.call, nil)
	}
}

// SharePartitions returns the partitions of which a share group may have state, by topic name.
func (m *Machine) SharePartitions(name string) map[string][]share.Partition {
	if !m.IsShare(name) {
		return nil
	}
	all := map[string][]share.Partition{}
	for topic, t := range m.groups[name].share.states.topics {
		now, _ := m.env.Topic(topic)
		for n, st := range t.stages {
			if st != stageNone && now.ID == t.id {
				all[topic] = append(all[topic], share.Partition{Topic: t.id, Number: int32(n)})
			}
		}
	}
	return all
}
