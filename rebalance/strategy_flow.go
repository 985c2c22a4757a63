package rebalance

import (
	"cmp"
	"math"
	"slices"
)

// flow decides how many partitions each thread gets under the sticky strategy when members
// subscribe to different topics. A class is a set of topics with the same subscribers, and flow
// balances classes that have members in common. It computes a minimum-cost flow of partitions
// through this graph:
//
//	class ──► member in the class ──► thread ──► member ──► sink
//
// There are four costs, each far above the next:
//
//   - Imbalance of threads: each partition that a thread gets costs more than the one before.
//   - Imbalance of members, in the same way.
//   - Moves between members: a member pays for each partition of a class beyond the number
//     it had before.
//   - Moves between streams: a thread pays in the same way.
//
// An assignment is optimal if and only if no cycle in the graph, which stands for a chain of
// partition moves, lowers its cost. So flow keeps the existing owners, gives the other
// partitions to the least loaded threads, and then makes such moves until none is left. The
// result is as even as the subscriptions allow: an optimal semi-matching (Harvey, Ladner,
// Lovász and Tamir, 2003).
//
// A search for cycles passes over the threads of all classes about once for each move in a
// chain; BenchmarkStickyDifferent has figures.
type flow struct {
	st      *sticky
	classes []int
	edges   []edge  // each edge into a member, followed by the edges to its threads; then those out of threads; then those to the sink
	nodes   []node  // first the sets of topics in classes, then members and threads, and last the sink
	loads   []int32 // index of a node with a load -> index of its only outgoing edge
}

// node is a vertex of the minimum-cost flow graph. It holds the cheapest path to the vertex
// that the Bellman-Ford search has found so far; label is that path's cost.
type node struct {
	label cost
	by    int32 // the path's last edge: 1+i for edges[i], or -1-i if it is used backwards; 0 for none
	seen  int32 // marks which walk of the cycle search, flow.follow, has visited the node
}

// edge is an edge of the flow graph. It carries partitions to a member, to a thread, or to the
// sink, where all paths end. The field has counts them now, and had in the previous assignment.
// Each partition beyond had is a move, whose cost is the field over.
//
// An edge that carries the whole load of a thread or member measures imbalance instead. There
// had is the average load, and the cost grows with the distance from that average.
type edge struct {
	from, to int32
	had, has int32
	over     int64
	carries  edgeKind
}

type edgeKind uint8

const (
	classShare edgeKind = iota
	threadLoad
	memberLoad
)

// cost has the imbalance of threads apart from the weighted sum of the other costs, because all
// four do not fit into one number.
type cost struct{ threads, rest int64 }

func (c cost) plus(d cost) cost { return cost{c.threads + d.threads, c.rest + d.rest} }

func (c cost) below(d cost) bool {
	if c.threads != d.threads {
		return c.threads < d.threads
	}
	return c.rest < d.rest
}

// Once threads are even, the sticky strategy minimizes a weighted sum of imbalance between members,
// moves of partitions between members, and moves between streams. These are the weights. They
// are so far apart that a whole chain of moves of a lighter kind costs less than a single step
// of the next heavier kind.
const (
	costStream  = 1
	costMember  = 1 << 18
	costBalance = 1 << 36
)

func newFlow(st *sticky, classes []int) *flow {
	f := &flow{st: st, classes: classes, nodes: make([]node, len(classes))}
	nodeOf := make(map[int32]int32) // thread -> node
	var threads []int32
	total := 0
	for from, k := range classes {
		c := &st.classes[k]
		total += c.size
		for _, p := range c.pairs {
			member := f.addNode()
			f.edges = append(f.edges, edge{from: int32(from), to: member, had: p.had, over: costMember})
			for _, u := range c.units[p.first:p.end] {
				at, found := nodeOf[u.thread]
				if !found {
					at = f.addNode()
					nodeOf[u.thread] = at
					threads = append(threads, u.thread)
				}
				f.edges = append(f.edges, edge{from: member, to: at, had: u.had, over: costStream})
			}
		}
	}
	f.addLoads(threads, nodeOf, total)
	f.begin()
	return f
}

// addLoads connects the threads to the sink, through one node for each member.
func (f *flow) addLoads(threads []int32, nodeOf map[int32]int32, total int) {
	f.loads = make([]int32, len(f.nodes)+len(threads))
	connect := func(from, to int32, kind edgeKind, among int) {
		f.loads[from] = int32(len(f.edges))
		f.edges = append(f.edges, edge{from: from, to: to, had: int32(total / among), carries: kind})
	}
	first := int32(len(f.nodes))
	members := make(map[int32]int32) // member -> node
	for _, t := range threads {
		m := f.st.threads[t].Member
		if _, found := members[m]; !found {
			members[m] = f.addNode()
		}
		connect(nodeOf[t], members[m], threadLoad, len(threads))
	}
	sink := f.addNode()
	for at := first; at < sink; at++ {
		connect(at, sink, memberLoad, len(members))
	}
}

