package assignor

import (
	"encoding/binary"
	"hash/crc32"
	"slices"
)

// Simple is the assignor of share groups (KIP-932); see Share.
const Simple = "simple"

// minSharers gives the records of a member that dies another taker at once. That member would
// otherwise have to be removed first, and its successor would have to send a heartbeat.
const minSharers = 2

// Share returns the next sorted target of each member of a share group. partitions has those that
// may be assigned, by topic name.
//
// Topics with the same M subscribers are divided together. Each of their P partitions gets ceil(M/P)
// members, and at least minSharers if there are so many. The members' numbers of partitions differ
// by at most one. Members keep their partitions unless these rules make them give some up. A member
// without any is offered its Hashed ones, and the remaining places are filled round-robin.
func Share(members []Member, partitions map[string][]Partition) [][]Partition {
	pools, places := poolsOf(members, partitions), map[Partition]place{}
	for _, pl := range pools {
		slices.SortFunc(pl.partitions, Compare)
		pl.sharers = make([]int, len(pl.partitions))
		for p, partition := range pl.partitions {
			places[partition] = place{pl, p}
		}
	}
	offer := func(i int, list []Partition) {
		for _, partition := range list {
			if at, exists := places[partition]; exists {
				if m, subscribes := slices.BinarySearch(at.pool.members, i); subscribes {
					at.pool.offer(m, at.index)
				}
			}
		}
	}
	for i, mb := range members {
		offer(i, mb.Target)
	}
	for i, mb := range members {
		if len(mb.Target) == 0 {
			offer(i, Hashed(mb, func(name string) []Partition { return partitions[name] }))
		}
	}
	targets := make([][]Partition, len(members))
	for _, pl := range pools {
		pl.fill()
		pl.balance()
		for m, i := range pl.members {
			for _, p := range pl.held[m] {
				targets[i] = append(targets[i], pl.partitions[p])
			}
		}
	}
	for _, target := range targets {
		slices.SortFunc(target, Compare)
	}
	return targets
}

// Hashed returns, in order, the partition that a member's id hashes to in each of its topics.
func Hashed(mb Member, partitions func(topic string) []Partition) (list []Partition) {
	hash := crc32.ChecksumIEEE([]byte(mb.ID))
	for name := range mb.Topics {
		if all := partitions(name); len(all) > 0 {
			list = append(list, all[hash%uint32(len(all))])
		}
	}
	slices.SortFunc(list, Compare)
	return list
}

// A pool has the partitions with the same subscribers. m and p are indexes of its first two lists.
type pool struct {
	members    []int
	partitions []Partition
	held       [][]int // by m, in the order of their arrival
	sharers    []int   // by p
	has        map[[2]int]bool
}

type place struct {
	pool  *pool
	index int
}

func poolsOf(members []Member, partitions map[string][]Partition) map[string]*pool {
	subscribers, pools := map[string][]int{}, map[string]*pool{}
	for i := range members {
		for name := range members[i].Topics {
			if len(partitions[name]) > 0 {
				subscribers[name] = append(subscribers[name], i)
			}
		}
	}
	for name, list := range subscribers {
		var key []byte
		for _, i := range list {
			key = binary.AppendUvarint(key, uint64(i))
		}
		pl := pools[string(key)]
		if pl == nil {
			pl = &pool{members: list, held: make([][]int, len(list)), has: map[[2]int]bool{}}
			pools[string(key)] = pl
		}
		pl.partitions = append(pl.partitions, partitions[name]...)
	}
	return pools
}

// want returns the number of members for each partition.
func (pl *pool) want() int {
	members, partitions := len(pl.members), len(pl.partitions)
	return min(members, max(minSharers, (members+partitions-1)/partitions))
}

// offer gives a partition to a member, unless that has it or the partition has enough members.
func (pl *pool) offer(m, p int) {
	if pl.sharers[p] < pl.want() && !pl.has[[2]int{m, p}] {
		pl.held[m], pl.has[[2]int{m, p}] = append(pl.held[m], p), true
		pl.sharers[p]++
	}
}

// byLoad returns the members, those with the fewest partitions first.
func (pl *pool) byLoad() []int {
	order := make([]int, len(pl.members))
	for m := range order {
		order[m] = m
	}
	slices.SortStableFunc(order, func(a, b int) int { return len(pl.held[a]) - len(pl.held[b]) })
	return order
}

// fill gives each partition its missing members, round-robin.
func (pl *pool) fill() {
	order, turn := pl.byLoad(), 0
	for p := range pl.partitions {
		for ; pl.sharers[p] < pl.want(); turn++ {
			pl.offer(order[turn%len(order)], p)
		}
	}
}

// balance moves partitions from members above their quota to those below, the latest arrivals
// first. The giver has more than the taker, and so always has one that the taker lacks.
func (pl *pool) balance() {
	order, total := pl.byLoad(), pl.want()*len(pl.partitions)
	excess := func(rank int) int { return len(pl.held[order[rank]]) - (total+rank)/len(order) }
	for taker, giver := 0, len(order)-1; taker < len(order); {
		switch {
		case excess(taker) >= 0:
			taker++
		case excess(giver) <= 0:
			giver--
		default:
			pl.move(order[giver], order[taker], min(excess(giver), -excess(taker)))
		}
	}
}

func (pl *pool) move(from, to, n int) {
	list := pl.held[from]
	for i := len(list) - 1; n > 0; i-- {
		if p := list[i]; !pl.has[[2]int{to, p}] {
			list[i], list = list[len(list)-1], list[:len(list)-1]
			pl.sharers[p]--
			pl.offer(to, p)
			n--
		}
	}
	pl.held[from] = list
}
