package share

import (
	"iter"
	"sort"
)

// A span gives a value to the offsets from first to last. The spans of a list ascend and do not
// overlap. No function here changes a list's spans, except that join extends the last.
type span[T comparable] struct {
	first, last int64
	v           T
}

func (s span[T]) len() int64 { return s.last - s.first + 1 }

// join appends s to list, and merges it with an equal neighbour. It skips an empty span.
func join[T comparable](list []span[T], s span[T]) []span[T] {
	if s.last < s.first {
		return list
	}
	if n := len(list) - 1; n >= 0 && list[n].last+1 == s.first && list[n].v == s.v {
		list[n].last = s.last
		return list
	}
	return append(list, s)
}

// within yields the parts of list that lie between two offsets, both included.
func within[T comparable](list []span[T], first, last int64) iter.Seq[span[T]] {
	return func(yield func(span[T]) bool) {
		i := sort.Search(len(list), func(i int) bool { return list[i].last >= first })
		for ; first <= last && i < len(list) && list[i].first <= last; i++ {
			if !yield(span[T]{max(list[i].first, first), min(list[i].last, last), list[i].v}) {
				return
			}
		}
	}
}

// covering is like within, and yields the zero value for the offsets that list lacks.
func covering[T comparable](list []span[T], first, last int64) iter.Seq[span[T]] {
	return func(yield func(span[T]) bool) {
		next := first
		for s := range within(list, first, last) {
			if s.first > next && !yield(span[T]{first: next, last: s.first - 1}) || !yield(s) {
				return
			}
			next = s.last + 1
		}
		if next <= last {
			yield(span[T]{first: next, last: last})
		}
	}
}

// maxOffset is above any offset of a log, and leaves room to add to it.
const maxOffset = 1 << 62

// overlay returns a new list from an offset on, in which top replaces the same offsets of base.
func overlay[T comparable](base, top []span[T], from int64) []span[T] {
	out := make([]span[T], 0, len(base)+len(top)+1)
	for t := range within(top, from, maxOffset) {
		for s := range within(base, from, t.first-1) {
			out = join(out, s)
		}
		out, from = join(out, t), t.last+1
	}
	for s := range within(base, from, maxOffset) {
		out = join(out, s)
	}
	return out
}

// A state is that of a record. The values are Kafka's.
type state int8

const (
	available    state = iota
	acquired           // never stored
	acknowledged       // final
	archiving          // given up, but not yet in the dead-letter topic
	archived           // final
)

// A mark is what is stored about a record. The zero value is that of an undelivered one.
type mark struct {
	state      state
	deliveries int16
}

func (m mark) finished() bool { return m.state == acknowledged || m.state == archived }

// advance moves a start offset over the finished spans at the front of list.
func advance[T interface {
	comparable
	finished() bool
}](start int64, list []span[T]) (int64, []span[T]) {
	for len(list) > 0 && list[0].first == start && list[0].v.finished() {
		start, list = list[0].last+1, list[1:]
	}
	return start, list
}
