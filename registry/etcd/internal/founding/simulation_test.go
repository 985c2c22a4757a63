package founding

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/mutate"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// The simulation drives the machines of a cluster's nodes against a model of etcd. Each question of a round,
// each decision and each start of etcd is a step of its own, so that any fault can come between two of them.
//
// The model has Raft's rule for votes. A majority takes a write in one step, and its members have then started.

const clusterID = "cluster"

// A history is one registry, from its founding or recovery on.
type history struct {
	revision int64 // of its origin
	writes   int   // that a majority has taken
}

// etcdData is what etcd has on a node's disk.
type etcdData struct {
	Log
	member   string
	revision int64 // of its origin; 0 for a member that has joined, to which the leader sends everything
	members  List
	history  *history // nil until it has taken a write
	writes   int
}

type phase int

const (
	down     phase = iota
	asking         // its machine runs
	starting       // it has decided, and nothing listens yet
	running        // its etcd runs
)

type node struct {
	url string
	// The disk has these.
	data   *etcdData
	known  bool
	marked bool // it has been refused or added

	phase   phase
	machine *Machine
	asks    []string
	answers []Answer
	next    *etcdData // what the start of etcd writes
}

type world struct {
	t        *testing.T
	seed     uint64
	random   *rand.Rand
	nodes    []*node
	founders List
	cut      map[[2]*node]bool
	added    int
	trace    []string
	seen     map[Action]int
}

func newWorld(t *testing.T, seed uint64, seen map[Action]int) *world {
	w := &world{t: t, seed: seed, random: rand.New(rand.NewPCG(seed, 0)), cut: map[[2]*node]bool{}, seen: seen}
	for i := range []int{2, 3, 3, 3, 4, 5}[w.random.IntN(6)] {
		url := fmt.Sprint("n", i)
		w.nodes = append(w.nodes, &node{url: url})
		w.founders = append(w.founders, Member{ID: url, Name: url, URLs: []string{url}})
	}
	return w
}

func (w *world) note(n *node, event string) { w.trace = append(w.trace, n.url+" "+event) }

func (w *world) fail(format string, args ...any) {
	w.t.Helper()
	w.t.Fatalf("%s\nseed %d with %d nodes is broken: %s", strings.Join(w.trace, "\n"), w.seed, len(w.nodes), fmt.Sprintf(format, args...))
}

func (w *world) pick() *node { return w.nodes[w.random.IntN(len(w.nodes))] }

func (w *world) at(url string) *node {
	return w.nodes[slices.IndexFunc(w.nodes, func(n *node) bool { return n.url == url })]
}

// advance lets a node take its next step.
func (w *world) advance(n *node) {
	switch n.phase {
	case down:
		w.start(n)
	case asking:
		if len(n.answers) < len(n.asks) {
			n.answers = append(n.answers, w.ask(n, w.at(n.asks[len(n.answers)])))
		} else {
			w.decide(n)
		}
	case starting:
		w.note(n, "starts etcd")
		n.data, n.phase = n.next, running
	case running:
		w.lead(n)
	}
}

func (w *world) start(n *node) {
	origin := Origin{clusterID, EmptyRevision}
	if n.data != nil {
		switch Judge(n.data.Log, n.known) {
		case Keep:
			w.note(n, "starts with its data")
			n.phase = running
			return
		case Restored:
			origin.Revision = n.data.revision
		default:
			n.data = nil
		}
	}
	w.note(n, fmt.Sprint("begins to ask at revision ", origin.Revision))
	n.machine = New(Node{URL: n.url, Founders: w.founders, Origin: origin, KnowsCluster: n.known || n.marked})
	n.phase, n.asks, n.answers = asking, n.machine.Asks(), nil
}

func (w *world) ask(from, to *node) Answer {
	switch {
	case w.cut[[2]*node{from, to}]:
	case to.phase == asking:
		return Answer{URL: to.url, Waiter: new(to.machine.Says())}
	case to.phase == running:
		// A cluster may start and take no write to a key, so the revision alone does not show a history.
		return Answer{URL: to.url, Cluster: clusterID, Members: to.data.members, IsItself: true, Revision: max(to.data.revision, EmptyRevision)}
	}
	return Answer{URL: to.url, Failed: true}
}