func (f *flow) addNode() int32 {
	f.nodes = append(f.nodes, node{})
	return int32(len(f.nodes) - 1)
}

// units calls visit for each thread of each class (set of topics with the same subscribers). It
// passes the class's index in f.classes, the edge from the class to the thread's member, the
// edge from that member to the thread, and the thread's partition counts.
func (f *flow) units(visit func(class int, member, thread *edge, u *unit)) {
	e := 0
	for i, k := range f.classes {
		c := &f.st.classes[k]
		for _, p := range c.pairs {
			member := &f.edges[e]
			e++
			for j := p.first; j < p.end; j++ {
				visit(i, member, &f.edges[e], &c.units[j])
				e++
			}
		}
	}
}

// begin builds a roughly balanced assignment for run to improve. It keeps the existing owners
// and gives the ownerless partitions to the least loaded threads, starting with the topics that
// have the fewest subscribing threads. Topics handled later can upset the balance, so begin
// hands out the ownerless partitions again until the balance stops improving.
func (f *flow) begin() {
	pours := make([]*pour, len(f.classes))
	for i, k := range f.classes {
		pours[i] = &pour{rest: int32(f.st.classes[k].size)}
	}
	f.units(func(i int, member, thread *edge, u *unit) {
		w := &way{stream: f.st.threads[u.thread].Stream, member: member, thread: thread, load: &f.edges[f.loads[thread.to]]}
		w.total = &f.edges[f.loads[w.load.to]]
		w.put(u.had)
		pours[i].ways = append(pours[i].ways, w)
		pours[i].rest -= u.had
	})
	slices.SortStableFunc(pours, func(a, b *pour) int { return cmp.Compare(len(a.ways), len(b.ways)) })
	pours = slices.DeleteFunc(pours, func(p *pour) bool { return p.rest == 0 })
	const rounds = 16 // beyond that, the exact search in run evens out the rest faster
	for last, round := int64(math.MaxInt64), 0; round < rounds; round++ {
		for _, p := range pours {
			p.again()
		}
		uneven := f.unevenness()
		if uneven >= last {
			break
		}
		last = uneven
	}
}

// unevenness measures imbalance: it sums, over all threads, the squared difference between the
// thread's number of partitions and the average.
func (f *flow) unevenness() (sum int64) {
	for i := len(f.edges) - 1; i >= 0 && f.edges[i].carries != classShare; i-- {
		if e := &f.edges[i]; e.carries == threadLoad {
			d := int64(e.has - e.had)
			sum += d * d
		}
	}
	return sum
}

// pour distributes the ownerless partitions of a set of topics among the threads that subscribe
// to those topics.
type pour struct {
	ways []*way
	rest int32 // the number of ownerless partitions
}

// way lets a pour give partitions to one thread and take them back. It holds the four edges
// whose counts must change together: into the thread's member, into the thread, out of it, and
// to the sink. poured is how many ownerless partitions the thread has been given.
type way struct {
	member, thread, load, total *edge
	stream, poured              int32
}

func (w *way) put(n int32) {
	w.member.has += n
	w.thread.has += n
	w.load.has += n
	w.total.has += n
}

// again hands out p's ownerless partitions, always to the threads that have the fewest. It
// first takes back what an earlier call gave, because the threads' loads may have changed
// since.
func (p *pour) again() {
	for _, w := range p.ways {
		w.put(-w.poured)
		w.poured = 0
	}
	slices.SortStableFunc(p.ways, func(a, b *way) int { return cmp.Compare(a.load.has, b.load.has) })
	give := func(w *way, n int32) {
		w.put(n)
		w.poured += n
	}
	rest := p.rest
	for under := 1; rest > 0; {
		level := p.ways[0].load.has
		for under < len(p.ways) && p.ways[under].load.has == level {
			under++
		}
		rise := rest / int32(under)
		if under < len(p.ways) {
			rise = min(rise, p.ways[under].load.has-level)
		}
		if rise == 0 {
			// Take a stream of each member in turn, or run would have to even out the members.
			slices.SortStableFunc(p.ways[:under], func(a, b *way) int { return cmp.Compare(a.total.has+a.stream, b.total.has+b.stream) })
			for _, w := range p.ways[:rest] {
				give(w, 1)
			}
			return
		}
		for _, w := range p.ways[:under] {
			give(w, rise)
		}
		rest -= rise * int32(under)
	}
}

