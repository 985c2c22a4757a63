package doctor

import (
	"cmp"
	"slices"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

// Severity says how bad a finding is.
type Severity string

const (
	Error   Severity = "error"   // somebody waits, or data is at stake
	Warning Severity = "warning" // nothing is lost yet
	Notice  Severity = "notice"  // worth knowing; a healthy registry may have it
)

// Finding is one thing that is wrong. Nil fields are not part of it.
type Finding struct {
	Code      Code     `json:"code"`
	Severity  Severity `json:"severity"`
	Key       string   `json:"key"` // from the root
	Group     *string  `json:"group"`
	Member    *string  `json:"member"`
	Topic     *string  `json:"topic"`
	Partition *int32   `json:"partition"`
	Broker    *int32   `json:"broker"`
	What      string   `json:"what"`  // what was seen
	Means     string   `json:"means"` // what that means
	Do        string   `json:"do"`
	Repair    *Repair  `json:"repair"` // nil if none is safe
	Repaired  bool     `json:"repaired"`
	// Record is set if the finding is about a record of a share group, or a consumer's failing record or
	// batch. The command line adds the Command that prints it.
	Record  *groups.RecordName `json:"record,omitempty"`
	Command string             `json:"command,omitempty"`
	// LostLogs has the partitions of a CodeLogLost, by topic. The command line adds the Command that resets them.
	LostLogs map[string][]int32 `json:"lost_logs,omitempty"`
	// ShorterLogs has the offset from which the records are lost, for those of LostLogs whose logs have kept earlier records.
	ShorterLogs map[string]map[int32]int64 `json:"shorter_logs,omitempty"`

	repeats   bool             // it only repeats a daemon's problem
	problem   string           // the name of the daemon's problem that says the same, if there is one
	suspicion bool             // to be confirmed by a second look
	early     bool             // it has not lasted long enough: it may be confirmed later, but confirms nothing
	quiet     []span           // nothing of this may change between the looks
	lease     registry.LeaseID // that keeps the key alive: wait until it would have ended
	episode   int64            // identifies a group's state at its coordinator; it must be the same at both looks
}

// IsToldBy reports whether a trouble of the status says what the finding says, or names its cause.
func (f Finding) IsToldBy(t groups.Report) bool {
	daemonAway := t.Kind == groups.TroubleDaemonDown || t.Kind == groups.TroubleDaemonSilent
	var sameSubject bool
	switch {
	case t.Group != nil:
		sameSubject = f.Group != nil && *f.Group == *t.Group
	case daemonAway && f.Group != nil:
		sameSubject = slices.Contains(t.Affects, *f.Group)
	default:
		sameSubject = f.Broker == nil || t.Broker == nil || *f.Broker == *t.Broker
	}
	return sameSubject && f.Code.row().IsToldBy(string(t.Kind))
}

// span is a key, or all keys that begin with it.
type span struct {
	key    string
	prefix bool
}

func newFinding(c Code, p registry.Location, what string) Finding {
	e := c.Explain()
	f := Finding{Code: c, Severity: e.Severity, Key: p.Path, What: what, Means: e.Means, Do: e.Do}
	if p.Group != "" {
		f.Group = &p.Group
	}
	if p.Member != "" {
		f.Member = &p.Member
	}
	if p.Topic != "" {
		f.Topic = &p.Topic
	}
	if p.Problem != nil {
		return f
	}
	switch p.Kind {
	case registry.KindBroker, registry.KindCount:
		f.Broker = &p.Broker
	case registry.KindState, registry.KindOwner, registry.KindOffset, registry.KindReset:
		f.Partition = &p.Partition.Number
	}
	return f
}

// inOrder sorts findings as they are shown: by severity, code and key.
func inOrder(list []Finding) {
	rank := map[Severity]int{Error: 0, Warning: 1, Notice: 2}
	codes := map[Code]int{}
	for i, c := range Codes() {
		codes[c] = i
	}
	slices.SortStableFunc(list, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(rank[a.Severity], rank[b.Severity]), cmp.Compare(codes[a.Code], codes[b.Code]),
			cmp.Compare(a.Key, b.Key))
	})
}
