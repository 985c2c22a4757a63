// Package survey finds out how far each group has come on its way from the old ZooKeeper through
// Muster to Kafka. "muster cutover status" and the web page show the result.
//
// A survey reads ZooKeeper first, then the groups and offsets at Muster and at Kafka, and the end
// offsets of the logs last. In this order, no group's offset can seem to be past the end of its log.
//
// The code that draws conclusions from these facts does no I/O. judge.go decides on which side a group is, and transit.go whether the
// group's moves have skipped records. rules.go has four tables: the obstacles to a move with their remedies, the operator's next steps, the
// reasons why a group still needs Muster, and the risks that no survey can rule out. conditions.go decides which entries of these tables
// apply to a group. retention.go checks whether Kafka keeps offsets for long enough, and finish.go whether Muster may be switched off.
//
// Run changes nothing. RunFresh, Finish and Accept first ask the daemons to copy offsets to Kafka, and store
// each bypass that they find. Accept then records that an operator has accepted a finding.
package survey

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/advice"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/oldzk/spout"
	"github.com/muster-io/muster/internal/zkport"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// A survey is bounded. Beside the limits below, it reads at most 10,000 other znodes in search of Storm's
// spouts, and reads for at most 10 minutes. Through the daemons it counts at most 100 members at Kafka.
const (
	// DefaultIdleAfter is how long a group must go without a commit to count as idle, by default. It is
	// longer than the interval at which a running job commits.
	DefaultIdleAfter = time.Hour
	// MaxGroups is the largest number of groups that one survey reads from the old ZooKeeper.
	MaxGroups = 200_000
	// MaxHosts is the largest number of hosts that a survey lists for a group's consumers on one side.
	MaxHosts = 50
)

// Options say which systems and groups to survey. At least one of Store and ZooKeeper must be set.
type Options struct {
	// Store is Muster's registry. It is nil for a survey that is made before any daemon runs.
	Store registry.Store
	Root  registry.Root
	// ZooKeeper is the address of the old ZooKeeper. The default is the daemons' --zookeeper-from.
	ZooKeeper      string
	ZooKeeperLogin oldzk.Login
	// Kafka has the addresses of the Kafka brokers that the survey asks directly if Store is nil. It may be empty.
	Kafka []string
	// Dialer opens the connections to the daemons, or to Kafka's brokers if Store is nil.
	Dialer groupapi.Dialer
	// AskMaxSession opens a second session in the old ZooKeeper, for Result.MaxSessionMs.
	AskMaxSession bool
	// Before010 allows the survey to ask a Kafka older than 0.10, which cannot report the API versions that it supports.
	Before010 bool

	Groups []string // the groups to survey; empty means all groups
	// Match limits a survey of all groups to the groups whose names match. Groups that "muster cutover
	// ignore" excludes are left out even if they match, unless their consumers may have skipped records.
	Match cutover.Patterns
	// IdleAfter is how long a group must have been without a commit to be idle.
	IdleAfter time.Duration
	Progress  *Progress // may be nil
	// Commands gives its flags to the commands in the next steps and cures.
	Commands advice.Commands
}

// Progress says what a running survey does. It is safe for concurrent use.
type Progress struct {
	stage       atomic.Pointer[string]
	done, total atomic.Int64
}

func (p *Progress) begin(stage string, total int) {
	p.done.Store(0)
	p.total.Store(int64(total))
	p.stage.Store(&stage)
}

func (p *Progress) String() string {
	text := *cmp.Or(p.stage.Load(), new("connecting"))
	if total := p.total.Load(); total > 0 {
		text += fmt.Sprintf(": %d of %d", p.done.Load(), total)
	}
	return text
}

// A Place says on which side a group is: the old ZooKeeper, Muster, Kafka, or several of them.
type Place string

const (
	AtZooKeeper Place = "zookeeper"
	Split       Place = "split" // the group has consumers on more than one side
	AtMuster    Place = "muster"
	AtKafka     Place = "kafka"
)

