package consumer

import (
	"cmp"
	"slices"

	"github.com/muster-io/muster/registry"
)

func (f *fetcher) noteReturning(list []*delivery) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, o := range list {
		f.returning[o.number()] = true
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
			delete(f.returning, registry.TopicPartition{Topic: topic, Number: number})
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
	f.d.turns.mu.Lock()
	defer f.d.turns.mu.Unlock()
	type turn struct {
		number int32
		rank   uint64
	}
	var turns []turn
	latest := make(map[string]uint64, len(topics))
	for topic, list := range numbers {
		turns = turns[:0]
		for _, number := range list {
			t := turn{number: number}
			if s, wanted := f.want[registry.TopicPartition{Topic: topic, Number: number}]; wanted {
				t.rank = s.o.seat.Rank()
			}
			turns = append(turns, t)
		}
		slices.SortFunc(turns, func(a, b turn) int { return cmp.Compare(a.rank, b.rank) })
		for i, t := range turns {
			list[i], latest[topic] = t.number, t.rank
		}
	}
	slices.SortFunc(topics, func(a, b string) int { return cmp.Compare(latest[a], latest[b]) })
	return topics, numbers
}
