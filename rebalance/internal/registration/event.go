package registration

import (
	"log/slog"
	"time"

	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/registry"
)

// An Event is an input of [Machine.Step].
type Event interface{ event() }

// Tick starts the machine, and later reports that the time of [Machine.Wake] has come.
type Tick struct{}

// Answer is the result of the pending [Request]. Each [Call] names the fields that it needs besides Err and Wall.
type Answer struct {
	Err  error
	Wall time.Time // the wall clock

	Key          registry.KV   // the key of the member's id; zero if it does not exist
	RoundTrip    time.Duration // of the network; 0 if unknown
	IDs          []registry.KV // the group's registrations, which the machine may reorder
	Lease        registry.LeaseID
	Registration registry.Registration
	NoCutover    bool // the registration's own transaction has found that the cluster has never had a cut-over
	InZooKeeper  bool // the old ZooKeeper has the group
}

// Seen reports a new snapshot of the view.
type Seen struct {
	Revision int64
	Key      registry.KV      // the key of the member's id; zero if it does not exist
	Drain    *placement.Drain // the operator's drain of this member, or nil
}

// Vanished passes on rebalance.Reregister: the registration is gone, although the session lives.
type Vanished struct{}

// Released passes on rebalance.Left: the member holds no partition any more.
type Released struct{ WorkFailed bool }

// SessionEnded reports that the current session is over.
type SessionEnded struct{}

// Stop tells the member to leave. It may be repeated; the member ends with the first Err.
type Stop struct {
	Err        error
	WorkFailed bool
}

// InTheWay reports that partitions of the member's share are idle, and that other members could take them.
// The driver looks for that while [Machine.MayMakeWay] is true.
type InTheWay struct{}

// GiveUp ends a stop that takes too long, with Err. The remaining partitions are lost.
type GiveUp struct{ Err error }

// StoreClosed reports that the store is closed. An [Answer] with registry.ErrStoreClosed says so too.
type StoreClosed struct{}

func (StoreClosed) event()  {}
func (Tick) event()         {}
func (Answer) event()       {}
func (Seen) event()         {}
func (Vanished) event()     {}
func (Released) event()     {}
func (SessionEnded) event() {}
func (Stop) event()         {}
func (GiveUp) event()       {}
func (InTheWay) event()     {}

// An Action is an output of [Machine.Step], which the driver must carry out.
type Action interface{ action() }

// A Call is the kind of a [Request].
type Call int

const (
	// Probe reads, in one linearizable request, whether the group admits the member. It needs Key and RoundTrip.
	Probe Call = iota + 1
	// Queue is registry.Store.AwaitTurn. After a success, the turn lasts until [EndTurn].
	Queue
	// OpenView opens the view, and reports it as [Seen]. It needs IDs.
	OpenView
	// RevokeFormer writes the departure entry of the ended session, and revokes its lease.
	RevokeFormer
	// ReloadView lists the view again, and reports a change as [Seen]. It needs IDs.
	ReloadView
	// OpenSession needs Lease.
	OpenSession
	// Register is registry.Register. It needs Registration, and may have NoCutover.
	Register
	// TakePlace is idkey.Key.TakePlace.
	TakePlace
	// AskAdmission is admission.Ask.
	AskAdmission
	// ReadCutover is cutover.ReadToStart. It needs InZooKeeper.
	ReadCutover
	// Withdraw is idkey.Key.Withdraw.
	Withdraw
	// Reserve is idkey.Key.Reserve.
	Reserve
	// Unregister is idkey.Key.Unregister, after which it revokes the lease. It needs Key, if that is another session's.
	Unregister
	// Close is RevokeFormer for a member that stops: it revokes the lease even if the entry fails.
	Close
)

// Request tells the driver to make a call for the latest session, and to report exactly one [Answer].
type Request struct {
	Call  Call
	Limit time.Duration // bounds the call; 0 is no limit

	Drained  bool // Register and TakePlace write the record of a drained member
	Stopping bool // that record says that a slow stop is the reason
	// Register lets the application prepare its keys before the write, after it, or both.
	PrepareBefore, PrepareAfter bool

	Reservation registry.KV // what TakePlace replaces
	Revision    int64       // of the registration that Withdraw deletes
	Departure   string      // for the history entry of Withdraw, Reserve and Unregister; empty for no entry
}

// Cancel tells the driver to end the pending request after Grace. Its answer is still due.
type Cancel struct{ Grace time.Duration }

// Enter tells the driver to send rebalance.Registered.
type Enter struct{ Registration registry.Registration }

// ReleaseAll tells the driver to send rebalance.Leaving, and to answer with [Released].
type ReleaseAll struct{}

// EndSession tells the driver to end the session, and to send rebalance.SessionLost. Reason is nil if the
// session is over already. Departure is for the entry that RevokeFormer or Close will write; empty for none.
type EndSession struct {
	Reason    error
	Departure string
}

// EndTurn tells the driver to end the turn that a Queue has begun.
type EndTurn struct{}

// ReplaceMember tells the driver to go on with a new rebalance.Member, because one that has left cannot join again.
type ReplaceMember struct{}

// SuspendView says that the member needs no view until the next ReloadView.
type SuspendView struct{}

// Log is a line for the member's log.
type Log struct {
	Level   slog.Level
	Message string
	Attrs   []any
}

func (Request) action()       {}
func (Cancel) action()        {}
func (Enter) action()         {}
func (ReleaseAll) action()    {}
func (EndSession) action()    {}
func (EndTurn) action()       {}
func (ReplaceMember) action() {}
func (SuspendView) action()   {}
func (Log) action()           {}