// A Result is the outcome of a survey: where each group is, and whether ZooKeeper is still needed. A
// nil pointer in it means that the value is unknown.
type Result struct {
	ZooKeeper *string `json:"zookeeper"` // the address of the old ZooKeeper; nil if the survey read no ZooKeeper
	// Brokers counts the Kafka brokers that are registered in the old ZooKeeper.
	Brokers *int `json:"zookeeper_brokers"`
	// MaxSessionMs is the longest session timeout that the old ZooKeeper grants. Only Options.AskMaxSession sets it.
	MaxSessionMs *int64 `json:"zookeeper_max_session_ms"`
	// NeededBy counts the groups and Storm spouts that still need the old ZooKeeper.
	NeededBy *int   `json:"zookeeper_needed_by"`
	Verdict  string `json:"verdict"` // whether ZooKeeper may be switched off
	// First lists what the operator must do before any group can move.
	First   []string `json:"first"`
	Unknown []string `json:"unknown"` // what the survey could not find out
	Totals  Totals   `json:"totals"`
	Groups  []Group  `json:"groups"` // sorted by name
	// Warnings describe dangers that do not keep any group from moving, each with its remedy.
	Warnings []string `json:"warnings"`
	Ignored  int      `json:"ignored"` // counts the groups that muster cutover ignore leaves out
	// Spouts has the Storm spouts that keep offsets in ZooKeeper. Like Others, it is empty if the survey is limited to some groups.
	Spouts []Spout  `json:"spouts"`           // sorted by path
	Others []string `json:"zookeeper_others"` // the top-level ZooKeeper nodes that belong to neither Kafka nor a spout

	// Retention is the smallest offsets.retention.minutes of Kafka's brokers.
	Retention *int64 `json:"offsets_retention_minutes"`

	gaps  []string // the entries of Unknown that concern groups, and not spouts
	facts *facts

	ignoredNames []string // the groups that Ignored counts
}

// Released reports whether the survey has established that no surveyed group or Storm spout needs the old ZooKeeper.
func (r *Result) Released() bool { return r.NeededBy != nil && *r.NeededBy == 0 }

// Totals counts the surveyed groups on each side.
type Totals struct {
	ZooKeeper Count `json:"zookeeper"`
	Split     Count `json:"split"`
	Muster    Count `json:"muster"`
	Kafka     Count `json:"kafka"`
}

// A Count has the number of groups on one side. Groups is the total, which includes the idle and the blocked groups.
type Count struct {
	Groups  int `json:"groups"`
	Idle    int `json:"idle"`
	Blocked int `json:"blocked"`
}

// Of returns the counters for the groups on the given side.
func (t *Totals) Of(at Place) *Count {
	return map[Place]*Count{AtZooKeeper: &t.ZooKeeper, Split: &t.Split, AtMuster: &t.Muster, AtKafka: &t.Kafka}[at]
}

// A Group is what a survey has found out about one consumer group. A nil pointer in it means that the value is absent or unknown.
type Group struct {
	Name string `json:"group"`
	At   Place  `json:"at"`
	// Idle means that the group has no consumers, and that no recent commit of the group is known.
	Idle           bool `json:"idle"`
	NeedsZooKeeper bool `json:"needs_zookeeper"`

	ZooKeeper Side `json:"zookeeper"`
	Muster    Side `json:"muster"`
	Kafka     Side `json:"kafka"`

	Clients []string `json:"clients"` // the kinds of client that the group's members use on any side, sorted
	// Phase is the phase of the group's offset migration at Muster.
	Phase      *string    `json:"phase"`
	LastCommit *time.Time `json:"last_commit"`
	Lag        *int64     `json:"lag"`
	BlockedBy  []Obstacle `json:"blocked_by"`
	Next       *string    `json:"next"`
	// Accepted has the group's obstacles that an operator has accepted with "muster cutover accept". They are not listed in BlockedBy.
	Accepted []Obstacle `json:"accepted"`

	Moves []Move `json:"moves"` // the group's moves between ZooKeeper, Muster and Kafka, oldest first
	// FormerTopics has the topics of the group's offsets to which its last members did not subscribe, sorted.
	FormerTopics []string `json:"former_topics"`
	// RanAtKafka means that the group has been seen to run at Kafka, with Kafka's own clients.
	RanAtKafka bool `json:"ran_at_kafka"`
	// Fragile means that Kafka may soon delete offsets that clients commit for this group without being members.
	// The cause is a short offset retention in Kafka, together with lasting offsets from Muster; see groupapi.Hold.
	Fragile bool `json:"fragile"`

	// Unused means that no consumer has been seen at Muster or at Kafka since the group's take.
	Unused bool `json:"-"`
	// Room is the number of bytes that a take of the group would add to the data that the daemons' ZooKeeper port stores.
	Room zkport.Need `json:"-"`

	needsMuster string // why this group keeps Muster from being switched off; empty if it does not
	cure        string // what the operator should do about needsMuster
}

