package groups

import (
	"cmp"
	"reflect"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
)

// Cutover says which side has a group while daemons run with --zookeeper-from.
type Cutover struct {
	// State is "zookeeper", "taking", "here" or "returning". It is empty if the record cannot be read.
	State   string `json:"state"`
	Summary string `json:"summary"`
	// InZooKeeper counts the group's consumers in the old ZooKeeper. It is nil unless the group
	// also has members at Muster, or Muster has it. Hosts has those of the first 50.
	InZooKeeper *int     `json:"in_zookeeper"`
	Hosts       []string `json:"hosts"`
	Blocked     *string  `json:"blocked"` // why the group cannot change sides

	group *cutover.Group
}

// StateWaiting is the state of a group whose members get no partitions, because the old ZooKeeper
// has the group. Its partitions have StandingWaiting.
const (
	StateWaiting    State    = "waiting"
	StandingWaiting Standing = "waiting"
)

// setCutover takes nil if there is no cut-over. It writes to the rows.
func (d *Description) setCutover(g *cutover.Group) {
	if g == nil || d.Kind == KindShare {
		return
	}
	if len(d.Members) > 0 {
		g = g.WithMembers()
	}
	d.Cutover = &Cutover{
		State:       string(g.Record.State),
		Summary:     g.Summary(),
		InZooKeeper: unlessZero(g.Report.Members),
		Hosts:       g.Hosts(),
		Blocked:     unlessZero(g.Report.Blocked),
		group:       g,
	}
	d.countInLag(g.Report.Unread)
	// A group with owners runs here, and its record is about to say so.
	owned := slices.ContainsFunc(d.Partitions, func(r Row) bool { return r.Owner != nil })
	// Kafka clients are no members while they wait, so only the report tells of them.
	wanted := len(d.Members) > 0 || g.Reported()
	if g.Here() || owned || !wanted {
		return
	}
	d.State = StateWaiting
	for i := range d.Partitions {
		if r := &d.Partitions[i]; r.Standing == StandingOwnerless {
			r.Standing, r.Why = StandingWaiting, nil
		}
	}
}

// countInLag takes the topics of consumers that wait on another side.
func (d *Description) countInLag(topics []string) {
	for i := range d.Partitions {
		if r := &d.Partitions[i]; r.Unsubscribed && slices.Contains(topics, r.Topic) {
			r.Unsubscribed = false
		}
	}
}

// cutoverUnfit returns why a group is not in order although its members here may be.
func (d *Description) cutoverUnfit() []string {
	if d.State == StateWaiting || d.Cutover != nil && d.Cutover.InZooKeeper != nil {
		return []string{"Group " + d.Group + " is not at Muster alone: " + d.Cutover.Summary}
	}
	return nil
}

// readInZooKeeper reports whether the group's progress is in the old ZooKeeper, so that its lag here says nothing.
func (d *Description) readInZooKeeper() bool {
	if d.Cutover == nil {
		return false
	}
	g := d.Cutover.group
	return d.State == StateWaiting || !g.Here() && g.Record.Returned
}

// cutoverProblem returns the group's problem of a kind, or the zero Problem.
func (f *Facts) cutoverProblem(kind cutover.Kind) cutover.Problem {
	if c := f.Description.Cutover; c != nil {
		for _, p := range c.group.Problems() {
			if p.Kind == kind {
				return p
			}
		}
	}
	return cutover.Problem{}
}

// cutoverDetector takes its times from the coordinator's report, which outlasts the Observer.
func cutoverDetector(kind cutover.Kind) detector {
	return detector{
		find: func(f *Facts) (what, why string) {
			p := f.cutoverProblem(kind)
			return p.What, p.Why
		},
		due:      func(f *Facts) time.Time { return f.cutoverProblem(kind).Due },
		complete: func(t *Trouble, f *Facts, _ time.Time) { t.Since = cmp.Or(f.cutoverProblem(kind).Since, t.Since) },
	}
}

func findUnexplainedWait(f *Facts) (what, why string) {
	if f.State != StateWaiting || f.Description.Cutover.group.Reported() || f.Description.Cutover.group.Outage != "" {
		return "", ""
	}
	return "waits for a move from ZooKeeper that does not end", "the coordinator reports no cause; see the logs of the daemons with --zookeeper-from"
}

// setEstate takes in the state of the cut-over.
func (s *observerState) setEstate(now time.Time, e cutover.Estate) {
	before := s.estate
	s.estate = e
	for name := range e.Reports {
		if s.groups[name] == nil { // its Kafka clients wait, and have left no key
			s.touch(name, true)
		}
	}
	for name, g := range s.groups {
		if g.facts != nil && !reflect.DeepEqual(before.Group(name), e.Group(name)) {
			s.judge(now, g, false)
		}
	}
}
