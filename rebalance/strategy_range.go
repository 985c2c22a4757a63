package rebalance

// divideByRange is the rebalancing algorithm of Kafka's documentation, for all consumers of the group at once:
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
func (l *lineup) divideByRange(s strategyRow) *Assignment {
	for _, class := range l.classes {
		// The topics of a class have the same subscribers, so steps 3 and 5 serve them all. Threads
		// beyond the partitions of the largest topic would get nothing.
		cg := l.firstThreads(class, l.mostPartitions(class))
		for _, t := range class.topics { // step 1
			pt := &l.shares[t] // step 2
			if len(cg) == 0 {
				pt.Owners = nobody(len(pt.Partitions))
				continue
			}
			var sorted order // step 4
			if s.ByHome {
				sorted = byHome(pt.Partitions)
			}
			size := len(pt.Partitions)
			n, extra := size/len(cg), size%len(cg) // step 6
			pt.Owners = make([]Thread, size)
			for i, thread := range cg[:min(size, len(cg))] { // step 7
				first, end := slice(i, n, extra)
				for place := first; place < end; place++ {
					pt.Owners[sorted.index(place)] = thread
				}
			}
		}
	}
	return l.assignment(s.Name)
}

// slice returns the range of partitions of thread i. Each thread gets n, and the first extra
// threads get one more.
func slice(i, n, extra int) (first, end int) {
	return i*n + min(i, extra), (i+1)*n + min(i+1, extra)
}
