package rebalance

import (
	"cmp"
	"slices"

	"github.com/muster-io/muster/registry"
)

// assignRange implements the rebalancing algorithm of Kafka's documentation, for all
// consumers of the group at once:
//
//  1. For each topic T:
//  2. Let PT be all partitions of T.
//  3. Let CG be all consumers of the group that consume T, each with its threads.
//  4. Sort PT, so that partitions on the same broker are clustered together.
//  5. Sort CG.
//  6. Let i be the place of a thread in CG, and N = size(PT) div size(CG).
//  7. Assign the partitions from i*N to (i+1)*N - 1 to thread i.
//
// The first size(PT) mod size(CG) threads each get one more partition; the documentation
// leaves that open. With range-numeric, PT is sorted only by number.
func assignRange(s Snapshot, strategy string) *Assignment {
	return newLineup(s).divideByRange(strategy)
}

func (l *lineup) divideByRange(strategy string) *Assignment {
	for _, class := range l.classes {
		largest := 0
		for _, t := range class.topics {
			largest = max(largest, len(l.shares[t].Partitions))
		}
		// These topics have the same subscribers, so one sorted list of threads serves them all.
		// The list needs no more threads than the largest topic has partitions, because further
		// threads would get nothing.
		cg := l.firstThreads(class, largest)
		for _, t := range class.topics {
			share := &l.shares[t]
			pt := len(share.Partitions)
			if len(cg) == 0 {
				share.Owners = nobody(pt)
				continue
			}
			share.Owners = make([]Thread, pt)
			var place []int32 // the partitions' indexes in the order they are assigned; nil means by number
			if strategy == StrategyRange {
				place = byHome(share.Partitions)
			}
			n, extra := pt/len(cg), pt%len(cg)
			for i, thread := range cg[:min(pt, len(cg))] {
				first, end := slice(i, n, extra)
				for j := first; j < end; j++ {
					if place == nil {
						share.Owners[j] = thread
					} else {
						share.Owners[place[j]] = thread
					}
				}
			}
		}
	}
	return l.assignment(strategy)
}

// slice returns the range of partitions of thread i. Each thread gets n, and the first extra
// threads get one more.
func slice(i, n, extra int) (first, end int) {
	first, end = i*n+min(i, extra), (i+1)*n+min(i+1, extra)
	return first, end
}

// byHome takes partitions sorted by number, and returns their indexes sorted by home broker
// and then by number. It returns nil if list is already in that order.
func byHome(list []registry.Partition) []int32 {
	compare := func(a, b registry.Partition) int { return cmp.Compare(a.Home, b.Home) }
	if slices.IsSortedFunc(list, compare) {
		return nil
	}
	place := make([]int32, len(list))
	least, most := list[0].Home, list[0].Home
	for i := range list {
		least, most = min(least, list[i].Home), max(most, list[i].Home)
	}
	if span := int64(most) - int64(least) + 1; span <= int64(4*len(list)) {
		// The ids of the partitions' brokers are close together, so use a counting sort.
		first := make([]int32, span+1)
		for i := range list {
			first[list[i].Home-least+1]++
		}
		for home := range span {
			first[home+1] += first[home]
		}
		for i := range list {
			home := &first[list[i].Home-least]
			place[*home] = int32(i)
			*home++
		}
		return place
	}
	for i := range place {
		place[i] = int32(i)
	}
	slices.SortStableFunc(place, func(a, b int32) int { return compare(list[a], list[b]) })
	return place
}
