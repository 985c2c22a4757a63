package rebalance

import (
	"github.com/muster-io/muster/registry"
)

// An Event is an input of [Member.Step].
type Event interface{ event() }

// Registered reports that the member has an etcd session and has written its registration key.
// The driver sends it again after a [Reregister].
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
	// Target is the assignment stored in etcd for a group with the sticky strategy, or nil if its
	// record is missing or unreadable.
	Target *Target
	// TargetRecord is the mod-revision of the key that stores Target, even if its value is
	// unreadable, or 0 if the key does not exist.
	TargetRecord int64
	// Paused has the partitions that an operator has paused. They keep their place in the assignment,
	// but their member does not take them. [Reader.ReadPauses] sets it.
	Paused map[registry.Partition]bool
	// PausedRecord is the mod-revision of the key that Paused was read from, or 0 if it does not exist.
	PausedRecord int64
}

// ClaimAnswered reports the result of the [Claim] with the same Number. Outcomes has one
// entry for each partition of the claim, in order. It is shorter if Stale or Unknown is set.
type ClaimAnswered struct {
	Number   uint64
	Revision int64 // of the claim's last etcd transaction
	Outcomes []ClaimOutcome
	Stale    bool // the group or its topics had changed; partitions without an outcome were not claimed
	Unknown  bool // etcd's reply was lost; partitions without an outcome may have been claimed
}

// A ClaimOutcome is the result of a claim for one partition.
type ClaimOutcome struct {
	Mine   bool
	Token  int64  // create-revision of the owner key, whoever holds it
	Stream int32  // if Mine: the stream that the owner key names, or -1 if not the one asked for
	Holder string // if not Mine: the thread that holds the key, for messages
	// Revision is the revision of the transaction that decided this outcome; 0 stands for
	// ClaimAnswered.Revision. The member watches the owner key from this revision on. A claim may
	// take several transactions, and a watch from the last could miss the key's deletion.
	Revision int64
	// Denied means that the member lacks the right to the topic, so nothing was written. The other fields are zero.
	Denied bool
}

// ProposeAnswered reports the result of the [Propose] with the same Number.
type ProposeAnswered struct {
	Number   uint64
	Revision int64 // of the etcd transaction, and so of the written record unless Stale or Unknown is set
	Stale    bool  // the transaction's conditions did not hold; nothing was written
	Unknown  bool  // etcd's reply was lost; the record may have been written, or may yet be
}

// Drained answers a [Revoke]. The partition's delivery has stopped, and the driver has
// committed the finished records or given up trying.
type Drained struct {
	Partition registry.Partition
	Token     int64
}

// ReleaseAnswered reports the result of the [Release] with the same Number. If Failed is set,
// the partitions' owner keys may or may not have been deleted.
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

// Fenced reports that an offset commit was refused because Token is no longer the create
// revision of the partition's owner key: the member has lost the partition.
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

// Claim tells the driver to take partitions by creating their owner keys in etcd, and to answer
// with [ClaimAnswered]. So that no claim rests on an outdated assignment, the transaction must
// fail if any of these has changed:
//
//   - the member's registration;
//   - the create revision of a claimed partition's topic;
//   - the stored sticky assignment, if Target is not 0;
//   - the key of the pauses, if the driver reads them into its snapshots;
//   - the group's registrations since the revision Snapshot, if Target is 0.
//
// For the last check etcd reads every registration. If Confirm is set, the driver may leave it
// out. It must then send a [Snapshot] of the claim's revision or a later one before an answer that
// grants a partition. The member delivers the partition only if that snapshot assigns it too.
type Claim struct {
	Number       uint64
	Registration registry.Registration
	Snapshot     int64
	Incarnations map[string]int64 // topic -> create revision of its record, as in the snapshot
	Wants        []Want
	// Target is the mod-revision that the key with the group's sticky assignment must still have,
	// or 0 if the group uses another strategy.
	Target int64
	// Paused is the mod-revision that the key of the pauses must still have, or 0 if it must not exist.
	Paused int64
	// Confirm is set in a large group that does not use the sticky strategy.
	Confirm bool
	Reason  string                  // Causes in words
	Causes  []registry.HistoryCause // why the partitions were assigned to this member
}

// Propose tells the driver to store a new sticky assignment in the group's target record, and
// to answer with [ProposeAnswered]. The write must succeed only if:
//
//   - the record's mod-revision equals Replace, where 0 means that the record does not exist;
//   - the member's registration is unchanged; and
//   - no member has registered after the revision Snapshot.
type Propose struct {
	Number       uint64
	Target       *Target
	Value        []byte // the target, encoded
	Replace      int64
	Registration registry.Registration
	Snapshot     int64
}

// A Want is a partition that is assigned to the member, with the stream that should read it.
type Want struct {
	Partition registry.Partition
	Stream    int32
}

// Deliver tells the driver that the member owns the partition, and that the application can
// start to process it.
type Deliver struct {
	Want
	Token int64
}

// Revoke tells the driver to stop delivering a partition's records, let the application finish
// its current record, commit, and answer with [Drained]. The member owns the partition until
// then.
type Revoke struct {
	Partition registry.Partition
	Token     int64
}

// Lose tells the driver to stop delivering a partition's records at once and commit nothing.
// The member no longer owns the partition, or the topic was deleted and created again.
type Lose struct {
	Partition registry.Partition
	Token     int64
	Reason    string
}

// Release tells the driver to give up partitions by deleting their owner keys, if the keys are
// still this member's, and to answer with [ReleaseAnswered].
type Release struct {
	Number uint64
	Held   []Held
	Reason string                  // Causes in words
	Causes []registry.HistoryCause // why the partitions are given up
}

// Held identifies an owner key for a [Release] to delete. Token is the key's create revision,
// or 0 if the member does not know it, as after a lost reply from etcd. With 0, the partition's
// owner key is deleted if it is attached to this member's lease, whatever its revision.
type Held struct {
	Partition registry.Partition
	Token     int64
}

// Watch tells the driver to watch the partition's owner key in etcd, and to report each change
// after the revision After as [OwnerSeen], until [Unwatch]. If After is 0, the driver should
// begin with the key as it is, even if it does not exist.
type Watch struct {
	Partition registry.Partition
	After     int64
}

// Unwatch ends a Watch.
type Unwatch struct{ Partition registry.Partition }

// Reregister tells the driver that the registration is gone although the session is alive.
// The driver registers again and answers with [Registered].
type Reregister struct{}

// Rebalanced reports that the member has recomputed its share, the partitions assigned to it.
// It is for logs and metrics.
type Rebalanced struct {
	Revision int64
	Strategy string
	Members  int
	Share    int
	Reason   string    // what has changed in the group since the previous rebalance, for messages
	Kind     CauseKind // classifies the most important change in Reason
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
