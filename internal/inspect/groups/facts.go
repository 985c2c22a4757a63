package groups

import (
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/inspect/lag"
	"github.com/muster-io/muster/offsets/groupapi"
)

// Facts is the summary of a group that the command line, the metrics and the page share.
// Nil stands for none or unknown.
type Facts struct {
	Group      string `json:"group"`
	Kind       string `json:"kind"`
	State      State  `json:"state"`
	Members    int    `json:"members"`    // 0 if State is unknown, as are the next three
	Partitions int    `json:"partitions"` // that the members subscribe to or own
	Owned      int    `json:"owned"`
	Ownerless  int    `json:"ownerless"`

	// Lag is the sum over the partitions with an offset in the store that counts, without
	// the topics that the members do not read. It is a lower bound if LagPartial is set, because
	// a broker did not answer.
	Lag        *int64     `json:"lag"`
	LagPartial bool       `json:"lag_partial"`
	Topics     []TopicLag `json:"topics"` // by name
	// NeverCommitted counts the partitions that have an owner and records, but no offset.
	NeverCommitted int `json:"never_committed,omitempty"`
	// Records is the sum over the partitions of a share group whose lag is known.
	Records *groupapi.ShareCounts `json:"records,omitempty"`
	// LostLogs has the partitions in which the group's offset is from a log that was lost, by topic.
	LostLogs map[string][]int32 `json:"lost_logs,omitempty"`
	// ShorterLogs has the offset from which the records are lost, for those of LostLogs whose logs have kept earlier records.
	ShorterLogs map[string]map[int32]int64 `json:"shorter_logs,omitempty"`

	Progress
	LastMove *GroupMove `json:"last_move"` // without its handovers
	// Migration is the phase of the group's migration. It is empty if nobody has begun one.
	Migration string `json:"migration"`
	// Troubles are the reasons why the group needs an operator, the gravest first.
	Troubles []Trouble `json:"troubles"`
	// WaitsFor has the subjects of the cluster's troubles that affect the group, such as "daemon 2".
	// They explain a TroubleUnknown. Only an Observer knows them.
	WaitsFor []string `json:"waits_for,omitempty"`

	Description *Description `json:"-"`
	// Moves has the newest moves, oldest first. Only an Observer sets it.
	Moves []GroupMove `json:"-"`
	// LagHistory has the group's lag over the last half hour, oldest first. Each value holds until the
	// next point, and the last until now. Only an Observer sets it.
	LagHistory []LagPoint `json:"-"`

	restless string // why the group counts as rebalancing all the time
	ignored  bool   // by ObserverOptions.Ignore
}

// Facts returns the facts that one look can tell. An Observer knows the rest.
func (d *Description) Facts() *Facts {
	f := &Facts{Group: d.Group, Kind: d.Kind, State: d.State, Members: len(d.Members), Topics: []TopicLag{}, LastMove: d.LastMove,
		Migration: d.Migration, Progress: Progress{Stalls: []Stall{}}, Troubles: []Trouble{}, LostLogs: d.lostLogs, ShorterLogs: d.shorterLogs, Description: d}
	if o := d.Readers(); o != nil {
		f.LastCommit = o.LastCommit
	}
	setAside := 0
	for i := range d.Partitions {
		r := &d.Partitions[i]
		switch {
		case r.Owner != nil:
			f.Owned++
		case r.isSetAside() && f.Members > 0 && !r.Unsubscribed:
			setAside++
		case r.Standing == StandingOwnerless, r.Standing == StandingMoving:
			f.Ownerless++
		}
		if r.NeverCommitted() {
			f.NeverCommitted++
		}
		partial := r.OffsetUnknown || r.endUnknown && (r.Offset != nil || r.Share != nil)
		if r.Lag == nil && !partial {
			continue
		}
		if n := len(f.Topics); n == 0 || f.Topics[n-1].Topic != r.Topic {
			f.Topics = append(f.Topics, TopicLag{Topic: r.Topic, Unsubscribed: r.Unsubscribed})
		}
		t := &f.Topics[len(f.Topics)-1]
		t.Partial, f.LagPartial = t.Partial || partial, f.LagPartial || partial && !r.Unsubscribed
		if r.Lag != nil { // an offset past the end must not hide the lag of others
			addLag(&t.Lag, max(*r.Lag, 0))
		}
		if r.Lag != nil && r.Share != nil {
			addCounts(&t.Records, r.Share.ShareCounts)
			addCounts(&f.Records, r.Share.ShareCounts)
		}
		if r.Lag != nil && !r.Unsubscribed {
			addLag(&f.Lag, max(*r.Lag, 0))
		}
	}
	f.Partitions = f.Owned + f.Ownerless + setAside
	f.LagPartial = f.LagPartial || d.TopicError != nil && len(d.Partitions) == 0
	if f.caughtUp() {
		f.Trend = TrendCaughtUp
	}
	return f
}

