package registration

import (
	"errors"
	"iter"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/registry"
)

// A State says what the member does or waits for.
type State int

const (
	AwaitingEtcd      State = iota // reads until etcd answers at all
	AwaitingTurn                   // reads until etcd answers promptly
	Queueing                       // waits in the queue of a daemon's etcd that is slow
	OpeningView                    // lists and watches the group
	RevokingFormer                 // removes the keys of the lost session, which would block the new ones
	ReloadingView                  // checks whether the registry was restored
	OpeningSession                 // waits for its batch, and asks for a lease
	Registering                    // creates its key
	AwaitingID                     // waits for another process to give up the id
	TakingPlace                    // replaces a predecessor's reservation
	AwaitingAdmission              // asks the coordinator of a Kafka group to let it in
	CorrectingView                 // reloads a view that has wrongly shown the registration as gone
	AwaitingCutover                // waits while the old ZooKeeper has the group
	Registered                     // takes part in the group
	Withdrawing                    // deletes its key, because a drain has begun or ended, or its stop is slow
	Yielding                       // cannot register again, and releases its partitions in order
	Reserving                      // keeps its place for a successor
	Unregistering                  // deletes its key and its lease
	Closing                        // revokes its lease
	Left                           // has nothing more to do
)

// states has each state's request, and the function that takes the answer.
var states = [...]struct {
	name     string
	call     Call
	answered func(*Machine, Answer)
}{
	AwaitingEtcd:      {"awaiting etcd", Probe, (*Machine).probed},
	AwaitingTurn:      {"awaiting its turn", Probe, (*Machine).probed},
	Queueing:          {"queueing", Queue, (*Machine).queueAnswered},
	OpeningView:       {"opening the view", OpenView, (*Machine).viewOpened},
	RevokingFormer:    {"revoking the former session", RevokeFormer, (*Machine).formerRevoked},
	ReloadingView:     {"reloading the view", ReloadView, (*Machine).awaitBatch},
	OpeningSession:    {"opening a session", OpenSession, (*Machine).sessionOpened},
	Registering:       {"registering", Register, (*Machine).registerAnswered},
	AwaitingID:        {"awaiting the id", Register, (*Machine).registerAnswered},
	TakingPlace:       {"taking the reserved place", TakePlace, (*Machine).obstacleRemoved},
	AwaitingAdmission: {"awaiting admission", AskAdmission, (*Machine).obstacleRemoved},
	CorrectingView:    {"correcting the view", ReloadView, (*Machine).viewCorrected},
	AwaitingCutover:   {"awaiting the cut-over", ReadCutover, (*Machine).cutoverRead},
	Registered:        {name: "registered"},
	Withdrawing:       {"withdrawing", Withdraw, (*Machine).withdrawAnswered},
	Yielding:          {name: "yielding"},
	Reserving:         {"reserving", Reserve, (*Machine).reserveAnswered},
	Unregistering:     {"unregistering", Unregister, (*Machine).unregisterAnswered},
	Closing:           {"closing", Close, (*Machine).closeAnswered},
	Left:              {name: "left"},
}

func (s State) String() string { return states[s].name }

// Config has the settings of a Machine. All but the last two are those of membership.Config.
type Config struct {
	Group          string
	SessionTimeout time.Duration
	RestartWindow  time.Duration
	ComplaintPause time.Duration
	Consumer       bool   // the member also reads offsets and connects to brokers when it joins
	Seed           uint64 // for the pauses after failures
}

// A Machine is the registration of one member. It is not safe for concurrent use.
type Machine struct {
	cfg    Config
	random *rand.Rand
	now    time.Duration
	out    []Action

	state   State
	sendAt  time.Duration // the earliest time of the state's request
	sentAt  time.Duration // when the last request was sent
	pending *pending      // nil unless a request awaits its answer
	pause   time.Duration // the last pause after a failure

	turn    turn
	inTurn  bool // the queue has admitted the member, and counts it until EndTurn
	hasView bool
	seen    Seen
	lease   registry.LeaseID // of the latest session; 0 before the first
	session *session         // nil while there is none
	attempt attempt
	// hadID is set by the first registration, and cleared if another process takes the id outside a drain.
	hadID bool

	stopping bool
	err      error
	// slowAt is the time at which the stop becomes slow; 0 before the stop, and once slow is set.
	slowAt     time.Duration
	slow       bool
	workFailed bool // when the stop began
	makesWay   bool // the member gives up its subscription for the rest of its stop
	// freedID is set if the member departs after it has begun to withdraw. A successor may then have the id by right.
	freedID bool
}

type pending struct {
	call     Call
	canceled bool // the machine has left the state that sent the request
}

// session is what the machine forgets when a session ends.
type session struct {
	// entered is the revision of the registration that rebalance.Member has; 0 if it has none.
	entered int64
	// record is the value of that registration; nil until the view has shown it.
	record *registry.ConsumerRecord
	// withdrawal is history.Drained, Undrained or Left once the member has begun to delete that registration.
	withdrawal string
	// tookPlace is set once the member has tried to take a reserved place.
	tookPlace bool
}

// New returns the machine of a member that is about to start.
func New(cfg Config) *Machine {
	return &Machine{cfg: cfg, random: rand.New(rand.NewPCG(cfg.Seed, 0)), state: AwaitingTurn}
}

// State returns the current state.
func (m *Machine) State() State { return m.state }

// Entered reports whether the member takes part in the group under its current session, and so may own partitions.
func (m *Machine) Entered() bool { return m.session != nil && m.session.entered != 0 }

