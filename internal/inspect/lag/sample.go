package lag

import (
	"time"

	"github.com/muster-io/muster/registry"
)

// A Sample is what one poll has found of a group. The Judge keeps no part of it.
type Sample struct {
	// Partitions has those that the group subscribes to, owns, or has an offset of.
	Partitions []Partition
	// Incomplete means that a store of offsets has not answered, so that partitions may be missing.
	Incomplete bool
	// Lag is the sum over the topics that the members read, or nil if it is unknown. It is a lower
	// bound if LagPartial is set.
	Lag        *int64
	LagPartial bool

	Share      bool // it is a share group
	HasMembers bool
	Empty      bool // it is known to have no members
	// Accounted means that a partition which is missing does not just wait for its next owner. The group is
	// stable, or it keeps rebalancing, which is a problem of its own.
	Accounted bool
	// AwaitsTransaction means that some partition has waited too long for an open transaction.
	AwaitsTransaction bool

	MoveRevision int64     // of the last change of owners; 0 if none is known
	MovedAt      time.Time // of that change
	ResetAt      time.Time // of the last reset of offsets
}

func (s *Sample) caughtUp() bool { return s.Lag != nil && *s.Lag == 0 && !s.LagPartial }

// A Partition is one partition in a Sample. Nil stands for none or unknown.
type Partition struct {
	ID    registry.Partition
	NoLog bool // it has no records, and its offset is a checkpoint

	Offset      *int64    // the committed one; in a share group, that of the first unfinished record
	Finished    int64     // in a share group, the finished records after Offset
	CommittedAt time.Time // of Offset, if its store knows that time
	Uncommitted bool      // it has an owner and an End, and is known to have no offset
	Misdirected bool      // a wrong key keeps Offset from moving, so no record is to blame for that

	End         *int64 // of the log
	Markers     int64  // how many offsets at the end of the log have no plain or committed record
	GapEnd      int64  // no offset below it has had a record, because the log replaces a lost one
	Lag         *int64 // below 0 if Offset is past the end
	Expired     bool   // the log has no records left
	Transaction bool   // the partition waits for an open transaction
	Withheld    bool   // an open transaction keeps the whole lag from the owner

	Owned      bool
	Member     string        // that owns it; in a share group, the one that holds the oldest record
	Commitless bool          // that member only holds partitions, and need not commit
	Interval   time.Duration // between its commits, if it has stated that
	BatchWait  time.Duration // for which it may gather records before it works on them
	Batches    bool          // it works on batches, for which its partitions may have to take turns
	Stream     string        // the owner's stream, if its partitions take turns for one handler
	Failing    bool          // it reports that its work on the partition keeps failing or hangs
	Lock       time.Duration // of a share group's records

	Unsubscribed bool // the group has members, and none of them reads the topic
	PauseOrdered bool // it may still have an owner
	Paused       bool // its owner has obeyed that order
	Reserved     bool // it waits for the successor of a member that has stopped
}

// reached returns a number that changes with each commit. Offset must be known.
func (r *Partition) reached() int64 { return *r.Offset + r.Finished }

// recordsEnd returns the offset after the last plain or committed record. End must be known.
func (r *Partition) recordsEnd() int64 { return *r.End - r.Markers }

func (r *Partition) hasLag() bool { return isPositive(r.Lag) }

func (r *Partition) awaitsFirstCommit() bool { return r.Uncommitted && !r.Commitless }

func isPositive(lag *int64) bool { return lag != nil && *lag > 0 }

// isGone reports whether a lag is known, and leaves nothing to read.
func isGone(lag *int64) bool { return lag != nil && *lag <= 0 }
