package rebalance

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"maps"
	"slices"
	"strings"
)

// Current reports whether the stored assignment t still fits the group in a snapshot. It must
// have the same members, subscriptions, topics (none deleted and created again) and partitions,
// and give each partition to a thread that subscribes to its topic. It need not be balanced,
// since an operator may have written it. A nil target is not current.
func (t *Target) Current(s Snapshot) bool {
	return t != nil && t.current(newLineup(s), s.Incarnations)
}

func (t *Target) current(l *lineup, incarnations map[string]int64) bool {
	// A real hash is never empty, so testing t.Group for "" first can save computing
	// l.fingerprint, the hash of the members and their subscriptions.
	if t.Group == "" || len(t.Assignment.Topics) != len(l.topics) || !slices.Equal(t.Assignment.Members, l.ids) || t.Group != l.fingerprint() {
		return false
	}
	streams := make([]int32, len(l.ids)) // each member's number of streams for the topics being checked
	for _, c := range l.classes {
		for _, x := range c.consumers {
			streams[x.member] = x.streams
		}
		for _, i := range c.topics {
			topic := l.topics[i]
			share, found := t.Assignment.Topics[topic]
			if !found || t.Incarnations[topic] != incarnations[topic] || !slices.Equal(share.Partitions, l.shares[i].Partitions) {
				return false
			}
			for _, owner := range share.Owners {
				if owner == Nobody && len(c.consumers) > 0 || owner != Nobody && owner.Stream >= streams[owner.Member] {
					return false
				}
			}
		}
		for _, x := range c.consumers {
			streams[x.member] = 0
		}
	}
	return true
}

// fingerprint returns a hash of the members and their subscriptions to existing topics.
func (l *lineup) fingerprint() string {
	h := sha256.New()
	known := make(map[string]uint64) // numbers the subscriptions; those that differ only in nonexistent topics share a number
	number := make([]uint64, len(l.subs))
	var b []byte
	for i, sub := range l.subs {
		b = b[:0]
		for _, topic := range slices.Sorted(maps.Keys(sub.streams)) {
			if _, exists := slices.BinarySearch(l.topics, topic); exists && sub.streams[topic] > 0 {
				b = binary.AppendUvarint(appendText(b, topic), uint64(sub.streams[topic]))
			}
		}
		n, found := known[string(b)]
		if !found {
			n = uint64(len(known))
			known[string(b)] = n
		}
		number[i] = n
	}
	for m, id := range l.ids {
		b = binary.AppendUvarint(appendText(b[:0], id), number[l.subOf[m]])
		h.Write(b)
	}
	for _, text := range slices.SortedFunc(maps.Keys(known), func(x, y string) int { return cmp.Compare(known[x], known[y]) }) {
		h.Write(appendText(b[:0], text))
	}
	return hex.EncodeToString(h.Sum(nil)[:8])
}

