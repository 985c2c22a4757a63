package access

import (
	"hash/maphash"
	"strings"
	"sync/atomic"
)

// These bound the memory of recent decisions to about 2 MB.
const (
	recentSlots   = 4096
	maxRecentName = 256
)

type question struct {
	client   Client
	op       Operation
	resource Resource
}

type answer struct {
	question
	version uint64 // of the Table, from before the decision
	Decision
}

// recent keeps the latest decision for each hash of a question. Clients ask the same with every
// request, and a walk through many similar names misses the processor's cache at each step.
type recent struct {
	seed  maphash.Seed
	slots [recentSlots]atomic.Pointer[answer]
}

// decideRepeated is Decide for a question that is likely to come again. It allocates only for a new one.
func (t *Table) decideRepeated(c Client, op Operation, r Resource) Decision {
	if len(r.Name) > maxRecentName {
		return t.Decide(c, op, r)
	}
	q, version := question{c, op, r}, t.Version()
	slot := &t.recent.slots[maphash.Comparable(t.recent.seed, q)%recentSlots]
	if a := slot.Load(); a != nil && a.version == version && a.question == q {
		return a.Decision
	}
	q.resource.Name = strings.Clone(r.Name) // it may be part of a large request
	a := &answer{q, version, t.Decide(c, op, r)}
	slot.Store(a)
	return a.Decision
}
