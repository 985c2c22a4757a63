package group

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// The leader of a partition stores which of its records a share group has finished. The coordinator
// creates, resets and deletes that state, and assigns only partitions that have it. The log has each
// intention before a leader hears of it, so no state is ever forgotten. A group runs one StateJob at
// a time, so none overtakes another.

const (
	// partitionWait is how long joins wait for the state of new partitions.
	partitionWait = 500 * time.Millisecond
	// stateCheckInterval is how often a group with members makes sure that no leader has lost its state.
	stateCheckInterval = 30 * time.Second
	// The delay after a failed job doubles between these.
	minStateRetry, maxStateRetry = 20 * time.Millisecond, 5 * time.Second
)

// Estimates of memory, as in limits.go.
const (
	stateTopicOverhead = 192
	stateOverhead      = 8 // of a partition
)

// stage is what the coordinator knows about the state of one partition.
type stage uint8

const (
	stageNone         stage = iota
	stageInitializing       // it may exist
	stageDeleting           // it may still exist
	stageAltering           // it exists, and is being reset
	stageDoubted            // it has existed, and its leader may have lost it
	stageReady
)

func (st stage) assignable() bool { return st >= stageDoubted }

// stateTopic is a topic of which the group has state.
type stateTopic struct {
	id        uuid.UUID
	stages    []stage // by partition
	firstSize int32   // later partitions begin at the start of their log, so that "latest" skips nothing
	leaders   uint64  // the last result of Env.Leaders
}

// shareStates has the topics of which a group has state, and the work on them.
type shareStates struct {
	topics      map[string]*stateTopic
	recordBytes int   // an upper bound of what topics takes in the log
	epoch       int32 // the highest state epoch that was sent to a leader

	stale   bool // planStates has to run
	work    bool // some partition needs a job
	grown   bool // partitions have become assignable since the last target
	unready int  // subscribed partitions that are not assignable
	failure error
	noRoom  error // why topics lacks a subscribed one

	job      *StateJob
	requests []*OffsetsChange // that wait for the job

	waitEnds, checkAt, retryAt instant
	retryDelay                 time.Duration
}

// A StateJob is a list of changes for the leaders of partitions. The driver sets the error of each
// change, and passes each to StatesChanged once, in as many portions as it likes.
type StateJob struct {
	Epoch   int32 // the state epoch to use, unless a leader has that or a higher one
	Changes []*StateChange

	request *OffsetsChange // nil for the coordinator's own
	started bool
	open    int // changes without a result
	failure error
}

// A StateChange is what a leader is to do with the state of a partition.
type StateChange struct {
	Name string // of the topic
	share.Start
	Op  StateOp
	Err error
}

// StateOp is the kind of a StateChange.
type StateOp uint8

// The kinds of a StateChange.
const (
	StateEnsure StateOp = iota // create the state unless it exists
	StateReset                 // replace it
	StateDelete
)

func (sh *shareGroup) readyPartitions(name string) (list []partition) {
	if t, now := sh.states.topics[name], sh.topics[name]; t != nil && t.id == now.ID {
		for n, st := range t.stages {
			if st.assignable() {
				list = append(list, partition{Topic: t.id, Number: int32(n)})
			}
		}
	}
	return list
}

// awaitsPartitions reports whether a join should wait, because more partitions are about to be ready.
func (s *step) awaitsPartitions() bool {
	st := &s.g.share.states
	return st.unready > 0 && st.waitEnds != never && !s.due(st.waitEnds)
}

// stateSizes returns the bytes in memory and in the log of a topic with so many partitions.
func stateSizes(name string, partitions int) (memory, record int) {
	if partitions == 0 {
		return 0, 0
	}
	const lists = 3 // a topic can be in each
	return stateTopicOverhead + len(name) + stateOverhead*partitions, lists*(recordTopicBytes/2+len(name)) + 4*partitions
}

// stateGrowth returns by how much resizeStates would change both sizes.
func (st *shareStates) stateGrowth(t assignor.Topic) (memory, record int) {
	memory, record = stateSizes(t.Name, int(t.Partitions))
	if old := st.topics[t.Name]; old != nil {
		m, r := stateSizes(t.Name, len(old.stages))
		return memory - m, record - r
	}
	return memory, record
}

