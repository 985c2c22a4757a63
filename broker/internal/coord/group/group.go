package group

import (
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
)

// State is the state of a group.
type State uint8

// The states of a group.
const (
	Empty               State = iota
	PreparingRebalance        // collecting joins
	CompletingRebalance       // waiting for the leader's assignment
	Stable
	Assigning   // a consumer group whose target is out of date
	Reconciling // a consumer group with members that have yet to reach the target
)

// String returns Kafka's name of the state.
func (s State) String() string {
	return [...]string{"Empty", "PreparingRebalance", "CompletingRebalance", "Stable", "Assigning", "Reconciling"}[s]
}

// group is kept small, because a daemon may hold hundreds of thousands.
type group struct {
	name         string
	protocolType string
	protocol     string
	since        int64 // when it entered its state, in Unix ms; -1 if unknown

	members []*member // sorted by id
	leader  *member
	static  map[string]*member // by instance id
	pending map[string]instant // ids handed out and not yet used, with their deadlines
	phase   *joinPhase         // in PreparingRebalance
	waiting *waiters

	consumer  *consumerGroup // nil unless it is a consumer group
	share     *shareGroup    // nil unless it is a share group
	mixed     *mixedGroup    // nil unless it has stand-ins, or is about to
	dirty     *dirtyRecords
	transfers *transferLog

	deadline    instant // of the join phase, and then of the syncs
	secondRound instant // until when syncs wait for it
	retry       instant // of a failed write or release
	timer       instant // what the driver's timer is set to
	lastWrite   WriteID
	bytes       int
	granted     int // bytes that it may take even if Config.MaxMemory is used up

	generation int32
	joined     int32 // members with a parked join
	paused     int32 // members that are paused
	beats      int32 // classic members with a held heartbeat
	state      State
	claim      claimState
	write      writeState
	assigned   bool // the leader has sent this generation's assignment
	exists     bool // false before the first claim succeeds, and after a deletion
	deleted    bool
}

type member struct {
	id         string
	instance   *string // nil for a dynamic member
	clientID   string
	host       string
	protocols  []protocol
	assignment []byte // replaced, never changed: responses share it

	join    *parkedJoin
	sync    *Call
	contact *contact // nil before its first Beat
	expires instant
	heard   instant // its latest sign of life; never after a load
	since   int64   // when it joined, in Unix ms; 0 after a load

	sessionMs   int32
	rebalanceMs int32
	isNew       bool // it has not been part of a generation
	mustSync    bool
	paused      bool // it has joined, or should have, and has not got its assignment since

	software    software // of its latest join
	awaitsRound bool     // its sync waits for a second round

	// After the conversion of a consumer group, a member keeps its epoch until the next generation.
	converted bool
	epoch     int32
}

func (g *group) search(id string) (int, bool) {
	return slices.BinarySearchFunc(g.members, id, func(mb *member, id string) int { return strings.Compare(mb.id, id) })
}

// member returns the member with that id, or nil.
func (g *group) member(id string) *member {
	if i, found := g.search(id); found {
		return g.members[i]
	}
	return nil
}

// identify returns the member that sent a request. g may be nil.
func (g *group) identify(id string, instance *string) (*member, *kerr.Error) {
	var mb *member
	switch {
	case g == nil:
	case instance != nil:
		mb = g.static[*instance]
	default:
		mb = g.member(id)
	}
	switch {
	case mb == nil:
		return nil, kerr.UnknownMemberID
	case mb.id != id:
		return nil, kerr.FencedInstanceID
	}
	return mb, nil
}

// identifyIn is like identify, and also checks the generation.
func (g *group) identifyIn(generation int32, id string, instance *string) (*member, *kerr.Error) {
	mb, err := g.identify(id, instance)
	if err == nil && generation != g.generation && !(mb.converted && generation == mb.epoch) {
		return nil, kerr.IllegalGeneration
	}
	return mb, err
}

// link adds a member to the group's indexes.
func (m *Machine) link(g *group, mb *member) {
	i, _ := g.search(mb.id)
	g.members = slices.Insert(g.members, i, mb)
	if mb.instance != nil {
		if g.static == nil {
			g.static = map[string]*member{}
		}
		g.static[*mb.instance] = mb
	}
	m.charge(g, mb.size())
}

// unlink undoes link.
func (m *Machine) unlink(g *group, mb *member) {
	i, _ := g.search(mb.id)
	g.members = slices.Delete(g.members, i, i+1)
	if mb.instance != nil {
		delete(g.static, *mb.instance)
	}
	if len(g.members) == 0 {
		g.members, g.static = nil, nil
	}
	m.charge(g, -mb.size())
}

func (s *step) enter(state State) {
	s.g.state, s.g.since = state, s.time.UnixMilli()
}

// occupied reports whether the group has members, or has handed out an id.
func (g *group) occupied() bool { return g.state != Empty || len(g.pending) > 0 }

// idle reports whether nobody is in the group or about to join it.
func (g *group) idle() bool { return !g.occupied() && !g.hasQueuedJoins() }

// settled reports whether the group is idle, and both the log and the registry say so.
func (g *group) settled() bool { return g.idle() && g.write == written && g.claim == unclaimed }
