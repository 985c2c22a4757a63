// Package founding decides whether a node without a cluster founds one, joins one, or waits. It does no I/O.
//
// A node founds a cluster only if, in one round of questions, each other member of its settings is at the same
// beginning: all are empty, or etcdutl has restored the same snapshot on all. A member that has taken part in a
// cluster never counts, and neither does one that is away. So no cluster is founded beside one that has its data.
//
// Two kinds of member count:
//   - One that waits, and may itself found. It says so at its peer port.
//   - One whose etcd has begun to found the same cluster, while nobody in its list has started. It cannot
//     start without the others, so they would otherwise wait for ever.
//
// A founder that stops before any election has promised nothing. It asks anew at its next start, because
// another node may have been recovered meanwhile.
package founding

import "slices"

// EmptyRevision is the revision of an etcd to which nothing was written.
const EmptyRevision = 1

// An Origin is what a cluster begins with. Raft compares only logs, and the log of a restored member equals
// that of an empty founder. So members of different origins would form one cluster with two registries.
type Origin struct {
	Cluster  string // etcd's id of the cluster
	Revision int64
}

// Restored reports whether the cluster begins with data.
func (o Origin) Restored() bool { return o.Revision > EmptyRevision }

// A Member is an entry of a list of members.
type Member struct {
	ID, Name string
	URLs     []string // of its peer port
	Started  bool     // it has run in its cluster
	Learner  bool
}

// A List has the members of a cluster, as one node knows them.
type List []Member

// At returns the member with that peer URL, or nil.
func (l List) At(url string) *Member {
	if i := slices.IndexFunc(l, func(m Member) bool { return slices.Contains(m.URLs, url) }); i >= 0 {
		return &l[i]
	}
	return nil
}

func (l List) hasStarted(url string) bool {
	m := l.At(url)
	return m != nil && m.Started
}

// urlsBut returns the peer URLs of all members, without own.
func (l List) urlsBut(own string) (urls []string) {
	for _, m := range l {
		urls = append(urls, m.URLs...)
	}
	return slices.DeleteFunc(urls, func(url string) bool { return url == own })
}

// A Waiter is what a node says of itself while it has not decided, and its etcd does not run.
type Waiter struct {
	Member    string // its id among the founders of its settings
	Origin    Origin
	OnlyJoins bool
}

// An Answer is what one round has found at a peer URL.
type Answer struct {
	URL    string
	Failed bool    // a question has got no answer
	Waiter *Waiter // nil unless a node waits there

	// An etcd tells its cluster's id and the members that it knows.
	Cluster string
	Members List
	// These are needed only if the etcd SeemsNew.
	IsItself bool // it is the member that it lists at URL
	Revision int64
}

// Runs reports whether the answer is that of a member which has started in its cluster.
func (a Answer) Runs() bool { return a.Members.hasStarted(a.URL) }

// SeemsNew reports whether the answer is that of an etcd whose cluster has not started, as far as it knows.
func (a Answer) SeemsNew() bool {
	return a.Members.At(a.URL) != nil && !slices.ContainsFunc(a.Members, func(m Member) bool { return m.Started })
}

// An Action is what a node does after a round.
type Action int

const (
	// AwaitFounders waits for the Awaited to be at this node's beginning.
	AwaitFounders Action = iota
	// AwaitCluster waits for a member that runs.
	AwaitCluster
	// AwaitWitnesses waits for more of the Awaited to confirm that this member has never started.
	AwaitWitnesses
	// Found starts etcd as a founder.
	Found
	// AskToAdd has the cluster of Via add this node as a learner. A later round finds it listed.
	AskToAdd
	// Join starts etcd without data, as the member that Via lists.
	Join
	// Refuse ends the start, because the cluster of Via counts on data that this node has lost.
	Refuse
)

// A Step is the decision of one round. Via and Awaited refer to the round's answers by their index.
type Step struct {
	Action  Action
	Via     int
	Awaited []Awaited
}

// Awaited is a member that does not count yet.
type Awaited struct {
	Answer int
	Why    Reason
}

// A Reason says why a member does not count.
type Reason int

const (
	counts Reason = iota
	// NoAnswer means that a question has failed.
	NoAnswer
	// NoEtcd means that something else answers.
	NoEtcd
	// OtherCluster means that the member would found, or is part of, a cluster with another id.
	OtherCluster
	// OtherMember means that the address leads to another member of the same cluster.
	OtherMember
	// OnlyJoins means that the member is empty, but knows that a cluster exists.
	OnlyJoins
	// HasData means that the member knows of a cluster that has started.
	HasData
	// IsEmpty means that the member is empty, while this one needs its data or is restored.
	IsEmpty
	// IsRestored means that the member has a snapshot that this one lacks.
	IsRestored
)

// Node has the facts of a node at its start.
type Node struct {
	URL      string // its peer URL
	Founders List   // the members of its settings, itself included
	Origin   Origin
	// KnowsCluster says that the settings or the disk tell of a cluster that has existed.
	KnowsCluster bool
}

// A Machine is one start of a node.
type Machine struct {
	node      Node
	onlyJoins bool
	listed    []string // the other peer URLs that the running cluster has named
}

// New returns the machine of a node that is empty, or that Judge has found to be Restored.
func New(n Node) *Machine {
	// A restore of all members is meant to replace the cluster that they have known.
	return &Machine{node: n, onlyJoins: n.KnowsCluster && !n.Origin.Restored()}
}

