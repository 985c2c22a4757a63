package rebalance

import (
	"cmp"
	"encoding/binary"
	"hash/maphash"
	"maps"
	"math"
	"reflect"
	"slices"
	"strings"

	"github.com/muster-io/muster/registry"
)

// lineup holds the topics and members of a snapshot in a canonical order. All strategies
// start from it.
type lineup struct {
	ids     []string // of the members, sorted
	topics  []string // names of the snapshot's topics, sorted
	shares  []TopicShare
	subs    []subscription
	subOf   []int32 // index of a member -> index of its subscription in subs
	classes []class
}

// subscription is a distinct subscription, with the members that have it. Most groups have
// only one.
type subscription struct {
	streams map[string]int32
	members []int32
}

// class is a set of topics with the same subscribing threads.
type class struct {
	topics    []int32
	consumers []consumer // by member
}

// consumer is a member that subscribes to a set of topics, with its number of streams for each
// of them.
type consumer struct {
	member  int32
	streams int32
}

// newLineup prepares a snapshot for the assignment strategies. It sorts the members by id and
// each topic's partitions by number, and groups the topics that have the same subscribers.
func newLineup(s Snapshot) *lineup { return newLineupWithin(s, math.MaxInt) }

// newLineupWithin is like newLineup, but returns nil if the group is too large. Its size is the
// number of subscribing members, summed over all classes (sets of topics with the same
// subscribers), and consumers is the limit.
func newLineupWithin(s Snapshot, consumers int) *lineup {
	names := make([]string, 0, len(s.Topology))
	for topic := range s.Topology {
		names = append(names, topic)
	}
	l := &lineup{topics: make([]string, len(names)), shares: make([]TopicShare, len(names))}
	for t, at := range sortedPlaces(names) {
		l.topics[t] = names[at]
	}
	for t, topic := range l.topics {
		l.shares[t].Partitions = byNumber(s.Topology[topic])
	}
	l.addMembers(s.Members)
	if !l.classify(consumers) {
		return nil
	}
	return l
}

func (l *lineup) addMembers(members []MemberInfo) {
	ids := make([]string, len(members))
	for i := range members {
		ids[i] = members[i].ID
	}
	l.ids, l.subOf = make([]string, len(members)), make([]int32, len(members))
	byHash := make(map[uint64][]int32)
	seed := maphash.MakeSeed()
	last := int32(-1)
	for i, at := range sortedPlaces(ids) {
		streams := members[at].Subscription
		if last < 0 || !sameSubscription(l.subs[last].streams, streams) {
			last = l.findSubscription(streams, byHash, seed)
		}
		l.ids[i], l.subOf[i] = ids[at], last
		l.subs[last].members = append(l.subs[last].members, int32(i))
	}
}

func (l *lineup) findSubscription(streams map[string]int32, byHash map[uint64][]int32, seed maphash.Seed) int32 {
	hash := hashSubscription(streams, seed)
	for _, i := range byHash[hash] {
		if maps.Equal(l.subs[i].streams, streams) {
			return i
		}
	}
	i := int32(len(l.subs))
	byHash[hash] = append(byHash[hash], i)
	l.subs = append(l.subs, subscription{streams: streams})
	return i
}

func hashSubscription(streams map[string]int32, seed maphash.Seed) (hash uint64) {
	for topic, n := range streams {
		hash += maphash.String(seed, topic) * uint64(2*n+1) // a sum, so that the order of iteration does not matter
	}
	return hash
}

// sameSubscription reports whether a and b are equal. It first checks whether they are the same
// map, because a Reader shares one map among equal subscriptions, and that map may hold ten
// thousand topics.
func sameSubscription(a, b map[string]int32) bool {
	return reflect.ValueOf(a).Pointer() == reflect.ValueOf(b).Pointer() || maps.Equal(a, b)
}