func appendText(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// NextTarget computes the sticky assignment, or target, that replaces s.Target. The result
// depends only on the old target, the topics and the members, and not on their order. If there
// is no old target, or all its members are gone, it starts from the range assignment, so that a
// group which switches from range to sticky moves as little as possible. In order of priority,
// the result is
//
//  1. complete: every partition of a subscribed topic has an owner;
//  2. balanced: the partitions of all topics together are spread over the threads (the
//     members' streams) as evenly as the subscriptions allow. With equal subscriptions,
//     threads differ by at most one partition. Otherwise no move or chain of moves could
//     shift a partition to a thread that has at least two fewer. Where that leaves a choice, as
//     with more threads than partitions, the members are as even as possible too;
//  3. sticky: among those assignments it moves the fewest partitions between members, and
//     then the fewest between streams;
//  4. spread: new and moving partitions are dealt out in rounds, by topic and number, and a
//     thread first gives up partitions of the topic of which it has the most. This spreads
//     each topic over many members without extra moves.
//
// A partition is identified by its topic's name and create revision, its home broker and its
// number. If neither the partitions nor the members have changed, a balanced target keeps its
// assignment.
func NextTarget(s Snapshot) *Target {
	l := newLineup(s)
	return &Target{Snapshot: s.Revision, Assignment: nextAssignment(l, s), Incarnations: l.incarnations(s.Incarnations), Group: l.fingerprint()}
}

func nextAssignment(l *lineup, s Snapshot) *Assignment {
	st := newSticky(l, s)
	st.balance()
	for k := range l.classes {
		st.deal(k)
	}
	return l.assignment(StrategySticky)
}

func (l *lineup) incarnations(all map[string]int64) map[string]int64 {
	mine := make(map[string]int64, len(l.topics))
	for _, topic := range l.topics {
		mine[topic] = all[topic]
	}
	return mine
}

// sticky is the state of one computation of a sticky assignment. It numbers the threads
// consecutively: the streams of the first member, then those of the second, and so on.
type sticky struct {
	*lineup
	threads []Thread
	first   []int32 // member -> its first thread
	classes []stickyClass
}

// stickyClass counts, for a set of topics with the same subscribers, how many partitions each
// thread had in the previous assignment and how many it gets in the new one. Balancing works on
// these counts; only the last step, deal, chooses the actual partitions.
type stickyClass struct {
	*class
	units  []unit
	pairs  []pair
	size   int     // number of partitions in all these topics
	loose  []spot  // partitions without a thread: new ones, and those of threads that are gone
	strays []stray // partitions whose stream is gone although its member remains
}

// unit holds one thread's partition counts for one set of topics with the same subscribers: how
// many it had in the previous assignment, and how many it gets in the new one.
type unit struct {
	thread int32
	had    int32 // partitions from the previous assignment that the thread can keep
	gets   int32
}

// pair records how many partitions one member had in one class, a set of topics with the same
// subscribers. Balancing uses it to avoid moving partitions between members.
type pair struct {
	member     int32
	first, end int32 // the member's threads are stickyClass.units[first:end]
	had        int32 // partitions that the member had before, even on streams that are gone
}

// spot locates a partition by the index of its topic and its index within the topic.
type spot struct{ topic, place int32 }

type stray struct {
	spot
	pair int32
}

func newSticky(l *lineup, s Snapshot) *sticky {
	st := &sticky{lineup: l, first: make([]int32, len(l.ids)), classes: make([]stickyClass, len(l.classes))}
	streams := make([]int32, len(l.ids))
	for _, c := range l.classes {
		for _, x := range c.consumers {
			streams[x.member] = max(streams[x.member], x.streams)
		}
	}
	st.threads = make([]Thread, 0, len(l.ids))
	for m, n := range streams {
		st.first[m] = int32(len(st.threads))
		for i := range n {
			st.threads = append(st.threads, Thread{int32(m), i})
		}
	}
	was := previous{target: s.Target, members: l.follow(s.Target), incarnations: s.Incarnations}
	if !slices.ContainsFunc(was.members, func(now int32) bool { return now >= 0 }) {
		was.target = &Target{Assignment: l.divideByRange(strategyOf(StrategyRange)), Incarnations: s.Incarnations}
		was.members = l.follow(was.target)
	}
	pairOf := make([]int32, len(l.ids)) // scratch for addClass: member -> 1 + its index in stickyClass.pairs
	kept := make([]int32, len(st.threads))
	for k := range l.classes {
		st.addClass(k, was, pairOf)
		st.countKept(&st.classes[k], kept)
	}
	return st
}

// previous is the assignment that the sticky strategy tries to preserve: the one stored in etcd
// or, failing that, the range assignment.
type previous struct {
	target       *Target
	members      []int32 // for each member of target, its index in the group now, or -1 if it is gone
	incarnations map[string]int64
}

// follow returns, for each member of the old assignment t, its index in l.ids, or -1 if it has
// left the group.
func (l *lineup) follow(t *Target) []int32 {
	if t == nil {
		return nil
	}
	now := make([]int32, len(t.Assignment.Members))
	i := 0
	for j, id := range t.Assignment.Members {
		for i < len(l.ids) && strings.Compare(l.ids[i], id) < 0 {
			i++
		}
		now[j] = -1
		if i < len(l.ids) && l.ids[i] == id {
			now[j] = int32(i)
		}
	}
	return now
}

func (p previous) share(topic string) TopicShare {
	if p.target == nil || p.target.Incarnations[topic] != p.incarnations[topic] {
		return TopicShare{}
	}
	return p.target.Assignment.Topics[topic]
}

// addClass sets up st.classes[k], one set of topics with the same subscribers. It leaves each
// partition with its previous thread if that thread still subscribes, and lists the other
// partitions as needing an owner.
func (st *sticky) addClass(k int, was previous, pairOf []int32) {
	c := &st.classes[k]
	c.class = &st.lineup.classes[k]
	c.pairs = make([]pair, 0, len(c.consumers))
	c.units = make([]unit, 0, len(c.consumers))
	for i, x := range c.consumers {
		pairOf[x.member] = int32(i + 1)
		c.pairs = append(c.pairs, pair{member: x.member, first: int32(len(c.units)), end: int32(len(c.units)) + x.streams})
		for n := range x.streams {
			c.units = append(c.units, unit{thread: st.first[x.member] + n})
		}
	}
	for _, t := range c.topics {
		share := &st.shares[t]
		share.Owners = make([]Thread, len(share.Partitions))
		c.size += len(share.Partitions)
		old := was.share(st.topics[t])
		if len(old.Partitions) == 0 {
			c.loose = slices.Grow(c.loose, len(share.Partitions))
		}
		j := 0
		for i := range share.Partitions {
			p := &share.Partitions[i]
			for j < len(old.Partitions) && before(&old.Partitions[j], p) {
				j++
			}
			owner := Nobody
			if j < len(old.Partitions) && old.Partitions[j].Number == p.Number && old.Partitions[j].Home == p.Home {
				owner = old.Owners[j]
			}
			share.Owners[i] = Nobody
			x := int32(-1) // the previous owner's index in c.pairs, if it still subscribes
			if owner != Nobody {
				owner.Member = was.members[owner.Member]
				if owner.Member >= 0 {
					x = pairOf[owner.Member] - 1
				}
			}
			at := spot{t, int32(i)}
			switch {
			case x < 0:
				c.loose = append(c.loose, at)
			case owner.Stream >= c.pairs[x].end-c.pairs[x].first:
				c.pairs[x].had++
				c.strays = append(c.strays, stray{at, x})
			default:
				share.Owners[i] = owner
			}
		}
	}
	for _, x := range c.consumers {
		pairOf[x.member] = 0
	}
}

// countKept counts the partitions of c that still have their previous owner, and adds them to
// the had fields of c's threads and members. Counting in addClass would be slower, because each
// increment would wait for the lookups that find the owner. kept is scratch space with one zero
// for each thread.
func (st *sticky) countKept(c *stickyClass, kept []int32) {
	for _, t := range c.topics {
		for _, owner := range st.shares[t].Owners {
			if owner != Nobody {
				kept[st.first[owner.Member]+owner.Stream]++
			}
		}
	}
	for x := range c.pairs {
		p := &c.pairs[x]
		for i := p.first; i < p.end; i++ {
			u := &c.units[i]
			u.had, kept[u.thread] = kept[u.thread], 0
			p.had += u.had
		}
	}
}

// balance decides how many partitions each thread gets from each set of topics with the same
// subscribers.
func (st *sticky) balance() {
	for _, part := range st.components() {
		if len(part) == 1 {
			st.classes[part[0]].balance()
		} else {
			newFlow(st, part).run()
		}
	}
}

// components groups the classes (sets of topics with the same subscribers) that have members in
// common, directly or through other classes. Each such connected component can be balanced on
// its own.
func (st *sticky) components() [][]int {
	parent := make([]int, len(st.classes))
	for k := range parent {
		parent[k] = k
	}
	root := func(k int) int {
		for parent[k] != k {
			parent[k] = parent[parent[k]]
			k = parent[k]
		}
		return k
	}
	last := make([]int, len(st.ids)) // member -> 1 + the last index in st.classes at which it was seen
	for k, c := range st.classes {
		for _, x := range c.consumers {
			if last[x.member] > 0 {
				parent[root(k)] = root(last[x.member] - 1)
			}
			last[x.member] = k + 1
		}
	}
	parts := make(map[int][]int)
	for k, c := range st.classes {
		if len(c.consumers) > 0 {
			parts[root(k)] = append(parts[root(k)], k)
		}
	}
	return slices.Collect(maps.Values(parts)) // the order does not matter, because components are independent
}

// balance decides how many of c's partitions each thread gets, when c's members read no other
// topics. Each thread gets n = partitions/threads, and the remainder goes to some threads, one
// each. It goes to the members that have the fewest. To save moves, balance then prefers members
// that had the partition before, and then threads that had more than n.
func (c *stickyClass) balance() {
	n, extra := int32(c.size/len(c.units)), c.size%len(c.units)
	// An offer is a thread that could take one more, at that cost.
	type offer struct {
		cost int64
		unit int32
	}
	offers := make([]offer, 0, len(c.units))
	for _, p := range c.pairs {
		load := n * (p.end - p.first) // of the member, if its earlier offers are taken
		for _, keeps := range []bool{true, false} {
			for j := p.first; j < p.end; j++ {
				if (c.units[j].had > n) != keeps {
					continue
				}
				cost := costBalance * int64(load)
				if load >= p.had {
					cost += costMember
				}
				if !keeps {
					cost += costStream
				}
				offers = append(offers, offer{cost, j})
				c.units[j].gets = n
				load++
			}
		}
	}
	slices.SortFunc(offers, func(a, b offer) int { return cmp.Or(cmp.Compare(a.cost, b.cost), cmp.Compare(a.unit, b.unit)) })
	for _, o := range offers[:extra] {
		c.units[o.unit].gets++
	}
}

// deal chooses the owner of each partition in the k-th set of topics, so that each thread ends
// up with the number of partitions that balance has decided.
func (st *sticky) deal(k int) {
	c := &st.classes[k]
	if len(c.units) == 0 {
		return // no member subscribes to these topics
	}
	need := make([]int32, len(c.units)) // how many more partitions each thread must get
	for i, u := range c.units {
		need[i] = max(0, u.gets-u.had)
	}
	give := func(at spot, unit int32) {
		st.shares[at.topic].Owners[at.place] = st.threads[c.units[unit].thread]
		need[unit]--
	}
	pool := c.loose
	for _, x := range append(c.strays, st.surplus(c)...) {
		// The partition must leave its stream. Prefer another stream of the same member, so that it
		// does not move between processes.
		p := c.pairs[x.pair]
		i := p.first
		for i < p.end && need[i] == 0 {
			i++
		}
		if i < p.end {
			give(x.spot, i)
		} else {
			pool = append(pool, x.spot)
		}
	}
	slices.SortFunc(pool, func(a, b spot) int {
		if a.topic != b.topic {
			return int(a.topic - b.topic)
		}
		return int(a.place - b.place)
	})
	var takers []int32
	for i := range need {
		if need[i] > 0 {
			takers = append(takers, int32(i))
		}
	}
	for len(pool) > 0 {
		rest := takers[:0]
		for _, i := range takers {
			give(pool[0], i)
			pool = pool[1:]
			if need[i] > 0 {
				rest = append(rest, i)
			}
		}
		takers = rest
	}
}

// surplus takes partitions from each thread that has more than it should get, and returns them.
// It starts with the topics of which the thread has the most.
func (st *sticky) surplus(c *stickyClass) []stray {
	first := make([]int32, len(c.units)+1) // where each thread's partitions begin in lists, below
	pairs := make([]int32, 0, len(c.units))
	total := int32(0)
	for x, p := range c.pairs {
		for i := p.first; i < p.end; i++ {
			pairs = append(pairs, int32(x))
			if u := c.units[i]; u.had > u.gets {
				total += u.had
			}
			first[i+1] = total
		}
	}
	if total == 0 {
		return nil
	}
	unitOf := make([]int32, len(st.threads))
	for i, u := range c.units {
		unitOf[u.thread] = int32(i)
	}
	lists := make([]spot, total)
	fill := slices.Clone(first)
	for _, t := range c.topics {
		for place, owner := range st.shares[t].Owners {
			if owner == Nobody {
				continue
			}
			i := unitOf[st.first[owner.Member]+owner.Stream]
			if first[i+1] > first[i] {
				lists[fill[i]] = spot{t, int32(place)}
				fill[i]++
			}
		}
	}
	var out []stray
	for i, u := range c.units {
		if u.had <= u.gets {
			continue
		}
		for _, at := range tallest(lists[first[i]:first[i+1]], int(u.had-u.gets)) {
			st.shares[at.topic].Owners[at.place] = Nobody
			out = append(out, stray{at, pairs[i]})
		}
	}
	return out
}

// tallest picks n partitions from a thread's list, which is sorted by topic and number. Each
// pick is the last partition of the topic that has the most left.
func tallest(list []spot, n int) []spot {
	height := make([]int32, len(list)) // each partition's index among those of its topic
	for i := range list {
		if i > 0 && list[i].topic == list[i-1].topic {
			height[i] = height[i-1] + 1
		}
	}
	order := make([]int32, len(list))
	for i := range order {
		order[i] = int32(i)
	}
	slices.SortFunc(order, func(a, b int32) int {
		if height[a] != height[b] {
			return int(height[b] - height[a])
		}
		return int(b - a)
	})
	picked := make([]spot, n)
	for i := range picked {
		picked[i] = list[order[i]]
	}
	return picked
}
