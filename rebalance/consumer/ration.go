package consumer

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
)

// A broker sends at least one whole batch, so a consumer that fetched each partition whose queue is empty would
// grow with its partitions. A stream delivers one record at a time, and needs no batch of each. So:
//
//  1. Memory is scarce from when the budget is exceeded until a quarter of it is free again.
//  2. While memory is scarce, a stream is fetched only until it has its allowance. Batches that are set aside,
//     because their partition waits for something other than the stream, do not count. So no partition starves
//     another stream, or the rest of its own.
//  3. While memory is scarce, paused partitions are not fetched. Once the batches that are set aside fill the
//     budget by themselves, a partition that is paused drops its batches, and fetches them again at Resume.
//  4. When fetching goes on, the partitions that have waited longest come first.
//  5. A stream that is slow, but not blocked, may need many minutes for what it holds, and its other partitions would
//     stall. So at each review after which it has delivered, its empty partitions may fetch two more allowances.
//     Only such a stream can grow to one batch for each partition.
//
// With NewBatch all partitions deliver at once, so only their queues limit them.

// An intake counts the bytes that one stream can deliver next: fetched and decompressed batches, unless they are set aside.
type intake struct {
	bytes atomic.Int64
	// full is set while the stream is not fetched, which lasts until bytes has fallen to lowMark.
	full    atomic.Bool
	lowMark atomic.Int64

	delivered atomic.Bool // is set after each turn of a partition, and cleared by each review
	// The loop owns these fields.
	reviewed bool  // the stream has been full since the last review
	ceiling  int64 // up to these bytes, the empty partitions of a full stream are fetched
}

// reviewInterval is the time between the reviews of the fifth rule.
const reviewInterval = time.Second

// review applies the fifth rule. What a stream has delivered before it was full does not show that it is not blocked.
func (in *intake) review(allowance int64) {
	if delivered := in.delivered.Swap(false); delivered && in.reviewed {
		in.ceiling = in.bytes.Load() + 2*allowance
	}
	in.reviewed = true
}

// admits reports whether a partition of the stream may be fetched while memory is scarce.
func (in *intake) admits(q *queue) bool {
	onCredit := in.bytes.Load() < in.ceiling && q.isEmpty()
	return !in.full.Load() || onCredit
}

func (in *intake) hasRunLow() bool { return in.full.Load() && in.bytes.Load() <= in.lowMark.Load() }

// allowance returns what each of so many streams may fetch while memory is scarce.
func (b *budget) allowance(streams int) int64 { return b.limit / 8 / int64(max(streams, 1)) }

func (b *budget) hasRecovered() bool {
	return b.scarce.Load() && b.bytes.Load() <= b.limit-b.limit/4
}

// ration returns the active partitions that must not be fetched for lack of memory.
func (r *reading) ration() map[topicNumber]bool {
	all := &r.f.d.buffered
	wasScarce := all.scarce.Load()
	staysScarce := wasScarce && !all.hasRecovered()
	scarce := all.over() || staysScarce
	staysPlenty := !scarce && !wasScarce
	if staysPlenty || r.f.d.c.batcher != nil {
		return nil
	}
	all.scarce.Store(scarce)
	intakes := map[*intake]bool{}
	for _, s := range r.active {
		intakes[s.o.queue.intake] = true
	}
	allowance := all.allowance(len(intakes))
	reviews := scarce && r.reviewIsDue()
	for in := range intakes {
		staysFull := in.full.Load() && !in.hasRunLow()
		in.lowMark.Store(allowance / 2)
		hasEnough := staysFull || in.bytes.Load() > allowance
		in.full.Store(scarce && hasEnough)
		r.f.wakeIfLow(in) // a worker may have looked just before the stores
		if !in.full.Load() {
			in.reviewed = false
			in.ceiling = 0
		} else if reviews {
			in.review(allowance)
		}
	}
	if !scarce {
		return nil
	}
	rationed := map[topicNumber]bool{}
	for tn, s := range r.active {
		if !s.o.queue.intake.admits(s.o.queue) || s.o.isPaused() {
			rationed[tn] = true
		}
	}
	return rationed
}

