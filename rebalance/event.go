package rebalance

import (
	"github.com/muster-io/muster/registry"
)

// An Event is an input of [Member.Step].
type Event interface{ event() }

// Registered reports that the member has a session and is registered. It is sent again after
// a [Reregister].
type Registered struct{ Registration registry.Registration }

// SessionLost reports that the session has ended. The member has lost all its partitions, and
// must not deliver or commit any more of their records.
type SessionLost struct{}

// A Snapshot is the state of a group and its topics at one revision. A [Reader] builds it.
type Snapshot struct {
	Revision int64
	Topology Topology
	// Incarnations has the revision at which each topic's record was created. An owner
	// key that is older belongs to a deleted topic of the same name.
	Incarnations map[string]int64
	Members      []MemberInfo
	// Registered is the revision at which this member's registration was last written, or 0
	// if it does not exist.
	Registered int64
	// Target is the group's target record, or nil if that is missing or unreadable.
	Target *Target
	// TargetRecord is the revision of the record's last write, even if it is unreadable, or 0
	// if there is none.
	TargetRecord int64
}

// ClaimAnswered reports the result of the [Claim] with the same Number. Outcomes has one
// entry for each partition of the claim, in order. It is shorter if Stale or Unknown is set.
type ClaimAnswered struct {
	Number   uint64
	Revision int64 // of the last transaction
	Outcomes []ClaimOutcome
	Stale    bool // the guard did not hold; the remaining claims had no effect
	Unknown  bool // the reply was lost; the remaining claims may have taken effect
}

// A ClaimOutcome is the result of a claim for one partition.
type ClaimOutcome struct {
	Mine   bool
	Token  int64  // create-revision of the owner key, whoever holds it
	Stream int32  // if Mine: the stream that the key names, or -1 if it names another
	Holder string // if not Mine: the thread that holds the key, for messages
	// Revision is the revision of the transaction that decided this outcome, or 0 for
	// ClaimAnswered.Revision. A claim may take several transactions, and a key that was held
	// in the first may be free before the last.
	Revision int64
}

// ProposeAnswered reports the result of the [Propose] with the same Number.
type ProposeAnswered struct {
	Number   uint64
	Revision int64 // of the transaction, and so of the record unless Stale or Unknown is set
	Stale    bool  // its conditions did not hold; nothing was written
	Unknown  bool  // the reply was lost; it may have been written, or may yet be
}

// Drained answers a [Revoke]. The partition's delivery has stopped, and the driver has
// committed the finished records or given up trying.
type Drained struct {
	Partition registry.Partition
	Token     int64
}

// ReleaseAnswered reports the result of the [Release] with the same Number. If Failed is set,
// the keys may or may not be deleted.
type ReleaseAnswered struct {
	Number uint64
	Failed bool
}

// OwnerSeen reports the state of a watched owner key at a revision.
type OwnerSeen struct {
	Partition registry.Partition
	Revision  int64
	Exists    bool
	Mine      bool // the key has this member's lease
	Token     int64
	Owner     string // the thread that the key names, for messages
}

// Fenced reports that a commit was refused because Token is no longer that of the owner key.
type Fenced struct {
	Partition registry.Partition
	Token     int64
}

// Tick reports that the time returned by [Member.Wake] has come.
type Tick struct{}

// Leaving tells the member to release all partitions and leave the group.
type Leaving struct{}

func (Registered) event()      {}
func (SessionLost) event()     {}
func (Snapshot) event()        {}
func (ClaimAnswered) event()   {}
func (ProposeAnswered) event() {}
func (Drained) event()         {}
func (ReleaseAnswered) event() {}
func (OwnerSeen) event()       {}
func (Fenced) event()          {}
func (Tick) event()            {}
func (Leaving) event()         {}

// An Action is an output of [Member.Step], which the driver must carry out.
type Action interface{ action() }

// Claim tells the driver to create owner keys and answer with [ClaimAnswered]. The claim must
// be conditional on the member's registration and on the topics. It must also be conditional
// on the target record if Target is set, and otherwise on the group's registrations as of
// Snapshot.
type Claim struct {
	Number       uint64
	Registration registry.Registration
	Snapshot     int64
	Incarnations map[string]int64 // of topics, as in the snapshot
	Wants        []Want
	// Target is the mod-revision that the group's target record must still have; 0 if
	// the group does not follow one.
	Target int64
	Reason string                  // Causes in words
	Causes []registry.HistoryCause // what made the partitions due
}

// Propose tells the driver to write the group's target record and answer with
// [ProposeAnswered]. The write must be conditional: the record was last written at Replace,
// or is absent if that is 0; the member's registration is unchanged; and no member has
// registered after Snapshot.
type Propose struct {
	Number       uint64
	Target       *Target
	Value        []byte // the target, encoded
	Replace      int64
	Registration registry.Registration
	Snapshot     int64
}

// A Want is a partition in the member's share, with the stream that should read it.
type Want struct {
	Partition registry.Partition
	Stream    int32
}

// Deliver tells the driver that the member owns the partition, and that its work can begin.
type Deliver struct {
	Want
	Token int64
}

// Revoke tells the driver to stop the delivery, let the application finish its current
// record, commit, and answer with [Drained]. The member owns the partition until then.
type Revoke struct {
	Partition registry.Partition
	Token     int64
}

// Lose tells the driver to stop the delivery at once and commit nothing. The ownership has
// already ended, or its topic was deleted and created again.
type Lose struct {
	Partition registry.Partition
	Token     int64
	Reason    string
}

// Release tells the driver to delete those of the owner keys that the member still holds, and
// answer with [ReleaseAnswered].
type Release struct {
	Number uint64
	Held   []Held
	Reason string                  // Causes in words
	Causes []registry.HistoryCause // why the partitions are given up
}

// Held is an owner key of this member. Token 0 means any key for the partition that has the
// member's lease.
type Held struct {
	Partition registry.Partition
	Token     int64
}

// Watch tells the driver to report each change of the owner key after the revision After as
// [OwnerSeen], until [Unwatch].
type Watch struct {
	Partition registry.Partition
	After     int64
}

// Unwatch ends a Watch.
type Unwatch struct{ Partition registry.Partition }

// Reregister tells the driver that the registration is gone although the session is alive.
// The driver registers again and answers with [Registered].
type Reregister struct{}

// Rebalanced reports that the member has computed a new share. It is for logs and metrics.
type Rebalanced struct {
	Revision int64
	Strategy string
	Members  int
	Share    int
	Reason   string    // what has changed since the previous share, for messages
	Kind     CauseKind // of Reason
}

// Refused reports why the group's partitions cannot be divided. The member keeps its
// partitions and claims no more. Refused is sent once for each reason, and with an empty
// Reason when the group can be divided again.
type Refused struct{ Reason string }

// Left tells the driver that all partitions are released. The driver deletes the registration
// and closes the session.
type Left struct{}

func (Claim) action()      {}
func (Propose) action()    {}
func (Refused) action()    {}
func (Deliver) action()    {}
func (Revoke) action()     {}
func (Lose) action()       {}
func (Release) action()    {}
func (Watch) action()      {}
func (Unwatch) action()    {}
func (Reregister) action() {}
func (Rebalanced) action() {}
func (Left) action()       {}