// Waiting reports whether the member has found a live predecessor, and has not entered the group since.
func (m *Machine) Waiting() bool { return m.attempt.succession != nil }

// YieldsFor returns history.Drained or Undrained while the member releases its partitions only because a
// successor has taken the id during that change. Otherwise it returns "".
func (m *Machine) YieldsFor() string {
	if m.state != Yielding || m.stopping {
		return ""
	}
	return m.session.withdrawal
}

// Stopping reports whether a stop has begun.
func (m *Machine) Stopping() bool { return m.stopping }

// Done reports whether the member has left, and awaits no answer.
func (m *Machine) Done() bool { return m.state == Left && m.pending == nil }

// Err returns the error with which the member ends.
func (m *Machine) Err() error { return m.err }

// Wake returns the time at which the driver must send the next Tick. ok is false if the machine needs none.
func (m *Machine) Wake() (at time.Duration, ok bool) {
	if m.slowAt != 0 && m.state == Registered {
		return m.slowAt, true
	}
	if m.state == Queueing {
		return m.turn.logged + m.cfg.ComplaintPause, true
	}
	return m.sendAt, m.hasRequest()
}

// hasRequest reports whether the state's request is to be sent at sendAt.
func (m *Machine) hasRequest() bool { return m.pending == nil && states[m.state].call != 0 }

// Step handles one event, and returns the actions that the driver must carry out. now must never decrease.
// An action may lead to another call of Step. That call takes over the remaining actions, so that all stay in order.
func (m *Machine) Step(now time.Duration, e Event) iter.Seq[Action] {
	m.now = now
	switch e := e.(type) {
	case Answer:
		m.takeAnswer(e)
	case Seen:
		m.seen = e
		m.followPredecessor()
		m.followDrain()
	case Vanished:
		m.replaceVanished()
	case Released:
		m.released(e)
	case SessionEnded:
		m.loseSession(nil)
	case Stop:
		m.stop(e)
	case GiveUp:
		m.giveUp(e.Err)
	case InTheWay:
		m.makesWay = m.makesWay || m.MayMakeWay()
	case StoreClosed:
		m.loseStore()
	case Tick:
	}
	m.followSlowStop()
	if m.hasRequest() && now >= m.sendAt {
		m.send()
	}
	m.followQueue()
	return func(yield func(Action) bool) {
		for len(m.out) > 0 {
			a := m.out[0]
			m.out = m.out[1:]
			if !yield(a) {
				return
			}
		}
	}
}

// send makes the request of the current state.
func (m *Machine) send() {
	r := Request{Call: states[m.state].call, Limit: Patience(m.cfg.SessionTimeout), Stopping: m.makesWay}
	r.Drained = r.Stopping || m.seen.Drain != nil
	switch r.Call {
	case Queue:
		r.Limit = maxQueueWait
	case OpenView:
		r.Limit = 0 // a list may need many reads, and a repetition would begin with the first
	case ReloadView:
		if m.turn.denied {
			r.Limit = CallLimit // the list will be denied too, and only the registration reports that
		}
	case Register:
		r.PrepareBefore, r.PrepareAfter = m.planPrepare()
	case TakePlace:
		r.Reservation = m.attempt.holder
	case Withdraw:
		r.Revision = m.session.entered
		if history.IsDrain(m.session.withdrawal) { // a member that stops has not departed yet
			r.Departure = m.session.withdrawal
		}
	case Reserve:
		r.Limit = CallLimit
		if m.Entered() {
			r.Departure = history.Reserved
		}
	case Unregister:
		r.Limit, r.Departure = CallLimit, history.Left
	case Close:
		r.Limit = CallLimit
	}
	m.pending, m.sentAt = &pending{call: r.Call}, m.now
	m.emit(r)
}

func (m *Machine) takeAnswer(a Answer) {
	p := m.pending
	m.pending = nil
	switch {
	case errors.Is(a.Err, registry.ErrStoreClosed) && !m.departs():
		m.loseStore()
	case !p.canceled:
		states[m.state].answered(m, a)
	case p.call == OpenSession && a.Err == nil:
		// The lease was granted although the member had stopped.
		m.close("")
	}
}

// become changes the state. The new state's request follows as soon as no other is pending.
func (m *Machine) become(s State) { m.becomeAfter(s, 0) }

func (m *Machine) becomeAfter(s State, wait time.Duration) {
	m.state, m.sendAt = s, m.now+wait
	p := m.pending
	if p == nil || p.canceled {
		return
	}
	p.canceled = true
	if p.call == TakePlace {
		// If this write applied late, it would take the place after the member has tried to give it back.
		m.emit(Cancel{Grace: CallLimit})
	} else {
		m.emit(Cancel{})
	}
}

// retry enters s after a pause that doubles between the bounds. A random part of the pause is left
// out, so that members that have failed together do not return together.
func (m *Machine) retry(s State, least, most time.Duration) {
	m.pause = pause.Backoff{Min: least, Max: most}.After(m.pause)
	m.becomeAfter(s, m.pause-time.Duration(m.random.Int64N(int64(m.pause/2)+1)))
}

func (m *Machine) emit(a Action) { m.out = append(m.out, a) }

func (m *Machine) info(message string, attrs ...any) { m.emit(Log{slog.LevelInfo, message, attrs}) }

func (m *Machine) warn(message string, attrs ...any) { m.emit(Log{slog.LevelWarn, message, attrs}) }