// reviewIsDue reports whether a review is due, and then makes the loop wake for the next one.
func (r *reading) reviewIsDue() bool {
	if time.Since(r.reviewedAt) < reviewInterval {
		return false
	}
	r.reviewedAt = time.Now()
	time.AfterFunc(reviewInterval, func() { pause.Signal(r.f.wake) })
	return true
}

// mayPoll returns false while all partitions are rationed. The client has already asked for the next response, and a
// poll would drop it. The broker counts that response as a partition's turn, so the partition would miss a round.
func (r *reading) mayPoll() bool { return len(r.rationed) == 0 || len(r.rationed) < len(r.active) }

// wakeIfLow wakes the loop if a stream that is rationed may be fetched again.
func (f *fetcher) wakeIfLow(in *intake) {
	if in.hasRunLow() || f.d.buffered.hasRecovered() {
		pause.Signal(f.wake)
	}
}

// setAside says whether the worker waits for something other than its stream.
func (o *delivery) setAside(aside bool) {
	o.queue.setAside(aside)
	o.d.fetch.wakeIfLow(o.queue.intake)
}

// dropIfPaused applies the third rule. It reports whether the batches of that fetch are no longer wanted.
func (o *delivery) dropIfPaused(fetch uint64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	all := &o.d.buffered
	crowded := o.d.c.batcher == nil && all.aside.Load() > all.limit
	if crowded && o.paused && fetch >= o.floor {
		o.floor = max(o.floor, o.d.fetch.park(o))
		o.dropped = o.floor
	}
	return fetch < o.floor
}

// pause starts or ends the application's pause.
func (o *delivery) pause(on bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.paused = on
	o.signal()
	if !on && o.dropped > 0 && o.dropped == o.floor { // otherwise a seek or a retry has started a fetch
		o.floor = max(o.floor, o.d.fetch.add(o, o.position))
	}
	if o.d.buffered.scarce.Load() {
		pause.Signal(o.d.fetch.wake)
	}
}

// noteServed notes that the partition has got batches. Only the loop calls it.
func (f *fetcher) noteServed(o *delivery) {
	f.served++
	o.servedAt.Store(f.served)
}

func (f *fetcher) noteReturning(numbers map[string][]int32) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for topic, list := range numbers {
		for _, number := range list {
			f.returning[topicNumber{topic, number}] = true
		}
	}
}

// takeReturning reports whether a request is the first for one of its partitions since that was rationed; mu must be held.
func (f *fetcher) takeReturning(numbers map[string][]int32) bool {
	before := len(f.returning)
	if before == 0 {
		return false
	}
	for topic, list := range numbers {
		for _, number := range list {
			delete(f.returning, topicNumber{topic, number})
		}
	}
	return len(f.returning) < before
}

// orderFetch is the client's kgo.PreferLagFn. A broker fills its response in the order of the request, and the client's
// own order would pass over the same partitions in each round, because it drops the response that meets a pause.
func (f *fetcher) orderFetch(_ map[string]map[int32]int64, topics []string, numbers map[string][]int32) ([]string, map[string][]int32) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.takeReturning(numbers) { // within a fetch session, the broker lets the partitions take turns
		return nil, nil
	}
	type turn struct {
		number   int32
		servedAt uint64
	}
	var turns []turn
	latest := make(map[string]uint64, len(topics))
	for topic, list := range numbers {
		turns = turns[:0]
		for _, number := range list {
			t := turn{number: number}
			if s, wanted := f.want[topicNumber{topic, number}]; wanted {
				t.servedAt = s.o.servedAt.Load()
			}
			turns = append(turns, t)
		}
		slices.SortFunc(turns, func(a, b turn) int { return cmp.Compare(a.servedAt, b.servedAt) })
		for i, t := range turns {
			list[i], latest[topic] = t.number, t.servedAt
		}
	}
	slices.SortFunc(topics, func(a, b string) int { return cmp.Compare(latest[a], latest[b]) })
	return topics, numbers
}
