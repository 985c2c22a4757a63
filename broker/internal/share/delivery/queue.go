package delivery

import (
	"container/list"
	"sync"

	"github.com/muster-io/muster/internal/base/pause"
)

// A queue has the fetches that wait at a share-partition, in the order of their arrival. Only the
// first is woken, and it wakes the next when it leaves. So members take turns, and one new record
// does not wake a thousand of them.
type queue struct {
	mu      sync.Mutex
	waiting list.List // of chan struct{}
}

func (q *queue) enter(wake chan struct{}) *list.Element {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waiting.PushBack(wake)
}

func (q *queue) isFirst(e *list.Element) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waiting.Front() == e
}

func (q *queue) leave(e *list.Element) {
	q.mu.Lock()
	first := q.waiting.Front() == e
	q.waiting.Remove(e)
	q.mu.Unlock()
	if first {
		q.wake()
	}
}

func (q *queue) wake() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if e := q.waiting.Front(); e != nil {
		pause.Signal(e.Value.(chan struct{}))
	}
}
