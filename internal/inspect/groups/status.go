package groups

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/inspect/lag"
	"github.com/muster-io/muster/internal/inspect/problem"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Status is the answer to "is all well?" that muster status, the page and the metrics share.
type Status struct {
	Daemons []Daemon `json:"daemons"` // by id
	Groups  *int     `json:"groups"`  // how many there are; nil if they cannot be observed
	// Troubles has those of the cluster first, and then those of the groups, the worst group
	// first. A group that only waits for a trouble of the cluster is in that trouble's Affects.
	Troubles []Report `json:"troubles"`
	// Placements has the pauses, drains and reserved places of all groups, the oldest first. They are
	// no troubles.
	Placements []Placement `json:"placements,omitempty"`
	// Losses has the groups that may have skipped records within the last hour, the latest first. They are
	// no troubles.
	Losses []Loss `json:"losses,omitempty"`
	// Quorum is nil with an external etcd, without a quorum, and until a daemon has told of the present members. It is no trouble.
	Quorum *Quorum `json:"quorum"`
	// Unknown has a sentence for each thing that cannot be observed.
	Unknown []string `json:"unknown"`
}

// Quorum says how many more failures the embedded etcd survives.
type Quorum struct {
	Voters  int      `json:"voters"`  // the number of voting members
	Silent  []string `json:"silent"`  // the names of those that some other member cannot reach, sorted
	Reserve int      `json:"reserve"` // how many of the rest may fail
}

// Daemon is one that is registered, or should be.
type Daemon struct {
	Broker     int32  `json:"broker"`
	State      string `json:"state"`      // DaemonUp, DaemonSilent or DaemonDown
	Partitions int    `json:"partitions"` // on its disk
}

// States of a Daemon.
const (
	DaemonUp     = "up"
	DaemonSilent = "silent" // it is registered, and does not answer
	DaemonDown   = "down"   // it is not registered
)

// Report is a Trouble with its subject, which the text What follows.
type Report struct {
	Subject string `json:"subject"` // "etcd", "Kafka", "the old ZooKeeper", "the observing daemon", "daemon 2" or "group shop"
	Trouble
	Broker  *int32   `json:"broker"`  // nil unless the subject is a daemon
	Group   *string  `json:"group"`   // nil unless the subject is a group
	Affects []string `json:"affects"` // the groups that wait for the subject, by name
	Stall   *Stall   `json:"stall"`   // the group's first; nil unless Kind is TroubleStalled
	// Overtaken has the partitions of a TroubleRecordsLost or a TroubleLogLost whose remaining records a
	// reset saves, by topic.
	Overtaken map[string][]int32 `json:"overtaken,omitempty"`
	// ShorterLogs has the offset from which the records are lost, for those of Overtaken whose logs have kept earlier records.
	ShorterLogs map[string]map[int32]int64 `json:"shorter_logs,omitempty"`
}

// Kinds of Trouble that the cluster can have, the gravest first.
const (
	TroubleNoQuorum     TroubleKind = "no_quorum"
	TroubleEtcdSlow     TroubleKind = "etcd_slow"
	TroubleEtcdAlarm    TroubleKind = "etcd_alarm"
	TroubleDaemonDown   TroubleKind = "daemon_down"
	TroubleDaemonSilent TroubleKind = "daemon_silent"
	TroubleVoterSilent  TroubleKind = "etcd_voter_silent"
	TroubleEtcdUnlisted TroubleKind = "etcd_members_unlisted"
	TroubleKafkaDown    TroubleKind = "kafka_down"
	TroubleOldZooKeeper TroubleKind = "old_zookeeper_unreachable"
	TroubleDisk         TroubleKind = "disk"
	TroubleLogsFailed   TroubleKind = "logs_failed"
	TroubleDropped      TroubleKind = "records_dropped"
	TroubleWorkFailing  TroubleKind = "work_failing"
	TroubleLogsReplaced TroubleKind = "logs_replaced"
	TroubleLogsForeign  TroubleKind = "logs_foreign"
	TroubleGroupRoom    TroubleKind = "group_room_short"
	TroubleKafkaSlow    TroubleKind = "kafka_slow"
	TroubleTLSFile      TroubleKind = "tls_file_unused"
	TroubleCertificate  TroubleKind = "certificate_expiring"
	TroubleBehind       TroubleKind = "observer_behind"
)

// TroubleNoCluster is what a tool reports of a registry root that no daemon uses.
const TroubleNoCluster TroubleKind = "no_cluster"

// ClusterTroubleKinds returns the kinds of Trouble that the cluster can have, the gravest first.
func ClusterTroubleKinds() []TroubleKind { return kindsOf(problem.OfCluster()) }