// resizeStates gives a topic a stage for each of its partitions, and forgets a topic without any.
func (s *step) resizeStates(t assignor.Topic) *stateTopic {
	st := &s.g.share.states
	memory, record := st.stateGrowth(t)
	s.charge(s.g, memory)
	st.recordBytes += record
	next := &stateTopic{id: t.ID, stages: make([]stage, t.Partitions), firstSize: t.Partitions, leaders: s.env.Leaders(t.Name)}
	if old := st.topics[t.Name]; old != nil && old.id == t.ID {
		copy(next.stages, old.stages)
		next.firstSize, next.leaders = min(old.firstSize, t.Partitions), old.leaders
	}
	if st.topics == nil {
		st.topics = map[string]*stateTopic{}
	}
	st.topics[t.Name] = next
	if t.Partitions == 0 {
		delete(st.topics, t.Name)
	}
	return next
}

// trackStates returns the stages of a topic's partitions, or why the group has no room for them.
// No assignment is larger than the record of these, so the check covers assignments too.
func (s *step) trackStates(t assignor.Topic) (*stateTopic, error) {
	st := &s.g.share.states
	if known := st.topics[t.Name]; known != nil && known.id == t.ID && len(known.stages) >= int(t.Partitions) {
		return known, nil
	}
	memory, record := st.stateGrowth(t)
	if err := cmp.Or(s.checkRecord("the list of the group's partitions", st.recordBytes+record), s.checkRoom(memory)); err != nil {
		return nil, err
	}
	return s.resizeStates(t), nil
}

// pruneStates forgets the topics without state. The leaders drop that of a deleted topic themselves.
func (s *step) pruneStates() {
	for name, t := range s.g.share.states.topics {
		switch now, _ := s.env.Topic(name); {
		case now.ID != t.id || slices.Max(t.stages) == stageNone:
			s.resizeStates(assignor.Topic{Name: name})
		case int(now.Partitions) < len(t.stages): // after a restore of the registry
			s.resizeStates(now)
		default:
			continue
		}
		s.touch(grouprecord.TypeShareTopics, "")
	}
}

func (t *stateTopic) doubt() {
	for n, st := range t.stages {
		if st == stageReady {
			t.stages[n] = stageDoubted
		}
	}
}

// doubtStates has the leaders asked for all state, now and again after stateCheckInterval.
func (s *step) doubtStates() {
	st := &s.g.share.states
	for _, t := range st.topics {
		t.doubt()
	}
	st.stale, st.checkAt = true, s.after(stateCheckInterval)
}

// refreshShareTopics is refreshTopics, and also looks at the leaders.
func (s *step) refreshShareTopics() {
	sh := s.g.share
	if sh.topicsVersion != s.env.TopicsVersion() {
		s.refreshTopics()
		sh.states.stale = true
	}
}

// leadersChanged reports whether a subscribed partition of a share group has another leader or leader epoch.
func (m *Machine) leadersChanged(sh *shareGroup) bool {
	for name := range sh.topics {
		if t := sh.states.topics[name]; t != nil && t.leaders != m.env.Leaders(name) {
			return true
		}
	}
	return false
}

// planStates notes which subscribed partitions need state, or may have lost it.
func (s *step) planStates() {
	sh, st := s.g.share, &s.g.share.states
	if !st.stale {
		return
	}
	s.refreshTopics()
	s.pruneStates()
	st.stale, st.work, st.unready, st.noRoom = false, true, 0, nil
	for _, topic := range sh.sortedTopics() {
		t, err := s.trackStates(topic)
		if err != nil {
			st.noRoom = fmt.Errorf("topic %s: %w", topic.Name, err)
			s.out.Problem = st.noRoom
			continue
		}
		// A job that is under way may still bring the answer of the former leader.
		if leaders := s.env.Leaders(topic.Name); leaders != t.leaders && st.job == nil {
			t.leaders, st.retryAt, st.retryDelay = leaders, never, 0
			t.doubt()
		}
		for n, was := range t.stages {
			if was == stageNone {
				t.stages[n], st.retryAt, st.retryDelay, st.waitEnds = stageInitializing, never, 0, s.now+instant(partitionWait)
				s.touch(grouprecord.TypeShareTopics, "")
			}
			if !was.assignable() {
				st.unready++
			}
		}
	}
}