// A Side describes the consumers that a group has on one side: the old ZooKeeper, Muster or Kafka.
type Side struct {
	Members *int     `json:"members"`
	Hosts   []string `json:"hosts"` // the first MaxHosts of the consumers' hosts, sorted
	// Unregistered means that a client commits offsets on this side without being a member of the group.
	Unregistered bool `json:"unregistered"`
}

func newSide(hosts []string) Side {
	s := Side{Members: new(len(hosts))}
	hosts = slices.Compact(slices.Sorted(slices.Values(hosts)))
	s.Hosts = append([]string{}, hosts[:min(len(hosts), MaxHosts)]...)
	return s
}

func (s Side) hasMembers() bool { return s.Members != nil && *s.Members > 0 }
func (s Side) inUse() bool      { return s.hasMembers() || s.Unregistered }

// An Obstacle is a reason why a group cannot move to the next side in the ordinary way, with advice for the operator.
type Obstacle struct {
	Kind string `json:"kind"`
	What string `json:"what"`
	Do   string `json:"do"`

	next  string   // a short form of Do; empty if the obstacle does not change the group's next step
	items []string // what an operator's acceptance of this obstacle must cover, such as the partitions; see acceptable
}

// These are the values of Obstacle.Kind. Each names one kind of reason why a group cannot move in the ordinary way.
const (
	Unreadable      = "unreadable-node"
	Refused         = "refused"
	LateCommits     = "late-commits"
	HiddenTopic     = "hidden-topic"
	GroupDenied     = "group-denied"
	MissingACLs     = "missing-acls"
	OutsideLog      = "offset-outside-log"
	KafkaAhead      = "kafka-ahead"
	CannotMix       = "cannot-mix"
	CannotRoll      = "cannot-roll"
	NotRegistered   = "unregistered-reader"
	OwnLayout       = "own-layout"
	NodeDenied      = "node-denied"
	SecondAddress   = "second-address"
	DifferentTopics = "different-topics"
	ForeignBlocker  = "foreign-blocker"
	StillHeld       = "still-held"
	NotCopied       = "not-copied"
	MayExpire       = "may-expire"
	MissingAtKafka  = cutover.MissingAtKafka
	Bypassed        = "bypassed"
	Skipped         = "may-have-skipped"
	NoOffset        = "no-offset"
	PlainMarks      = "plain-marks"
	StaleNode       = "stale-node"
	Untracked       = "untracked-topics"
	ReadTwice       = "read-twice"
)

// facts holds everything that a survey has read. What the survey could not find out is missing from the maps.
type facts struct {
	now       time.Time
	idleAfter time.Duration
	estate    cutover.Estate
	root      registry.Root
	commands  advice.Commands
	ports     []zkport.Report
	cluster   string // the id of the Muster cluster
	unknown   []string

	old    *oldTree                // nil if the survey read no ZooKeeper
	muster map[string]*musterGroup // nil if the survey read no registry
	kafka  kafkaFacts
	rights *rights                 // nil unless a daemon enforces ACLs
	spouts map[string]*spout.Spout // Muster's copies of the Storm spouts' offsets, by the spout's path in the old ZooKeeper
}

