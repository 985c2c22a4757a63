package coordinator

import (
	"container/heap"
	"time"
)

// timers are what is set, by key and by time.
type timers struct {
	byKey map[string]*timer
	queue timerQueue
	count uint64
}

type timer struct {
	Timer
	order uint64 // of setting: what is due at the same time fires in this order
	index int
}

// set takes in a timer: it replaces the one of its key, or cancels it if it has no time.
func (t *timers) set(next Timer) {
	old := t.byKey[next.Key]
	switch {
	case next.At.IsZero() && old == nil:
	case next.At.IsZero():
		heap.Remove(&t.queue, old.index)
		delete(t.byKey, next.Key)
	case old == nil:
		if t.byKey == nil {
			t.byKey = map[string]*timer{}
		}
		t.count++
		fresh := &timer{Timer: next, order: t.count}
		t.byKey[next.Key] = fresh
		heap.Push(&t.queue, fresh)
	default:
		t.count++
		old.At, old.order = next.At, t.count
		heap.Fix(&t.queue, old.index)
	}
}

func (t *timers) isSet(key string) bool { return t.byKey[key] != nil }

// due takes out the next timer whose time has come.
func (t *timers) due(now time.Time) (Timer, bool) {
	if len(t.queue) == 0 || t.queue[0].At.After(now) {
		return Timer{}, false
	}
	first := heap.Pop(&t.queue).(*timer)
	delete(t.byKey, first.Key)
	return first.Timer, true
}

// next is when the next timer fires; zero if there is none.
func (t *timers) next() time.Time {
	if len(t.queue) == 0 {
		return time.Time{}
	}
	return t.queue[0].At
}

// timerQueue implements heap.Interface.
type timerQueue []*timer

func (q timerQueue) Len() int { return len(q) }

func (q timerQueue) Less(i, j int) bool {
	if !q[i].At.Equal(q[j].At) {
		return q[i].At.Before(q[j].At)
	}
	return q[i].order < q[j].order
}

func (q timerQueue) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].index, q[j].index = i, j
}

func (q *timerQueue) Push(x any) {
	t := x.(*timer)
	t.index = len(*q)
	*q = append(*q, t)
}

func (q *timerQueue) Pop() any {
	last := len(*q) - 1
	t := (*q)[last]
	(*q)[last] = nil
	*q = (*q)[:last]
	return t
}
