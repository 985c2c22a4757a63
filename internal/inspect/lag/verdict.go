package lag

import (
	"time"

	"github.com/muster-io/muster/registry"
)

// A Verdict is what a Judge has learned about a group. A zero time stands for none or unknown.
type Verdict struct {
	Trend      Trend
	Observed   time.Time // of the first sample
	LastCommit time.Time
	ByJob      bool // the last commit came from a client without membership

	Stalls  []Stall // of the partitions that have an owner, in the order of the sample
	Silence Silence

	// Unread has the oldest unread record of each partition with lag, in the order of the sample.
	Unread []Unread
	// Oldest is the index of the oldest of those in the topics that the members read, or -1.
	Oldest int

	FallingSince time.Time // set once the group is falling behind for good
	TroughsRise  bool      // those of some partition do
	Slowest      *Slowest  // nil unless the group is falling behind
	CaughtUpAt   time.Time // about when a group that is catching up will have no lag
}

// A Trend says how a group's lag develops. It is empty while that is unknown.
type Trend string

// The trends. Package groups exports them, and their texts are in the output of tools.
const (
	CaughtUp      Trend = "caught up"
	KeepingUp     Trend = "keeping up"
	CatchingUp    Trend = "catching up"
	FallingBehind Trend = "falling behind"
	StandingStill Trend = "standing still"
)

// A Stall is a partition that is owned, behind, and not moving.
type Stall struct {
	Topic     string
	Partition int32
	Offset    int64
	Lag       int64
	Member    string
	Since     time.Time
	// NeverCommitted means that Offset is where the log ended when the partition was first owned.
	NeverCommitted bool
}

// Silence is what is known of the partitions that get no commits, whether or not they have an owner now.
// Its lists are sorted.
type Silence struct {
	Stalls   []Stall              // also those whose owner has just left
	Deserted []Stall              // that were never committed, and whose members have all left
	Overdue  []registry.Partition // that nobody commits, in a group whose job commits others
	Doubt    Doubt
}

// A Doubt is a reason why a group may or may not be well. The greatest one counts.
type Doubt int

// The doubts.
const (
	NoDoubt      Doubt = iota
	LeftEarly          // the members left without a commit while records arrived
	DroppedTopic       // a job no longer commits some of its topics
	Expired            // all records after some committed offsets have been deleted
)

// Unread tells since when the record at a partition's committed offset has waited.
type Unread struct {
	Topic     string
	Partition int32
	Since     time.Time
	AtLeast   bool // the Judge has not seen the record arrive, so it may be much older
}

// Slowest is the partition that is furthest behind.
type Slowest struct {
	Topic     string
	Partition int32
	Member    string // that owns it; empty for none
	Lag       int64
	Cause     string
}

// The causes of falling behind. Package groups exports and explains them.
const (
	SlowPartition = "partition"
	SlowMember    = "member"
	SlowTopic     = "topic"
	SlowGroup     = "group"
)
