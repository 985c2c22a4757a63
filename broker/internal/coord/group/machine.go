package group

import (
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/assignor"
)

// Env is what a Machine needs from its surroundings. All fields but Grace, DisconnectGrace and MayMix are required.
type Env struct {
	NewID      func() string           // returns the unique part of a member id
	HasOffsets func(group string) bool // a group with offsets exists without a record
	Memory     *atomic.Int64           // bytes in use, shared by the machines of a daemon

	// Grace lengthens the first session of loaded members by the time for which a former
	// coordinator may still accept their heartbeats.
	Grace time.Duration

	// DisconnectGrace returns a group's disconnect.grace.ms; see disconnect.go.
	DisconnectGrace func(group string) time.Duration

	// These are for consumer groups.
	Settings       func(group string) Settings
	Topic          func(name string) (assignor.Topic, bool) // zero if there is none
	TopicName      func(id uuid.UUID) string                // "" if there is none; may be slow
	TopicsVersion  func() uint64                            // is above 0, and changes after the results of Topic do
	MaxRecordBytes func() int                               // the limit of the log
	// BackgroundFrom is the size from which a group with different subscriptions has the driver
	// run the assignor.
	BackgroundFrom int
	// MayMix reports whether a group is known to be in phase dual.
	MayMix func(group string) bool

	// Share groups also need these.
	ShareSettings func(group string) Settings
	Leaders       func(topic string) uint64 // changes with the leader or leader epoch of any partition
}

// Machine holds the groups of one partition of __consumer_offsets, and is the only writer
// of their group records. It is not safe for concurrent use.
type Machine struct {
	cfg    Config
	env    Env
	groups map[string]*group
	epoch  time.Time // of instants
	writes WriteID   // the latest

	populated map[*group]struct{}                  // the consumer groups and share groups with members
	loading   map[string]map[recordID]loadedRecord // their records, by group, until Loaded
	loaded    int                                  // how many there were
}

// New returns a machine without groups.
func New(cfg Config, env Env) *Machine {
	cfg.setDefaults()
	return &Machine{cfg: cfg, env: env, groups: map[string]*group{}, populated: map[*group]struct{}{}, loading: map[string]map[recordID]loadedRecord{}}
}

// Close drops all groups and returns their share of Env.Memory.
func (m *Machine) Close() {
	for _, g := range m.groups {
		m.dropGroup(g)
	}
}

// Call is a request that the machine answers once, in this Output or a later one.
type Call struct {
	Handle   any           // for the driver
	Response kmsg.Response // to Join, Sync, Leave, ConsumerHeartbeat or ShareHeartbeat
	Err      error         // of Delete and ChangeShareOffsets; otherwise why the daemon refused, for its log

	Connected time.Time // when the request's connection was opened; may be zero
	Conn      Conn      // of ConsumerHeartbeat and ShareHeartbeat
	Library   Library   // of Join
}

// Output is what the driver must do after an event of one group.
type Output struct {
	Group      string
	Answered   []*Call
	Woken      []*Beat
	Write      *Write
	Rebalances []Rebalance
	Targets    []Rebalance
	History    []*Rebalance // entries to write, in this order
	Resolve    *Resolution  // to be completed on another goroutine, and passed to Resolved
	Assign     *Assignment  // likewise to be run, and passed to Assigned
	States     *StateJob
	Problem    error // why a group cannot take its next target, for the log

	// SetTimer replaces the group's timer with Timer, or cancels it if that is zero.
	SetTimer bool
	Timer    time.Time

	Claim   bool // reserve the group's name in the registry
	Release bool // give the name back
	Forget  bool // the group is deleted: remove its history

	StandIns bool // the Lineup of a mixed group may have changed
}

// step is the handling of one event for one group.
type step struct {
	*Machine
	g    *group // nil if there is no such group
	time time.Time
	now  instant
	out  Output

	bumped bool // this step has raised the epoch of the consumer group above that of its target
}

func (m *Machine) begin(name string, now time.Time) step {
	return step{Machine: m, g: m.groups[name], time: now, now: m.instant(now), out: Output{Group: name}}
}

// finish ends every step.
func (s *step) finish() Output {
	if s.g != nil {
		s.out.Group = s.g.name // so that timers share its memory
		if s.g.consumer != nil {
			s.advanceConsumerGroup()
		}
		if s.g.share != nil {
			s.advanceShareGroup()
		}
		if s.g.mixed != nil {
			s.advanceMixed()
		}
		s.wakeBeats()
		s.closeTransferLog()
		s.advanceClaim()
		s.answerClosers()
		s.dropIfUnused()
	}
	return s.out
}

func (s *step) answer(call *Call, resp kmsg.Response) {
	call.Response = resp
	s.out.Answered = append(s.out.Answered, call)
}

func (m *Machine) addGroup(name string) *group {
	g := &group{name: name}
	m.groups[name] = g
	m.charge(g, groupOverhead+len(name))
	return g
}

func (m *Machine) dropGroup(g *group) {
	m.charge(g, -g.bytes)
	delete(m.groups, g.name)
	delete(m.populated, g)
}

// dropIfUnused drops a group that was refused or deleted, once nothing is left to do for it.
func (s *step) dropIfUnused() {
	if g := s.g; !g.exists && g.settled() {
		s.dropGroup(g)
		s.out.SetTimer, s.out.Timer, s.out.Forget = true, time.Time{}, g.deleted
	}
}