// Run surveys the groups. It fails if ZooKeeper, the registry or the Kafka of the Options cannot be read.
func Run(ctx context.Context, o Options) (*Result, error) {
	o.Progress = cmp.Or(o.Progress, &Progress{})
	f := &facts{idleAfter: o.IdleAfter, root: o.Root, commands: o.Commands}
	if o.Store != nil {
		var err error
		if f.estate, err = cutover.Read(ctx, o.Store, o.Root); err != nil {
			return nil, err
		}
		o.ZooKeeper = cmp.Or(o.ZooKeeper, f.estate.Source())
	}
	conn, err := dialZooKeeper(ctx, o)
	if err != nil {
		return nil, err
	}
	if conn != nil {
		defer conn.Close()
		// The calls of the ZooKeeper library take no context, so close the connection to interrupt them when ctx ends.
		defer context.AfterFunc(ctx, conn.Close)()
	}
	upstream, err := openKafka(ctx, o, f)
	if err != nil {
		return nil, err
	}
	if upstream != nil {
		defer upstream.Close()
	}
	if err := f.read(ctx, o, conn, upstream); err != nil {
		return nil, cmp.Or(context.Cause(ctx), err)
	}
	if ctx.Err() != nil { // report the cancellation, because the result would blame ZooKeeper or Kafka for the missing data
		return nil, context.Cause(ctx)
	}
	f.now = time.Now()
	r, err := f.result(o)
	if err == nil && conn != nil && o.AskMaxSession {
		if longest, err := conn.LongestSession(); err == nil { // it is only for a note
			r.MaxSessionMs = new(longest.Milliseconds())
		}
	}
	return r, err
}

func dialZooKeeper(ctx context.Context, o Options) (*oldzk.Conn, error) {
	if o.ZooKeeper == "" {
		return nil, nil
	}
	o.Progress.begin("connecting to ZooKeeper", 0)
	return oldzk.Dial(ctx, o.ZooKeeper, o.ZooKeeperLogin)
}

// read fills f from the old ZooKeeper, Muster and Kafka. conn is nil if there is no ZooKeeper to read,
// and upstream is nil if there is no Kafka to ask.
func (f *facts) read(ctx context.Context, o Options, conn *oldzk.Conn, upstream kafkaAsker) (err error) {
	if conn != nil {
		if f.old, err = readOldTree(conn, o, f.kafka.clusterID, f.estate); err != nil {
			return fmt.Errorf("read ZooKeeper %s: %w", o.ZooKeeper, err)
		}
		if len(o.Match) > 0 { // report no Storm spouts; they were searched for only so that none is mistaken for a group
			f.old.besides = spout.Found{}
		}
	}
	if o.Store != nil {
		o.Progress.begin("reading the groups at Muster", 0)
		if err := f.readMuster(ctx, o); err != nil {
			return err
		}
		if err := cmp.Or(f.readSpoutCopies(ctx, o), f.readPort(ctx, o)); err != nil {
			return err
		}
	}
	if upstream == nil {
		return nil
	}
	f.readKafkaGroups(ctx, o, upstream)
	if err := f.rereadOvertaken(conn); err != nil {
		return fmt.Errorf("read ZooKeeper %s: %w", o.ZooKeeper, err)
	}
	o.Progress.begin("asking Kafka about topics", 0)
	f.readLogs(ctx, upstream)
	return f.readSecondAddresses(ctx, o)
}

