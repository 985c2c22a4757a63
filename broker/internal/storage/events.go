package storage

import (
	"fmt"
	"time"
)

// Listener is told what a log does beyond appending and reading. Every function
// may be nil. They are called on the log's own paths, with its locks held: they
// must be quick, and not call the log.
type Listener struct {
	Recovered        func(Recovery)
	Lost             func(why string) // records may be lost, so a new leader epoch begins
	SegmentRolled    func(SegmentRolled)
	Appended         func(Stored)
	Repaired         func(Repaired)
	Synced           func(Synced)
	Compacted        func(Compacted)
	AppendUndone     func(AppendUndone)
	Full             func(DiskFull)   // once, until there is room again
	RoomAgain        func(dir string) // after Full
	BatchUndecodable func(BatchUndecodable)
	Failed           func(*FailedError)
}

// Recovery tells what was found when a log was opened.
type Recovery struct {
	Dir         string
	Clean       bool  // it had been closed properly: nothing had to be scanned
	Segment     int64 // base offset of the newest segment
	ValidOffset int64 // the offset after the last good batch
	BytesCut    int64 // after it; never acknowledged, or in the journal
	FromJournal int64 // bytes that the journal had beyond the log's own end
	Reason      string
}

func (r Recovery) String() string {
	switch {
	case r.FromJournal > 0:
		return fmt.Sprintf("%s: %d bytes brought back from the journal, ends at offset %d: %s", r.Dir, r.FromJournal, r.ValidOffset, r.Reason)
	case r.Clean:
		return fmt.Sprintf("%s: closed properly, ends at offset %d", r.Dir, r.ValidOffset)
	case r.BytesCut == 0:
		return fmt.Sprintf("%s: not closed properly, nothing lost, ends at offset %d", r.Dir, r.ValidOffset)
	}
	return fmt.Sprintf("%s: not closed properly, %d bytes cut from segment %d after offset %d: %s",
		r.Dir, r.BytesCut, r.Segment, r.ValidOffset, r.Reason)
}

// SegmentRolled tells that a segment is full and the next one begins.
type SegmentRolled struct {
	Dir       string
	Sealed    int64 // base offsets
	Active    int64
	SizeBytes int64 // of the sealed one
}

func (i SegmentRolled) String() string {
	return fmt.Sprintf("%s: segment %d sealed with %d bytes, segment %d begins", i.Dir, i.Sealed, i.SizeBytes, i.Active)
}

// Repaired tells that a file that can be made again was missing or damaged.
type Repaired struct {
	Dir    string
	What   string
	Reason string
}

func (i Repaired) String() string {
	return fmt.Sprintf("%s: %s made again: %s", i.Dir, i.What, i.Reason)
}

// Stored tells of batches that were appended; duplicates are not.
type Stored struct {
	Dir      string
	From, To int64
	Bytes    int
}

func (i Stored) String() string {
	return fmt.Sprintf("%s: %d bytes from offset %d to %d", i.Dir, i.Bytes, i.From, i.To)
}

// Synced tells how far one sync has moved the durable offset, and how long the
// disk took for it.
type Synced struct {
	Dir      string
	From, To int64
	Took     time.Duration
}

func (i Synced) String() string {
	return fmt.Sprintf("%s: durable from %d to %d in %s", i.Dir, i.From, i.To, i.Took)
}

// AppendUndone tells that an append found no room, and was taken back.
type AppendUndone struct {
	Dir    string
	Offset int64
	Err    error
}

func (i AppendUndone) String() string {
	return fmt.Sprintf("%s: append at offset %d taken back: %v", i.Dir, i.Offset, i.Err)
}

// DiskFull tells that a log refuses appends since the disk has no room for them.
type DiskFull struct {
	Dir string
	Err error
}

func (i DiskFull) String() string { return fmt.Sprintf("%s: no room: %v", i.Dir, i.Err) }

// BatchUndecodable tells that a look-up by time could not read the records of a
// compressed batch, and took the batch for its first record.
type BatchUndecodable struct {
	Dir    string
	Offset int64
	Err    error
}

func (i BatchUndecodable) String() string {
	return fmt.Sprintf("%s: records of the batch at offset %d cannot be read: %v", i.Dir, i.Offset, i.Err)
}

// JournalListener is told what a journal does. Every function may be nil. They are called
// on the journal's paths: they must be quick, and not call it.
type JournalListener struct {
	Synced      func(JournalSynced)
	Full        func(JournalFull)
	Torn        func(JournalTorn)
	FileRemoved func(file string)
	FileKept    func(JournalKept)
	Failed      func(*FailedError)
}

// JournalSynced tells of one sync for many logs, and how long the disk took for it.
type JournalSynced struct {
	Dir           string
	Logs, Appends int
	Bytes         int
	Took          time.Duration
}

func (i JournalSynced) String() string {
	return fmt.Sprintf("%s: %d appends of %d logs, %d bytes durable in %s", i.Dir, i.Appends, i.Logs, i.Bytes, i.Took)
}

// JournalFull tells that the journal's disk has no room: its logs are synced one by one.
type JournalFull struct {
	Dir string
	Op  string
	Err error
}

func (i JournalFull) String() string {
	return fmt.Sprintf("%s: %s found no room, its logs are synced themselves: %v", i.Dir, i.Op, i.Err)
}

// JournalTorn tells that the newest file ended in a frame that a crash had cut off.
type JournalTorn struct {
	File     string
	Position int64
	BytesCut int64
	Reason   string
}

func (i JournalTorn) String() string {
	return fmt.Sprintf("%s: %d bytes cut at position %d: %s", i.File, i.BytesCut, i.Position, i.Reason)
}

// JournalKept tells that a file could not be removed.
type JournalKept struct {
	File string
	Err  error
}

func (i JournalKept) String() string { return fmt.Sprintf("%s cannot be removed: %v", i.File, i.Err) }

func tell[T any](f func(T), info T) {
	if f != nil {
		f(info)
	}
}