func addLag(sum **int64, n int64) {
	if *sum == nil {
		*sum = new(int64)
	}
	**sum += n
}

func (f *Facts) caughtUp() bool { return f.Lag != nil && *f.Lag == 0 && !f.LagPartial }

func (f *Facts) mayStall() bool {
	return len(f.Stalls) > 0 || f.Trend == TrendStandingStill && f.Owned > 0 ||
		slices.ContainsFunc(f.Troubles, func(t Trouble) bool { return t.Kind == TroubleTransaction || t.Kind == TroubleRecordsLost })
}

// Adopt adds what an Observer knew of the group a moment earlier, which may be nil.
func (f *Facts) Adopt(observed *Facts) {
	if observed == nil {
		return
	}
	seen := f.Troubles
	if d := f.Description; d != nil && d.RunsInZooKeeper() { // the Observer follows the offsets at Muster, which stand still
		observed = &Facts{Progress: f.Progress, Troubles: observed.Troubles, WaitsFor: observed.WaitsFor}
	}
	f.Progress, f.Troubles, f.WaitsFor = observed.Progress, observed.Troubles, observed.WaitsFor
	// What this look contradicts is outdated. A broker that has not answered contradicts nothing.
	f.Stalls = slices.DeleteFunc(slices.Clone(f.Stalls), func(s Stall) bool {
		return s.NeverCommitted && f.NeverCommitted == 0 || !s.NeverCommitted && f.hasNoLagIn(s.Topic)
	})
	hadLag := observed.LagPartial || observed.Lag != nil && *observed.Lag > 0 // otherwise a trouble is about partitions without an offset
	noLag := hadLag && (f.caughtUp() || f.Lag == nil && !f.LagPartial)
	noStall := len(f.Stalls) == 0 && (len(observed.Stalls) > 0 || noLag)
	f.Troubles = slices.DeleteFunc(slices.Clone(f.Troubles), func(t Trouble) bool {
		stallEnded := t.Kind == TroubleStalled && noStall
		lagEnded := noLag && t.Kind.row().OfLag
		wasReset := t.Kind == TroubleLogLost && len(f.LostLogs) == 0
		return stallEnded || lagEnded || wasReset
	})
	for _, t := range seen {
		if !slices.ContainsFunc(f.Troubles, func(o Trouble) bool { return o.Kind == t.Kind }) {
			f.Troubles = append(f.Troubles, t)
		}
	}
	if f.Lag == nil || f.caughtUp() {
		f.OldestUnread = nil
		f.CaughtUpAt = nil
		f.Slowest = nil
	}
	switch {
	case f.caughtUp() && len(f.Stalls) == 0:
		f.Trend = TrendCaughtUp
	case f.Trend == TrendCaughtUp || f.Lag == nil:
		f.Trend = ""
	}
}

// hasNoLagIn reports whether the group is known to have nothing to read in a topic.
func (f *Facts) hasNoLagIn(topic string) bool {
	i, found := slices.BinarySearchFunc(f.Topics, topic, func(t TopicLag, name string) int { return strings.Compare(t.Topic, name) })
	if !found {
		return !f.LagPartial
	}
	t := f.Topics[i]
	return t.Unsubscribed || !t.Partial && equal(t.Lag, new(int64))
}

// TopicLag is a group's lag in one topic.
type TopicLag struct {
	Topic   string `json:"topic"`
	Lag     *int64 `json:"lag"`
	Partial bool   `json:"partial"`
	// Unsubscribed reports that the members do not read the topic, so the group's lag omits it.
	Unsubscribed bool `json:"unsubscribed,omitempty"`
	// Records is set in a share group.
	Records *groupapi.ShareCounts `json:"records,omitempty"`
}