// names returns the groups that the survey is about, sorted.
func (f *facts) names(o Options) []string {
	if len(o.Groups) > 0 {
		return slices.Compact(slices.Sorted(slices.Values(o.Groups)))
	}
	names := slices.AppendSeq(slices.Collect(maps.Keys(f.muster)), maps.Keys(f.kafka.groups))
	if f.old != nil {
		names = slices.AppendSeq(names, maps.Keys(f.old.groups))
	} else {
		names = slices.AppendSeq(names, maps.Keys(f.estate.Pending))
	}
	names = slices.AppendSeq(names, maps.Keys(f.estate.Copies)) // the deletion of a topic may have left a group nothing else
	names = slices.AppendSeq(names, maps.Keys(f.estate.Bypasses))
	if len(o.Match) > 0 {
		names = slices.DeleteFunc(names, func(name string) bool { return !o.Match.Match(name) })
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// ErrNoGroup means that a group named in the Options exists neither in the old ZooKeeper, nor at Muster, nor at Kafka.
var ErrNoGroup = errors.New("no such group")

func (f *facts) result(o Options) (*Result, error) {
	r := &Result{Unknown: append([]string{}, f.unknown...), Groups: []Group{}, Spouts: []Spout{}, Others: []string{}, facts: f}
	if f.kafka.retention.Minutes > 0 {
		r.Retention = &f.kafka.retention.Minutes
	}
	var missing []string
	needed := 0
	for _, name := range f.names(o) {
		s := f.standingOf(name)
		if !s.exists() {
			missing = append(missing, name)
			continue
		}
		g := s.judge()
		if s.leftBehind(&g) && !g.hasConsumerSkipped() && len(o.Groups) == 0 {
			r.Ignored++
			r.ignoredNames = append(r.ignoredNames, name)
			continue
		}
		nothingToTell := len(g.Moves) == 0 && len(g.BlockedBy) == 0 && !g.NeedsZooKeeper
		if s.isDeleted() && nothingToTell && len(o.Groups) == 0 {
			continue
		}
		count := r.Totals.Of(g.At)
		count.Groups++
		if g.Idle {
			count.Idle++
		}
		if len(g.BlockedBy) > 0 {
			count.Blocked++
		}
		if g.NeedsZooKeeper {
			needed++
		}
		r.Groups = append(r.Groups, g)
	}
	if len(o.Groups) > 0 && len(missing) > 0 {
		return nil, fmt.Errorf("%w: %s", ErrNoGroup, safetext.List(missing, 10))
	}
	r.First = f.firstSteps(o, needed > 0)
	if f.old != nil {
		r.Spouts = f.judgeSpouts(o)
		r.Others = append(r.Others, f.old.besides.Others...)
		r.Unknown = append(r.Unknown, f.old.besides.Gaps...)
		needed += r.spoutsInZooKeeper()
		r.ZooKeeper, r.Brokers, r.NeededBy = &o.ZooKeeper, &f.old.brokers, &needed
	} else if f.estate.Counted {
		r.NeededBy = &needed
		if needed > 0 {
			r.First = append(r.First, "groups that have not moved cannot start at Muster: "+cutover.NoFlag)
		}
		r.Unknown = append(r.Unknown, "ZooKeeper was not read, so its groups are those that a daemon last saw there, and its consumers and spouts are unknown")
	}
	if text := formerTopicsText(r.Groups); text != "" {
		r.Unknown = append(r.Unknown, text)
	}
	r.Warnings, r.gaps = f.warnings(r), f.unknown
	r.Verdict = r.verdict(len(o.Groups) > 0 || len(o.Match) > 0)
	return r, nil
}

func (f *facts) firstSteps(o Options, groupsLeft bool) []string {
	steps := []string{}
	if why := f.tooOld(); why != "" {
		steps = append(steps, upgradeFirst+": "+why)
	}
	if why := f.estate.Standstill(); why != "" {
		steps = append(steps, "no group can change sides: "+why)
	}
	seemsToHaveFlag := o.Store == nil && f.old != nil && f.old.hasBlocker() // without the registry, only a blocker shows the flag
	mayHaveFlag := f.estate.Active() || seemsToHaveFlag
	neverHadFlag := f.old != nil && !f.estate.Counted && !f.old.hasBlocker()
	if f.old != nil && !mayHaveFlag && (groupsLeft || neverHadFlag) {
		step := "start the daemons with --zookeeper-from " + safetext.ShellWord(o.ZooKeeper) + "; without it, a rolling deploy reads records twice"
		if o.Store == nil {
			step += "; no daemon was asked, so if they run already, repeat this command without --zookeeper and --kafka"
		}
		steps = append(steps, step)
	}
	return steps
}

// tooOld says why Kafka's brokers are too old for the daemons to use with --kafka. It returns "" if they are not known to be too old.
func (f *facts) tooOld() string {
	if f.kafka.asked || f.muster != nil || f.old == nil {
		return f.kafka.tooOld
	}
	if f.old.lacksTopicIDs {
		return noTopicIDs
	}
	return ""
}

func (r *Result) verdict(named bool) string {
	switch {
	case r.NeededBy == nil:
		return "whether ZooKeeper may be switched off is unknown, because no daemon has --zookeeper-from; to ask a ZooKeeper, run muster cutover status --zookeeper ADDRESS"
	case *r.NeededBy > 0:
		return "ZooKeeper may not be switched off: it is needed by " + r.neededByText()
	case named:
		return "ZooKeeper is not needed by the named groups"
	case r.Brokers == nil:
		return "no group needs ZooKeeper"
	case *r.Brokers > 0:
		return "no group needs ZooKeeper: it may be switched off after the move of its " + safetext.Count(*r.Brokers, "broker") + " to KRaft"
	}
	return "ZooKeeper may be switched off: no group and no broker needs it"
}
