package api

import (
	"github.com/muster-io/muster/broker/internal/messageset"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// What Fetch 0-3 have of their own. Their clients get message sets, which are made of
// record batches by package messageset.

// magic returns the format that the client reads.
func (f *fetching) magic() int8 {
	switch {
	case f.version >= fetchRecordBatches:
		return recordbatch.Magic
	case f.version >= fetchMagic1:
		return messageset.Magic1
	}
	return messageset.Magic0
}

// readOld adds to the response messages for which it has room. Clients of versions 0 to 2
// know by a piece of a message that theirs is too small; version 3 gets the first one whole.
func (f *fetching) readOld(part *fetchPart, room int) {
	w := messageset.Wanted{Magic: f.magic(), Offset: part.next, MaxBytes: room}
	w.Pieces = f.version < fetchWholeMessages
	w.Whole = !w.Pieces && f.bytes == 0
	set, err := f.h.oldMessages(part.p, w)
	if err != nil && part.bytes > 0 {
		f.full = true // the client is told when it comes back for what follows
		return
	}
	if err != nil {
		f.fail(part, err)
		return
	}
	part.next = set.Next
	part.out.RecordBatches = append(part.out.RecordBatches, set.Messages...)
	part.bytes += len(set.Messages)
	f.bytes += len(set.Messages)
	f.full = f.full || set.Cut
}

// oldMessages reads on where there is nothing for an old client, until there is.
func (h *handlers) oldMessages(p partition.Partition, w messageset.Wanted) (messageset.Set, error) {
	for {
		batches, err := p.Read(w.Offset, max(w.MaxBytes, 1))
		if err != nil || len(batches) == 0 {
			return messageset.Set{Next: w.Offset}, err
		}
		h.converting <- struct{}{}
		set, err := messageset.FromBatches(batches, w)
		<-h.converting
		if err != nil || len(set.Messages) > 0 || set.Cut {
			return set, err
		}
		w.Offset = set.Next
	}
}
