package consumer

import (
	"sync"
	"sync/atomic"
	"unsafe"
)

// A record points into its batch, and shares one allocation with its neighbours. So a held record keeps
// far more memory alive than MaxBufferedBytes counts for it. Hold cannot mend that, because the application
// may be reading the record and its neighbours. Nor may the partition wait for that memory, because the
// application may need further records before it finishes any. So the consumer counts what held records keep
// alive. While that exceeds a budget, each new record is a copy that shares nothing.

const (
	// pinnedShare is the part of MaxTotalBytes that makes the budget. It lets an application that finishes
	// its records soon do without copies.
	pinnedShare = 8
	// slabBytes is what one record takes in the slabs of its batch.
	slabBytes = int64(unsafe.Sizeof(Record{}) + unsafe.Sizeof(ticket{}))
)

// pinBudget counts the memory that the held records of a consumer keep alive.
type pinBudget struct {
	limit int64
	used  atomic.Int64
}

func (b *pinBudget) isSpent() bool { return b.used.Load() > b.limit }

// A pin is the memory that some records keep alive together: a fetch without compression, a decompressed
// batch, or what a batch of NewBatch was read from. It counts while any of those records is held. The nil
// pin is that of a copy.
type pin struct {
	bytes atomic.Int64 // grows while records are added

	mu      sync.Mutex
	holds   int
	charged int64 // to the budget
}

func newPin(bytes int64) *pin {
	p := new(pin)
	p.bytes.Store(bytes)
	return p
}

// addHolds counts a hold that begins with 1, and one that ends with -1.
func (p *pin) addHolds(n int, budget *pinBudget) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.holds += n
	var due int64
	if p.holds > 0 {
		due = p.bytes.Load()
	}
	if due != p.charged {
		budget.used.Add(due - p.charged)
		p.charged = due
	}
}

// pinOfBatch returns the pin of a batch that has just been opened. Unless it was decompressed, it is a part of its fetch.
func pinOfBatch(fetch *pin, decompressed int64, records int) *pin {
	slabs := int64(records) * slabBytes
	if decompressed > 0 {
		return newPin(decompressed + slabs)
	}
	fetch.bytes.Add(slabs)
	return fetch
}

// A pinSum is the pin of a batch of NewBatch. Batches that are read from the same memory each count all of it.
type pinSum struct {
	pin
	last      *pin // of the newest record
	lastBytes int64
}

// add notes that the batch has got records with that pin.
func (s *pinSum) add(p *pin) {
	if p == nil {
		return
	}
	if p != s.last {
		s.last, s.lastBytes = p, 0
	}
	bytes := p.bytes.Load()
	s.bytes.Add(bytes - s.lastBytes)
	s.lastBytes = bytes
}