// classify groups the topics into classes, the sets of topics with the same subscribing
// threads. It returns false if the numbers of members of all classes add up to more than room.
func (l *lineup) classify(room int) bool {
	type taker struct{ sub, streams int32 }
	takers := make([][]taker, len(l.topics))
	place := make(map[string]int, len(l.topics))
	for t, topic := range l.topics {
		place[topic] = t
	}
	for i, sub := range l.subs {
		for topic, n := range sub.streams {
			if t, exists := place[topic]; exists && n > 0 {
				takers[t] = append(takers[t], taker{int32(i), n})
			}
		}
	}
	known := make(map[string]int)
	var key []byte
	for t, list := range takers {
		key = key[:0]
		for _, x := range list {
			key = binary.BigEndian.AppendUint64(key, uint64(x.sub)<<32|uint64(x.streams))
		}
		k, found := known[string(key)]
		if !found {
			k = len(l.classes)
			known[string(key)] = k
			var c class
			for _, x := range list {
				c.consumers = slices.Grow(c.consumers, len(l.subs[x.sub].members))
				for _, m := range l.subs[x.sub].members {
					c.consumers = append(c.consumers, consumer{m, x.streams})
				}
			}
			room -= len(c.consumers)
			if room < 0 {
				return false
			}
			if len(list) > 1 {
				slices.SortFunc(c.consumers, func(a, b consumer) int { return cmp.Compare(a.member, b.member) })
			}
			l.classes = append(l.classes, c)
		}
		l.classes[k].topics = append(l.classes[k].topics, int32(t))
	}
	return true
}

// streams returns the number of subscribing streams, summed over all classes (sets of topics
// with the same subscribers). It estimates the work of computing a sticky assignment.
func (l *lineup) streams() (n int) {
	for _, c := range l.classes {
		for _, x := range c.consumers {
			n += int(x.streams)
		}
	}
	return n
}

// assignment returns the owners that a strategy has stored in l.shares, by topic, as an
// Assignment.
func (l *lineup) assignment(strategy string) *Assignment {
	a := &Assignment{Strategy: strategy, Members: l.ids, Topics: make(map[string]TopicShare, len(l.topics))}
	for t, topic := range l.topics {
		a.Topics[topic] = l.shares[t]
	}
	return a
}

// firstThreads returns the first n threads that subscribe to the topics of c, or all if there
// are fewer, in the order in which the JVM sorts their ids. It merges the members' streams
// instead of sorting them all, so that streams beyond the first n cost nothing.
func (l *lineup) firstThreads(c class, n int) []Thread {
	type cursor struct {
		Thread
		streams int32
	}
	next, plain := make([]cursor, len(c.consumers)), true
	for i, m := range c.consumers {
		next[i], plain = cursor{Thread{m.member, 0}, m.streams}, plain && ascii(l.ids[m.member])
	}
	order := func(a, b cursor) int {
		x, y := l.ids[a.Member], l.ids[b.Member]
		if plain && !strings.HasPrefix(x, y) && !strings.HasPrefix(y, x) {
			return strings.Compare(x, y) // the member ids decide, whatever stream numbers follow them
		}
		return compareUTF16(ThreadID(x, a.Stream), ThreadID(y, b.Stream))
	}
	slices.SortFunc(next, order)
	list := make([]Thread, 0, min(n, len(next)))
	for len(list) < n && len(next) > 0 {
		t := next[0]
		list = append(list, t.Thread)
		t.Stream = nextAsText(t.Stream, t.streams)
		if t.Stream == 0 {
			next = next[1:]
			continue
		}
		at := 0
		if len(next) > 1 && order(next[1], t) < 0 { // members can interleave: thread a-1-0 sorts between a-1 and a-2
			at, _ = slices.BinarySearchFunc(next[1:], t, order)
			copy(next, next[1:at+1])
		}
		next[at] = t
	}
	return list
}

// nextAsText returns the number below end that follows n when they are sorted as text, as in
// 0, 1, 10, 11, 2. After the last it returns 0.
func nextAsText(n, end int32) int32 {
	if n > 0 && int64(n)*10 < int64(end) {
		return n * 10
	}
	for n%10 == 9 || n+1 >= end {
		n /= 10
		if n == 0 {
			return 0
		}
	}
	return n + 1
}