func (w *world) decide(n *node) {
	step := n.machine.Decide(n.answers)
	w.seen[step.Action]++
	via := n.answers[step.Via]
	n.asks, n.answers = n.machine.Asks(), nil
	switch step.Action {
	case Found:
		w.note(n, "founds")
		n.phase, n.next = starting, n.data
		if n.data == nil {
			n.next = &etcdData{member: n.url, revision: EmptyRevision, members: w.founders}
		}
	case Join:
		w.note(n, "joins by "+via.URL)
		n.phase, n.data = starting, nil
		n.next = &etcdData{member: via.Members.At(n.url).ID}
	case AskToAdd:
		n.marked = true
		w.change(w.at(via.URL), func(members List) List {
			if members.At(n.url) != nil || slices.ContainsFunc(members, func(m Member) bool { return m.Learner }) {
				return members
			}
			w.note(n, "is added")
			w.added++
			return append(members, Member{ID: fmt.Sprint("added", w.added), URLs: []string{n.url}, Learner: true})
		})
	case Refuse:
		w.note(n, "is refused by "+via.URL)
		n.marked, n.phase = true, down
	}
}

// followers returns the nodes that would follow a leader, itself included, or nil if it gets no majority.
func (w *world) followers(leader *node) (followers []*node) {
	if leader.phase != running {
		return nil
	}
	voters, votes := 0, 0
	for _, m := range leader.data.members {
		n := w.at(m.URLs[0])
		follows := n.phase == running && !w.cut[[2]*node{leader, n}] && n.data.member == m.ID && n.data.writes <= leader.data.writes
		if follows {
			followers = append(followers, n)
		}
		if !m.Learner {
			voters++
		}
		if !m.Learner && follows {
			votes++
		}
	}
	if 2*votes <= voters || !slices.Contains(followers, leader) {
		return nil
	}
	return followers
}

// lead has a node win an election, or write if it has won one.
func (w *world) lead(n *node) {
	if n.data.Voted {
		w.change(n, func(members List) List { return members })
		return
	}
	for _, f := range w.followers(n) {
		w.note(f, "votes")
		f.data.Voted = true
	}
}

// change writes the list of members through a majority, and checks the promises.
func (w *world) change(leader *node, edit func(List) List) {
	followers := w.followers(leader)
	if followers == nil {
		return
	}
	h := leader.data.history
	if h == nil {
		for _, n := range w.nodes {
			if n.data != nil && n.data.history != nil {
				w.fail("%s leads a second cluster, while %s has the data of the first", leader.url, n.url)
			}
		}
		h = &history{revision: leader.data.revision}
	}
	if leader.data.writes != h.writes {
		w.fail("%s leads with %d of %d writes", leader.url, leader.data.writes, h.writes)
	}
	members := slices.Clone(leader.data.members)
	for _, n := range followers {
		sameOrigin := n.data.history == nil && (n.data.revision == 0 || n.data.revision == h.revision)
		if n.data.history != h && !sameOrigin {
			w.fail("%s and %s are one cluster with two registries", leader.url, n.url)
		}
		if n.data.history == nil {
			w.note(n, "has started under "+leader.url)
		}
		members.At(n.url).Started = true
		members.At(n.url).Learner = false
	}
	members = edit(members)
	h.writes++
	for _, n := range followers {
		n.data = &etcdData{Log: Log{Ran: true, Voted: true}, member: n.data.member, revision: h.revision, members: members, history: h, writes: h.writes}
		n.known = true
	}
}

func (w *world) kill(n *node) {
	w.note(n, "is killed")
	n.phase = down
}

// cutOff cuts or mends one link, or all links of a node.
func (w *world) cutOff(n *node) {
	others, cut := []*node{w.pick()}, w.random.IntN(2) == 0
	if w.random.IntN(2) == 0 {
		others = w.nodes
	}
	for _, other := range others {
		if other != n {
			w.note(n, fmt.Sprintf("to %s is cut: %t", other.url, cut))
			w.cut[[2]*node{n, other}], w.cut[[2]*node{other, n}] = cut, cut
		}
	}
}

// lose takes a node's etcd data, or its whole disk.
func (w *world) lose(n *node) {
	n.phase, n.data, n.marked = down, nil, false
	n.known = n.known && w.random.IntN(4) == 0
	w.note(n, fmt.Sprint("loses its data; known: ", n.known))
}

// restore is etcdutl snapshot restore on one node, which may get either of two snapshots.
func (w *world) restore(n *node) {
	revision := []int64{50, 50, 50, 60}[w.random.IntN(4)]
	w.note(n, fmt.Sprint("is restored to revision ", revision))
	ran := n.data != nil && n.data.Ran && w.random.IntN(2) == 0
	n.phase = down
	n.data = &etcdData{Log: Log{Snapshot: true, Ran: ran}, member: n.url, revision: revision, members: w.founders}
}

// remove is muster cluster remove, for a member that has lost its data.
func (w *world) remove(n *node) {
	w.change(w.pick(), func(members List) List {
		if n.data != nil || !members.hasStarted(n.url) {
			return members
		}
		w.note(n, "is removed")
		return slices.DeleteFunc(members, func(m Member) bool { return m.URLs[0] == n.url })
	})
}