// GroupTroubleKinds returns the kinds of Trouble that a group can have, the gravest first.
func GroupTroubleKinds() []TroubleKind { return kindsOf(problem.OfGroups()) }

func kindsOf(rows []problem.Row) (kinds []TroubleKind) {
	for _, row := range rows {
		kinds = append(kinds, TroubleKind(row.Kind))
	}
	return kinds
}

func (f *Facts) isOwn(t Trouble) bool { return t.Kind != TroubleUnknown || len(f.WaitsFor) == 0 }

// Reports returns the group's own troubles, without one that says only that it waits for a
// trouble of the cluster.
func (f *Facts) Reports() (list []Report) {
	for _, t := range f.Troubles {
		if !f.isOwn(t) {
			continue
		}
		r := Report{Subject: "group " + f.Group, Trouble: t, Group: &f.Group, Affects: []string{}}
		if t.Kind == TroubleStalled && len(f.latestStalls()) > 0 {
			r.Stall, _ = f.likeliestStall()
		}
		if t.Kind == TroubleRecordsLost && f.Kind != KindShare {
			r.Overtaken = f.Overtaken
		}
		if t.Kind == TroubleLogLost {
			r.Overtaken = f.LostLogs
			r.ShorterLogs = f.ShorterLogs
		}
		list = append(list, r)
	}
	return list
}

// likeliestStall returns the stall whose record is most likely at fault. A hung handler stops all
// partitions of its stream, but blocks the release of only its own. ambiguous is set if another
// stall of the same member is as likely.
func (f *Facts) likeliestStall() (_ *Stall, ambiguous bool) {
	stalls := f.latestStalls()
	several := slices.ContainsFunc(stalls[1:], func(s Stall) bool { return s.Member == stalls[0].Member })
	if f.Description == nil {
		return &stalls[0], several
	}
	moving := map[registry.Partition]bool{}
	for _, r := range f.Description.Partitions {
		if r.Standing == StandingMoving {
			moving[registry.Partition{Topic: r.Topic, Number: r.Partition}] = true
		}
	}
	i := slices.IndexFunc(stalls, func(s Stall) bool { return moving[registry.Partition{Topic: s.Topic, Number: s.Partition}] })
	return &stalls[max(i, 0)], several && i < 0
}

// Status returns the status of the cluster and its groups.
func (o *Observation) Status() Status {
	s := Status{Daemons: append([]Daemon{}, o.cluster.daemons...), Troubles: append([]Report{}, o.cluster.troubles...), Unknown: []string{}}
	if q := o.cluster.quorum; q != nil {
		s.Quorum = &Quorum{Voters: q.Voters, Silent: append([]string{}, q.Silent...), Reserve: q.Reserve}
	}
	for i := range s.Troubles {
		s.Troubles[i].addAffected(o.Groups)
	}
	noQuorum := len(s.Troubles) > 0 && s.Troubles[0].Kind == TroubleNoQuorum
	switch {
	case noQuorum:
		s.Unknown = append(s.Unknown, "the groups cannot be observed until etcd answers")
		return s
	case o.Outdated() && o.Err != nil:
		s.Unknown = append(s.Unknown, "the groups cannot be observed: "+o.Err.Error())
		return s
	case o.Outdated():
		s.Unknown = append(s.Unknown, "the daemon has not read the groups yet")
		return s
	}
	s.Groups = new(len(o.Groups) + o.Omitted)
	doubted := map[doubt][]*Facts{}
	for _, f := range o.Groups {
		s.Troubles = append(s.Troubles, f.Reports()...)
		if d := f.doubt(); d != noDoubt {
			doubted[d] = append(doubted[d], f)
		}
		if f.Loss != nil {
			s.Losses = append(s.Losses, *f.Loss)
		}
		if f.Description != nil {
			s.Placements = append(s.Placements, f.Description.Placements...)
		}
	}
	slices.SortStableFunc(s.Losses, func(a, b Loss) int { return b.Time.Compare(a.Time) })
	slices.SortStableFunc(s.Placements, func(a, b Placement) int {
		return cmp.Or(a.Since, &time.Time{}).Compare(*cmp.Or(b.Since, &time.Time{}))
	})
	for _, d := range slices.Sorted(maps.Keys(doubted)) {
		s.Unknown = append(s.Unknown, d.text(doubted[d]))
	}
	if o.Omitted > 0 {
		s.Unknown = append(s.Unknown, "the daemon's limits leave "+safetext.Count(o.Omitted, "group")+" unobserved")
	}
	return s
}