// sortedPlaces returns the indexes of texts, ordered so that the texts are sorted. For speed it
// first compares the eight bytes after the common prefix as a number. That nearly always
// decides, because member ids are similar host names followed by a random part.
func sortedPlaces(texts []string) []int32 {
	places := make([]int32, len(texts))
	if slices.IsSorted(texts) {
		for i := range places {
			places[i] = int32(i)
		}
		return places
	}
	common := len(texts[0])
	for _, text := range texts {
		common = min(common, len(text))
		for text[:common] != texts[0][:common] {
			common--
		}
	}
	type entry struct {
		key uint64
		at  int32
	}
	sorted := make([]entry, len(texts))
	for i, text := range texts {
		var key [8]byte
		copy(key[:], text[common:])
		sorted[i] = entry{binary.BigEndian.Uint64(key[:]), int32(i)}
	}
	slices.SortFunc(sorted, func(a, b entry) int {
		if a.key != b.key {
			return cmp.Compare(a.key, b.key)
		}
		return strings.Compare(texts[a.at], texts[b.at])
	})
	for i, e := range sorted {
		places[i] = e.at
	}
	return places
}

// mostPartitions returns the size of the largest topic of a class.
func (l *lineup) mostPartitions(c class) (n int) {
	for _, t := range c.topics {
		n = max(n, len(l.shares[t].Partitions))
	}
	return n
}

// An order has the indexes of a topic's partitions in the order in which they are assigned. Nil means by number.
type order []int32

func (o order) index(place int) int {
	if o == nil {
		return place
	}
	return int(o[place])
}

// byHome takes partitions sorted by number, and returns their indexes sorted by home broker
// and then by number. It returns nil if list is already in that order.
func byHome(list []registry.Partition) order {
	compare := func(a, b registry.Partition) int { return cmp.Compare(a.Home, b.Home) }
	if slices.IsSortedFunc(list, compare) {
		return nil
	}
	place := make(order, len(list))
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

// byNumber returns one topic's partitions sorted by number, or list itself if it is sorted. The
// numbers are nearly always 0 to n-1, so it can usually put each partition at its index instead
// of sorting.
func byNumber(list []registry.Partition) []registry.Partition {
	i := 1
	for i < len(list) && !before(&list[i], &list[i-1]) {
		i++
	}
	if i >= len(list) {
		return list
	}
	sorted := make([]registry.Partition, len(list))
	seen := make([]bool, len(list))
	for _, p := range list {
		if p.Number < 0 || int(p.Number) >= len(list) || seen[p.Number] {
			copy(sorted, list)
			slices.SortFunc(sorted, comparePlaces)
			return sorted
		}
		sorted[p.Number], seen[p.Number] = p, true
	}
	return sorted
}

func comparePlaces(a, b registry.Partition) int {
	if a.Number != b.Number {
		return cmp.Compare(a.Number, b.Number)
	}
	return cmp.Compare(a.Home, b.Home)
}

// before reports whether a sorts before b, by number and then by home broker. It equals
// comparePlaces(*a, *b) < 0, but the compiler inlines it, which matters in loops over all
// partitions.
func before(a, b *registry.Partition) bool {
	return a.Number < b.Number || a.Number == b.Number && a.Home < b.Home
}

// nobody returns the owners of n unassigned partitions: n copies of Nobody.
func nobody(n int) []Thread {
	owners := make([]Thread, n)
	for i := range owners {
		owners[i] = Nobody
	}
	return owners
}

// byID returns a copy of members, sorted by id.
func byID(members []MemberInfo) []MemberInfo {
	ids := make([]string, len(members))
	for i := range members {
		ids[i] = members[i].ID
	}
	sorted := make([]MemberInfo, len(members))
	for i, at := range sortedPlaces(ids) {
		sorted[i] = members[at]
	}
	return sorted
}
