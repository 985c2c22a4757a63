package coordinator

import "time"

// Record is one that a machine wants appended. A nil Value is a tombstone.
type Record struct {
	Key   []byte
	Value []byte
}

// Machine is the state of one partition of a coordinator topic. It does no I/O, reads
// no clock, and is used by one goroutine at a time.
type Machine interface {
	// Apply takes in the record at an offset. What follows sees it at once. A record
	// that cannot be understood is the machine's to count and to pass over. key and
	// value are not to be kept.
	Apply(offset int64, key, value []byte)

	// Load is Apply for a record that was in the log before. The load reports each error as a BadRecord.
	Load(offset int64, key, value []byte) error

	// Committed tells the high watermark: what was applied below it is shown to readers
	// from now on.
	Committed(offset int64)

	// Revert undoes what was applied at and after an offset, because it could not be
	// appended.
	Revert(offset int64)
}

// Result is what a request makes of a machine.
type Result struct {
	// Records are appended together, or not at all.
	Records []Record

	// Barrier has a request without records wait, too, until all that was appended
	// before it is committed.
	Barrier bool

	// Timers are set, or, with a zero time, canceled.
	Timers []Timer

	// Once says that the operation has changed the machine directly, so that it must not run
	// again. Its call ends and its timers are set at once, whatever becomes of its records.
	// The following fields require Once.
	Once bool

	// Release ends calls of Runtime.Hold.
	Release []*Call

	// Written runs on the partition's goroutine when Records are committed or have failed,
	// unless the partition has ended. After ErrTimedOut they may still be committed.
	Written func(err error, now time.Time) Result
}

// Timer is an event of the future, for Options.OnTimer. A later timer of the same key
// takes its place. It is set once the records of its Result are appended, and what is
// set is forgotten when the partition is resigned. The key cannot be empty.
type Timer struct {
	Key string
	At  time.Time
}