// run improves the assignment until it is as balanced as possible with the fewest moves, and
// stores how many partitions each thread gets in unit.gets.
func (f *flow) run() {
	for f.search() {
		for n := range f.nodes {
			f.nodes[n].by, f.nodes[n].seen = 0, 0
		}
	}
	f.units(func(_ int, _, thread *edge, u *unit) { u.gets = thread.has })
}

// search runs the Bellman-Ford algorithm to find cycles of negative cost: moves of partitions
// that improve the assignment. If it finds any, it makes those moves and returns true. The
// nodes keep their path costs (labels) for the next search, because those stay nearly right.
func (f *flow) search() (found bool) {
	for changed := true; changed; {
		changed = false
		// Try one more partition on each edge, and then, in reverse order, one fewer. f.edges lists
		// the edges of each path in order, so a single loop carries a lower cost along the whole
		// path.
		for i := range f.edges {
			e := &f.edges[i]
			if label := f.nodes[e.from].label.plus(e.more()); label.below(f.nodes[e.to].label) {
				f.nodes[e.to].label, f.nodes[e.to].by = label, int32(1+i)
				changed = true
			}
		}
		for i := len(f.edges) - 1; i >= 0; i-- {
			e := &f.edges[i]
			if e.has == 0 {
				continue
			}
			if label := f.nodes[e.to].label.plus(e.less()); label.below(f.nodes[e.from].label) {
				f.nodes[e.from].label, f.nodes[e.from].by = label, int32(-1-i)
				changed = true
			}
		}
		if changed && f.follow() {
			return true
		}
	}
	return false
}

// more returns how the total cost changes if the edge carries one more partition. The method
// less does the same for one fewer.
func (e *edge) more() cost { return e.step(e.has) }

func (e *edge) less() cost {
	c := e.step(e.has - 1)
	return cost{-c.threads, -c.rest}
}

// step returns the cost of one more partition while the edge carries has.
func (e *edge) step(has int32) cost {
	switch growth := int64(2*(has-e.had) + 1); {
	case e.carries == threadLoad:
		return cost{threads: growth}
	case e.carries == memberLoad:
		return cost{rest: costBalance * growth}
	case has < e.had:
		return cost{}
	}
	return cost{rest: e.over}
}

// follow walks back along each node's cheapest path to find cycles, each of which is a chain of
// partition moves that improves the assignment. It makes those moves, and reports whether there
// was a cycle.
func (f *flow) follow() (found bool) {
	for i := range f.nodes {
		f.nodes[i].seen = 0
	}
	for start := range f.nodes {
		at := int32(start)
		mark := int32(start + 1)
		for f.nodes[at].seen == 0 && f.nodes[at].by != 0 {
			f.nodes[at].seen = mark
			at = f.before(at)
		}
		if f.nodes[at].by != 0 && f.nodes[at].seen == mark {
			f.move(at)
			found = true
		}
	}
	return found
}

// before returns the node that precedes the node at on the cheapest path found to it.
func (f *flow) before(at int32) int32 {
	if by := f.nodes[at].by; by > 0 {
		return f.edges[by-1].from
	} else {
		return f.edges[-1-by].to
	}
}

// move makes the partition moves of one cycle that lowers the cost; cycle is any node on it. To
// save searches, it moves several partitions at once where each of them lowers the cost.
func (f *flow) move(cycle int32) {
	room := int32(math.MaxInt32)
	var threads, gap int32 // how many threads gain or lose, and how much more the losers have
	f.cycle(cycle, func(e *edge, sign int32) {
		switch {
		case e.carries == memberLoad:
		case e.carries == threadLoad:
			threads++
			gap -= sign * e.has
		case sign > 0 && e.has < e.had:
			room = min(room, e.had-e.has)
		case sign < 0 && e.has > e.had:
			room = min(room, e.has-e.had)
		case sign < 0:
			room = min(room, e.has)
		}
	})
	if threads > 0 {
		room = min(room, max(1, gap/threads)) // no more than evens out the threads
	}
	f.cycle(cycle, func(e *edge, sign int32) { e.has += sign * room })
}

func (f *flow) cycle(at int32, visit func(e *edge, sign int32)) {
	for start := at; ; {
		by := f.nodes[at].by
		if by > 0 {
			visit(&f.edges[by-1], 1)
		} else {
			visit(&f.edges[-1-by], -1)
		}
		at = f.before(at)
		if at == start {
			return
		}
	}
}
