package consumer

import (
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets"
)

// This file decides where a partition with a committed offset starts. It does no I/O.

// startAt is where a delivery begins, and what is committed for it.
type startAt struct {
	from      int64
	epoch     int32 // in which the log had reached from
	committed offsets.Position
	outside   bool // the log does not have the committed offset, or has it for another record
	skipsNone bool // from is the start of the log, or the group has no offset that a loss could concern
	// These are the epochs of the records before from, and before the committed offset.
	after, committedEpoch offsets.Epoch
}

// startFacts is what the stores and the partition's broker have said.
type startFacts struct {
	committed   offsets.Fetched
	first, last logOffset // the bounds of the log
	stable      int64     // where Largest starts
	check       epochCheck
	mark        *keys.LostLog // or nil
	reset       Reset
}

// A startCause says why a partition starts where it does.
type startCause int

const (
	atCommit     startCause = iota
	atLoss                  // new records have the lost offsets, so it does not matter where the log ends now
	atOtherStore            // the smaller offset of a dual commit
	byReset
)

func (f startFacts) choose() (startAt, startCause) {
	at := startAt{epoch: f.last.epoch, committed: f.committed.Position, committedEpoch: f.committed.Epoch}
	why := f.chooseFrom(&at)
	if at.from == f.check.offset && f.check.asked != (offsets.Epoch{}) && why != byReset {
		at.epoch = f.check.asked.Number() // The client asks again, and unlike checkEpochs it refuses a deposed leader.
	}
	at.outside = why == atLoss || at.from != f.committed.Offset
	at.skipsNone = at.from == f.first.offset
	return at, why
}

// chooseFrom sets at.from and at.after.
func (f startFacts) chooseFrom(at *startAt) startCause {
	offset, check := f.committed.Offset, f.check
	diverges := check.end >= 0 && check.end < offset
	// An older copy of a log goes on in the same epoch. New records then move that epoch's end, and only a
	// mark tells where the loss began.
	isOpen := check.epoch == offsets.EpochOf(f.last.epoch)
	shownByEpoch := diverges && !isOpen
	shownByMark := f.mark != nil && f.mark.End < offset && f.mark.End <= f.last.offset
	switch {
	case shownByMark && (!shownByEpoch || f.mark.End < min(check.end, check.offset)):
		at.from = max(f.mark.End, f.first.offset)
		return atLoss
	case shownByEpoch:
		// The check may be of the smaller offset of a half commit. Nothing proves the records after that one.
		at.from = max(min(check.end, check.offset), f.first.offset)
		if at.from <= check.end {
			at.after = check.epoch
		}
		return atLoss
	case check.confirms(offset) && offset >= f.first.offset:
		// The leader has the record, even if its high watermark lags after an election.
		at.from, at.after = offset, check.asked
		return atCommit
	case f.inLog(offset):
		at.from = offset
		return atCommit
	case f.committed.Smaller != nil && f.inLog(*f.committed.Smaller) && !(diverges && check.offset == offset):
		at.from = *f.committed.Smaller
		return atOtherStore
	case f.reset == Largest:
		at.from = f.stable
	default:
		at.from = f.first.offset
	}
	return byReset
}

func (f startFacts) inLog(offset int64) bool {
	return offset >= f.first.offset && offset <= f.last.offset
}

// coveredFrom returns the offset that counts when the start is compared with a mark.
func (at startAt) coveredFrom() int64 {
	if at.skipsNone {
		return 0
	}
	return at.from
}