// advanceStates starts the group's next job, once the log has what that job is going to do.
func (s *step) advanceStates() {
	g, st := s.g, &s.g.share.states
	for st.job == nil && len(st.requests) > 0 {
		r := st.requests[0]
		st.requests = slices.Delete(st.requests, 0, 1)
		s.charge(g, -r.size())
		r.resume(s, nil)
	}
	if g.occupied() && s.due(st.checkAt) {
		s.doubtStates()
	}
	s.planStates()
	if st.job == nil && st.work && (st.retryAt == never || s.due(st.retryAt)) {
		st.work, st.retryAt = false, never
		s.addJob(g.share.neededChanges(), nil)
	}
	if job := st.job; job != nil && !job.started && !g.isDirty(grouprecord.TypeShareTopics) {
		job.started, s.out.States = true, job
	}
}

// neededChanges returns the work on subscribed partitions, and the unfinished deletions.
func (sh *shareGroup) neededChanges() (list []*StateChange) {
	for _, name := range slices.Sorted(maps.Keys(sh.states.topics)) {
		t, subscribed := sh.states.topics[name], sh.subscribed[name] > 0
		for n, st := range t.stages {
			switch {
			case st == stageDeleting:
				list = append(list, t.change(name, n, StateDelete, 0))
			case !subscribed:
			case st == stageInitializing && n < int(t.firstSize):
				list = append(list, t.change(name, n, StateEnsure, share.StartByPolicy))
			case st == stageInitializing, st == stageDoubted:
				list = append(list, t.change(name, n, StateEnsure, share.StartOfLog))
			}
		}
	}
	return list
}

func (t *stateTopic) change(name string, n int, op StateOp, offset int64) *StateChange {
	return &StateChange{Name: name, Op: op, Start: share.Start{Partition: share.Partition{Topic: t.id, Number: int32(n)}, Offset: offset}}
}

func (s *step) addJob(list []*StateChange, request *OffsetsChange) {
	st := &s.g.share.states
	st.job = &StateJob{Epoch: max(st.epoch, s.g.generation), Changes: list, request: request, open: len(list)}
	if len(list) == 0 {
		s.endJob()
	}
}

// StatesChanged takes some results of Output.States. epoch is the highest that the driver has used.
func (m *Machine) StatesChanged(name string, done []*StateChange, epoch int32, now time.Time) Output {
	s := m.begin(name, now)
	sh, st := s.g.share, &s.g.share.states
	if epoch > st.job.Epoch {
		st.epoch = max(st.epoch, epoch)
		s.touch(grouprecord.TypeShareTopics, "")
	}
	for _, c := range done {
		if c.Err != nil && st.job.failure == nil {
			st.job.failure = refusal(kerrOf(c.Err), "partition %d of %s: %s", c.Number, c.Name, messageOf(c.Err))
		}
		t := st.topics[c.Name]
		if t == nil || t.id != c.Topic || int(c.Number) >= len(t.stages) {
			continue
		}
		was := t.stages[c.Number]
		next := c.outcome(was)
		t.stages[c.Number] = next
		if next != was && was < stageAltering {
			s.touch(grouprecord.TypeShareTopics, "")
		}
		if next.assignable() && !was.assignable() && sh.subscribed[c.Name] > 0 {
			st.grown = true
		}
	}
	st.stale = true
	st.job.open -= len(done)
	if st.job.open == 0 {
		s.endJob()
	}
	return s.finish()
}

// outcome returns the stage of the partition after the change.
func (c *StateChange) outcome(was stage) stage {
	switch {
	case c.Err == nil && c.Op == StateDelete:
		return stageNone
	case c.Err == nil:
		return stageReady
	case was == stageAltering:
		return stageDoubted
	}
	return was
}

func (s *step) endJob() {
	st := &s.g.share.states
	job := st.job
	st.job, st.failure = nil, job.failure
	if job.failure == nil {
		st.retryDelay = 0
	} else {
		if st.retryDelay < maxStateRetry && 2*st.retryDelay >= maxStateRetry { // once, when it has lasted
			s.out.Problem = job.failure
		}
		st.retryDelay = min(max(2*st.retryDelay, minStateRetry), maxStateRetry)
		st.retryAt = s.after(st.retryDelay)
	}
	if job.request != nil {
		s.completeChange(job.request, job.failure)
	}
}