// Says returns this node's answer to the others.
func (m *Machine) Says() Waiter {
	return Waiter{Member: m.node.Founders.At(m.node.URL).ID, Origin: m.node.Origin, OnlyJoins: m.onlyJoins}
}

// Asks returns the peer URLs of the next round.
func (m *Machine) Asks() []string {
	urls := slices.Concat(m.node.Founders.urlsBut(m.node.URL), m.listed)
	slices.Sort(urls)
	return slices.Compact(urls)
}

// Decide takes an answer for each URL of Asks.
func (m *Machine) Decide(answers []Answer) Step {
	// All answers count, since the first may be from a member that lags.
	if i := slices.IndexFunc(answers, func(a Answer) bool { return a.Members.hasStarted(m.node.URL) }); i >= 0 {
		return Step{Action: Refuse, Via: i}
	}
	if i := slices.IndexFunc(answers, Answer.Runs); i >= 0 {
		m.onlyJoins = true
		m.listed = answers[i].Members.urlsBut(m.node.URL)
		return m.decideJoin(answers, i)
	}
	if m.onlyJoins {
		return Step{Action: AwaitCluster}
	}
	step := Step{Action: Found}
	for i, a := range answers {
		if why := m.whyNoFounder(a); why != counts {
			step.Action = AwaitFounders
			step.Awaited = append(step.Awaited, Awaited{i, why})
		}
	}
	return step
}

// decideJoin lets this node take its place in a list only if it has never had that place. A member that
// lags may not know of its start, and the two would then outvote the writes that this node has lost. A start is
// written by a majority, so one of any half of the voters knows of it.
func (m *Machine) decideJoin(answers []Answer, via int) Step {
	cluster := answers[via]
	if cluster.Members.At(m.node.URL) == nil {
		return Step{Action: AskToAdd, Via: via}
	}
	voters := slices.DeleteFunc(slices.Clone(cluster.Members), func(m Member) bool { return m.Learner })
	witnesses := map[string]bool{}
	var awaited []Awaited
	for i, a := range answers {
		voter := voters.At(a.URL)
		if voter == nil {
			continue
		}
		if why := whyNoWitness(a, cluster.Cluster); why != counts {
			awaited = append(awaited, Awaited{i, why})
		} else {
			witnesses[voter.ID] = true
		}
	}
	if 2*len(witnesses) < len(voters) {
		return Step{Action: AwaitWitnesses, Via: via, Awaited: awaited}
	}
	return Step{Action: Join, Via: via}
}

func whyNoWitness(a Answer, cluster string) Reason {
	switch {
	case a.Waiter != nil:
		return IsEmpty
	case len(a.Members) == 0:
		return NoAnswer
	case a.Cluster != cluster:
		return OtherCluster
	}
	return counts
}

func (m *Machine) whyNoFounder(a Answer) Reason {
	switch {
	case a.Failed:
		return NoAnswer
	case a.Waiter != nil:
		return m.whyNoWaitingFounder(a)
	case a.Cluster == "":
		return NoEtcd
	case a.Cluster != m.node.Origin.Cluster:
		return OtherCluster
	case !a.SeemsNew() || len(a.Members) != len(m.node.Founders):
		return HasData
	case !a.IsItself:
		return OtherMember
	}
	return m.compareRevision(a.Revision)
}

func (m *Machine) whyNoWaitingFounder(a Answer) Reason {
	w := a.Waiter
	// A restore may give a cluster any id, so the data is the better explanation.
	if why := m.compareRevision(w.Origin.Revision); why != counts {
		return why
	}
	switch {
	case w.Origin.Cluster != m.node.Origin.Cluster:
		return OtherCluster
	case w.Member != m.node.Founders.At(a.URL).ID:
		return OtherMember
	case w.OnlyJoins:
		return OnlyJoins
	}
	return counts
}

func (m *Machine) compareRevision(revision int64) Reason {
	switch revision {
	case m.node.Origin.Revision:
		return counts
	case EmptyRevision:
		return IsEmpty
	}
	return IsRestored
}

// Log has the facts of a write-ahead log that a node finds at its start.
type Log struct {
	Ran          bool // a member has been ready in its directory
	Voted        bool // it has seen an election
	Snapshot     bool // it begins with data
	Alone        bool // that snapshot has one voter
	OfAnother    bool // it is that of another member of the settings
	OtherCluster bool // the settings would found a cluster with another id
}

// A Verdict says what becomes of a Log.
type Verdict int

const (
	// Keep starts etcd with the log.
	Keep Verdict = iota
	// Drop deletes what an interrupted founding has left, which is only the list of members.
	Drop
	// SetAside keeps the files of another failed start out of etcd's way.
	SetAside
	// Restored leaves the decision to a Machine whose Origin is that of the data.
	Restored
	// Misplaced refuses the start, because the data is another member's.
	Misplaced
)

// Judge tells data from what a first start has left. known says that the node has been part of a cluster.
func Judge(l Log, known bool) Verdict {
	restored := l.Snapshot && !l.Voted && !l.Alone
	promised := l.Snapshot || l.Voted
	switch {
	case l.Ran && !restored: // etcdutl's files may have been put beside the record of an earlier member
		return Keep
	case l.OfAnother && (promised || known):
		return Misplaced
	case restored:
		return Restored
	case promised:
		return Keep
	case l.OfAnother || l.OtherCluster || known:
		return SetAside
	}
	return Drop
}