// recoverOn follows the manual. Nodes that wait go on, and their rounds end within the recovery's wait.
func (w *world) recoverOn(n *node) {
	w.note(n, "is recovered")
	for _, other := range w.nodes {
		other.answers = nil
		if other.phase != asking || other == n {
			other.phase = down
		}
		if other.phase == down && other.data != nil && other.data.Voted {
			other.data = nil
		}
	}
	alone := List{{ID: n.url, URLs: []string{n.url}, Started: true}}
	n.data = &etcdData{Log: Log{Ran: true, Voted: true}, member: n.url, members: alone, history: &history{revision: 99}}
}

// run takes steps at random. Nodes differ in speed, and each seed has its own rate of faults.
func (w *world) run(faults []func(*node)) {
	calm := 3 + w.random.IntN(40)
	speeds := map[*node]int{}
	for range 100 + w.random.IntN(500) {
		n := w.pick()
		switch {
		case w.random.IntN(calm) == 0:
			faults[w.random.IntN(len(faults))](n)
			speeds[w.pick()] = w.random.IntN(4)
		case w.random.IntN(1+speeds[n]*speeds[n]) == 0:
			w.advance(n)
		}
	}
}

// settle mends the network, and reports whether all nodes come to serve the same registry.
func (w *world) settle() bool {
	clear(w.cut)
	for range 80 {
		for _, i := range w.random.Perm(len(w.nodes)) {
			w.advance(w.nodes[i])
		}
		if !slices.ContainsFunc(w.nodes, func(n *node) bool {
			return n.phase != running || n.data.history == nil || n.data.writes != n.data.history.writes
		}) {
			return true
		}
	}
	return false
}

func TestKillsAndCutsEndInOneClusterWithoutAnOperator(t *testing.T) {
	for _, seed := range soak.Seeds(t, soak.Choose(1_000, 30_000)) {
		w := newWorld(t, seed, map[Action]int{})
		if seed%4 == 0 { // the same snapshot is on all nodes
			for _, n := range w.nodes {
				n.known = true
				n.data = &etcdData{Log: Log{Snapshot: true}, member: n.url, revision: 50, members: w.founders}
			}
		}
		w.run([]func(*node){w.kill, w.cutOff})
		if !w.settle() {
			w.fail("the nodes wait for ever")
		}
	}
}

func TestLostDisksMakeNoSecondCluster(t *testing.T) {
	seen := map[Action]int{}
	seeds := soak.Seeds(t, soak.Choose(3_000, 200_000))
	for _, seed := range seeds {
		w := newWorld(t, seed, seen)
		faults := []func(*node){w.kill, w.cutOff, w.cutOff, w.lose, w.lose, w.remove}
		w.run(append(faults, [][]func(*node){nil, {w.restore}, {w.restore, w.restore, w.recoverOn}}[seed%3]...))
		if w.settle() {
			continue
		}
		w.recoverOn(w.pick())
		if !w.settle() {
			w.fail("the nodes wait for ever after a recovery")
		}
	}
	for action := range Refuse + 1 {
		if seen[action] == 0 && len(seeds) >= 1_000 {
			t.Errorf("no seed has led to action %d", action)
		}
	}
}

func TestFoundingMutants(t *testing.T) {
	mutate.Run(t, mutate.CaughtBy("Test(KillsAndCuts|LostDisks).*", []mutate.Mutant{
		{"a member that is away counts", "founding.go", "case a.Failed:\n\t\treturn NoAnswer", "case a.Failed:\n\t\treturn counts"},
		{"a founder that has begun does not count", "founding.go", "return m.compareRevision(a.Revision)", "return HasData"},
		{"a restored member counts as empty", "founding.go", "\t}\n\treturn IsRestored", "\t}\n\treturn counts"},
		{"a restored member starts at once", "founding.go", "case restored:\n\t\treturn Restored", "case restored:\n\t\treturn Keep"},
		{"a restore beside a record starts at once", "founding.go", "l.Ran && !restored", "l.Ran"},
		{"restored members only join", "founding.go", "n.KnowsCluster && !n.Origin.Restored()", "n.KnowsCluster"},
		{"a member returns without its data", "founding.go", "return a.Members.hasStarted(m.node.URL)", "return false"},
		{"one witness is enough", "founding.go", "2*len(witnesses) < len(voters)", "len(witnesses) == 0"},
		{"an interrupted founder does not ask again", "founding.go", "\t}\n\treturn Drop", "\t}\n\treturn Keep"},
	}), "is broken.*", "SEEDS=30000")
}