// A doubt is a reason why a group may or may not be well.
type doubt int

const (
	noDoubt doubt = iota
	doubtNeverCommitted
	doubtNoCommitYet
	doubtLeftEarly
	doubtDroppedTopic
	doubtExpired
	doubtCollapsed
	doubtIgnored
)

func (f *Facts) doubt() doubt {
	switch {
	case f.ignored:
		return doubtIgnored
	case len(f.Troubles) > 0, f.Description != nil && f.Description.readInZooKeeper():
		return noDoubt
	case f.collapsed() && time.Since(f.LastMove.Time) < abandonedAfter:
		return doubtCollapsed
	case f.NeverCommitted > 0:
		return doubtNeverCommitted
	case f.silence.Doubt == lag.LeftEarly:
		return doubtLeftEarly
	case f.silence.Doubt == lag.DroppedTopic:
		return doubtDroppedTopic
	case f.silence.Doubt == lag.Expired:
		return doubtExpired
	case f.Members > 0 && f.Trend == "" && f.Lag != nil && *f.Lag > f.lagSetAside() && !f.LagPartial:
		return doubtNoCommitYet
	}
	return noDoubt
}

// lagSetAside returns the part of the lag that is in paused and reserved partitions.
func (f *Facts) lagSetAside() (lag int64) {
	if f.Description == nil {
		return 0
	}
	for i := range f.Description.Partitions {
		if r := &f.Description.Partitions[i]; r.isSetAside() && r.Lag != nil && !r.Unsubscribed {
			lag += max(*r.Lag, 0)
		}
	}
	return lag
}

// longestPatience returns how long a stall of the groups may take to show. Their members may have stated long delays.
func longestPatience(list []*Facts) time.Duration {
	longest := lag.LongestPatience
	for _, f := range list {
		if f.Description == nil {
			continue
		}
		for i := range f.Description.Partitions {
			p := f.Description.Partitions[i].sample(groupapi.Offset{})
			longest = max(longest, p.FirstPatience())
		}
	}
	return longest
}

func (d doubt) text(list []*Facts) string {
	names := make([]string, len(list))
	for i, f := range list {
		names[i] = f.Group
	}
	groups := groupNames(names)
	switch d {
	case doubtNoCommitYet:
		return fmt.Sprintf("the daemon has yet to see %s commit; a stall takes up to %.0f s to show", groups, longestPatience(list).Seconds())
	case doubtLeftEarly:
		return "the members of " + groups + " left without a commit while records arrived; they may have crashed"
	case doubtCollapsed:
		return fmt.Sprintf("%s lost the last member just now; that is a problem unless one returns within %.0f s", groups, TroubleMembersLost.row().Delay.Seconds())
	case doubtDroppedTopic:
		return "a job of " + groups + " no longer commits some of its topics; it may have given them up, or a task may have died"
	case doubtIgnored:
		return "--ignore-groups hides any problems of " + groups
	case doubtExpired:
		return "the progress of " + groups + " is unknown: all records after some committed offsets have been deleted"
	}
	return "the progress of " + groups + " is unknown: some owned partitions have records, and were never committed"
}

// Counts returns how many groups have troubles of their own, and how many are held up by the cluster's.
func (s Status) Counts() (needy, waiting int) {
	own, held := map[string]bool{}, map[string]bool{}
	for _, t := range s.Troubles {
		if t.Group != nil {
			own[*t.Group] = true
		}
		for _, group := range t.Affects {
			held[group] = true
		}
	}
	return len(own), len(held)
}

// addAffected adds the groups that wait for the subject of a trouble.
func (r *Report) addAffected(list []*Facts) {
	r.Affects = []string{}
	if r.Kind == TroubleDisk { // consumers can still read
		return
	}
	for _, f := range list {
		if slices.Contains(f.WaitsFor, r.Subject) {
			r.Affects = append(r.Affects, f.Group)
		}
	}
	slices.Sort(r.Affects)
	if len(r.Affects) > 0 {
		r.Why += "; it blocks " + safetext.Count(len(r.Affects), "group") + ": " + kafkagroup.Names(r.Affects)
	}
}

func groupNames(names []string) string {
	if len(names) == 1 {
		return "group " + names[0]
	}
	return "the groups " + kafkagroup.Names(slices.Sorted(slices.Values(names)))
}

// EtcdFails returns the Status of a cluster whose etcd fails with err.
func EtcdFails(now time.Time, err error) Status {
	o := Observation{Err: err, cluster: clusterStatus{troubles: []Report{etcdTrouble(now, err, false, nil)}}}
	return o.Status()
}
