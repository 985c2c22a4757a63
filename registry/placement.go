package registry

import (
	"hash/fnv"
	"slices"
)

// Place assigns the partitions of a new topic to brokers, which must not be empty. It goes
// round the brokers in order of their ids. The first broker depends on the topic's name, so
// that topics with one partition are spread too. The result depends only on the arguments.
func Place(topic string, partitions int32, brokers []int32) map[int32][]int32 {
	return PlaceMore(topic, nil, partitions, brokers)
}

// PlaceMore returns the replicas of the partitions that must be added to placed to reach
// total. Each new partition goes to the broker with the fewest partitions of the topic; on a
// tie, to the next one in order of ids. It never goes to the broker of the previous partition,
// unless there is no other. With unchanged brokers this continues the pattern of [Place]. A
// new broker is preferred until it has as many partitions as the others, and a broker that is
// not in brokers gets none.
func PlaceMore(topic string, placed map[int32][]int32, total int32, brokers []int32) map[int32][]int32 {
	ids := slices.Clone(brokers)
	slices.Sort(ids)
	ids = slices.Compact(ids)
	load := make(map[int32]int, len(ids))
	for _, replicas := range placed {
		load[replicas[0]]++
	}
	h := fnv.New32a()
	h.Write([]byte(topic))
	next := int(h.Sum32() % uint32(len(ids))) // where the search begins
	before := int32(-1)
	from := int32(len(placed))
	if from > 0 {
		before = placed[from-1][0]
		at, found := slices.BinarySearch(ids, before)
		if found {
			at++
		}
		next = at % len(ids)
	}
	more := make(map[int32][]int32, max(total-from, 0))
	for p := from; p < total; p++ {
		at := leastLoaded(ids, load, next, before)
		before = ids[at]
		load[before]++
		next = (at + 1) % len(ids)
		more[p] = []int32{before}
	}
	return more
}

// leastLoaded returns the index of the broker with the lowest load. It starts at next, wraps
// around, and skips except unless that is the only broker.
func leastLoaded(ids []int32, load map[int32]int, next int, except int32) int {
	best := -1
	for i := range ids {
		at := (next + i) % len(ids)
		if ids[at] == except && len(ids) > 1 {
			continue
		}
		if best < 0 || load[ids[at]] < load[ids[best]] {
			best = at
		}
	}
	return best
}