// Progress is what an Observer has learned about a group's commits.
type Progress struct {
	Trend Trend `json:"trend"`
	// LastCommit is when an offset last changed. The registry stores no times, so it is nil
	// if no offset there has changed since Observed.
	LastCommit *time.Time `json:"last_commit"`
	Observed   *time.Time `json:"observed"` // when the Observer first saw the group
	// Stalls lists the partitions that are owned, behind, and not moving.
	Stalls []Stall `json:"stalls"`
	// OldestUnread is the oldest of Unread in the topics that the members read. It is nil if the group
	// has no lag, or if that is unknown.
	OldestUnread *Unread `json:"oldest_unread,omitempty"`
	// Unread has the oldest unread record of each partition with lag, in the order of the rows.
	Unread []Unread `json:"unread,omitempty"`
	// CaughtUpAt is about when a group that is catching up will have no lag. It is nil if that is unknown.
	CaughtUpAt *time.Time `json:"caught_up_at,omitempty"`
	// Slowest is nil unless the group is falling behind.
	Slowest *Slowest `json:"slowest,omitempty"`
	// Overtaken has the partitions whose logs have dropped records that the group has not committed, by
	// topic. It omits those that are paused.
	Overtaken map[string][]int32 `json:"overtaken,omitempty"`
	// Loss is set for an hour after such an offset has moved on.
	Loss *Loss `json:"loss,omitempty"`

	byJob        bool // the last commit came from a client without membership
	silence      lag.Silence
	fallingSince time.Time // zero unless falling behind is a problem
	troughsRise  bool      // of some partition
	losing       string    // the partitions that are overtaken again and again, but not now
}

// Unread tells since when the record at a partition's committed offset has waited.
type Unread struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	// Since is when the record was in the log, by the Observer's looks at the log's end.
	Since time.Time `json:"since"`
	// AtLeast reports that the Observer has not seen the record arrive, so that it may be much older.
	AtLeast bool `json:"at_least"`
}

// LagPoint is a group's lag at a time. Lag is nil while it is unknown.
type LagPoint struct {
	Time time.Time `json:"time"`
	Lag  *int64    `json:"lag"`
}

// Stall is a partition that is owned, behind, and not moving.
type Stall struct {
	Topic     string    `json:"topic"`
	Partition int32     `json:"partition"`
	Offset    int64     `json:"offset"`
	Lag       int64     `json:"lag"`
	Member    string    `json:"member"`
	Since     time.Time `json:"since"`
	// NeverCommitted reports that the partition has no offset. Offset is then where the log
	// ended when the Observer first saw an owner, and Lag is how much it has grown since.
	NeverCommitted bool `json:"never_committed,omitempty"`
	// Batch is set if the member works on several records at once, from Offset on.
	Batch *Batch `json:"batch,omitempty"`
}

// Trend says how a group's lag develops. It is empty while that is unknown.
type Trend string

// Trends.
const (
	TrendCaughtUp      = Trend(lag.CaughtUp) // no lag
	TrendKeepingUp     = Trend(lag.KeepingUp)
	TrendCatchingUp    = Trend(lag.CatchingUp)
	TrendFallingBehind = Trend(lag.FallingBehind)
	TrendStandingStill = Trend(lag.StandingStill)
)

// MarshalJSON writes null for an unknown trend.
func (t Trend) MarshalJSON() ([]byte, error) { return json.Marshal(unlessZero(string(t))) }

// Trouble is a reason why a group needs an operator.
type Trouble struct {
	Kind  TroubleKind `json:"kind"`
	What  string      `json:"what"` // follows the group's name: "waits for a topic that does not exist"
	Why   string      `json:"why"`  // the details: "topic odrers does not exist"
	Since time.Time   `json:"since"`
	// Record is set if the trouble of a share group, or a consumer's failing work, is about one.
	Record *RecordName `json:"record,omitempty"`
}

// Observation is what an Observer knows at one time. It is immutable. A group whose facts
// have not changed has the same *Facts in the next Observation.
type Observation struct {
	At      time.Time // when the registry last answered; zero before that
	Err     error     // why the latest attempt failed; the rest is then as of At
	Groups  []*Facts  // worst first
	Omitted int       // groups beyond the Observer's limits
	Cutover bool      // some daemon has --zookeeper-from

	polled       time.Time // when the latest poll of the stalled groups began
	unanswered   time.Time // when the registry was first asked in vain since At; zero if that is unknown
	cluster      clusterStatus
	behind       backlog
	kafkaTrouble string // why no daemon reaches Kafka, if that has made a poll fail
}

// outdatedAfter is longer than an election in etcd takes.
const outdatedAfter = 10 * time.Second

// Outdated reports whether the Observer knows nothing yet, or has been failing for a while.
func (o *Observation) Outdated() bool {
	return o.At.IsZero() || o.Err != nil && time.Since(o.At) > outdatedAfter
}
