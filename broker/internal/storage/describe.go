package storage

import (
	"cmp"
	"slices"
)

// EpochEnd is where a leader epoch ended in the log: the largest epoch up to the given
// one that the log has, and the offset at which the next one begins, or the end of the
// log. led is the epoch under which the partition is led now, which begins at the end
// as long as nothing was written in it. For an epoch that is not known yet both are -1;
// for one from before the log began the offset is where that begins.
func (l *Log) EpochEnd(epoch, led int32) (known int32, end int64) {
	l.mu.Lock()
	list, end := l.epochs, l.end.Load()
	l.mu.Unlock() // the list is replaced as a whole
	if led > list.latest() {
		list = list.with(led, end)
	}
	return list.endOf(epoch, end)
}

// endOf is EpochEnd for a log that ends at end.
func (e epochs) endOf(epoch int32, end int64) (int32, int64) {
	if epoch < 0 || epoch > e.latest() {
		return -1, -1
	}
	after := slices.IndexFunc(e, func(entry epochStart) bool { return entry.epoch > epoch })
	switch {
	case after < 0:
		return e.latest(), end
	case after == 0:
		return epoch, e[0].start
	}
	return e[after-1].epoch, e[after].start
}

// ProducerState is what a log remembers of an idempotent producer.
type ProducerState struct {
	ID            int64
	Epoch         int16
	LastSequence  int32 // -1 if it has no batch in this epoch
	LastTimestamp int64 // of its last batch or marker, milliseconds since 1970

	InTransaction    bool
	TransactionStart int64 // the first offset of its open transaction, if it has one
}

func (known *producer) describe() ProducerState {
	s := ProducerState{ID: known.id, Epoch: known.epoch, LastSequence: -1, LastTimestamp: known.seen}
	if known.n > 0 {
		last := &known.batches[known.n-1]
		s.LastSequence = last.lastSequence
		if last.base > known.marker {
			s.LastTimestamp = last.timestamp
		}
	}
	if known.open {
		s.InTransaction, s.TransactionStart = true, known.first
	}
	return s
}

// Producers are the idempotent producers that are remembered, by id.
func (l *Log) Producers() []ProducerState {
	l.mu.Lock()
	list := make([]ProducerState, 0, len(l.producers.byID))
	for _, p := range l.producers.byID {
		list = append(list, p.describe())
	}
	l.mu.Unlock()
	slices.SortFunc(list, func(a, b ProducerState) int { return cmp.Compare(a.ID, b.ID) })
	return list
}
