package groups

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Description is a group in full.
type Description struct {
	Group      string   `json:"group"`
	Revision   int64    `json:"revision"` // of the registry, at which all of it stood
	State      State    `json:"state"`
	Strategy   *string  `json:"strategy"` // that the members agree on; nil without members
	Refusal    *string  `json:"refusal"`  // why it cannot divide the group; nil if it can
	Members    []Member `json:"members"`  // nil if State is unknown
	Partitions []Row    `json:"partitions"`
	// TooCostly says why nobody is shown as due a partition, if a limit is the reason.
	TooCostly *string `json:"too_costly,omitempty"`
	// Waiting names the subscribed topics that do not exist, and the patterns that match none.
	// See also SetDenials.
	Waiting []string `json:"waiting"`
	// TopicError says why the group's offsets in the topic are unknown; nil if they are not.
	TopicError *string `json:"topic_error"`

	Kind     string    `json:"kind"` // KindRegistry, KindClassic, KindConsumer, KindMixed or KindShare
	Classic  *Classic  `json:"classic,omitempty"`
	Consumer *Consumer `json:"consumer,omitempty"`
	Share    *Share    `json:"share,omitempty"`
	// Warnings names the registered consumers of a Kafka group, and its members whose
	// subscription or assignment cannot be read. In a registry group it names clients that
	// cannot share it, and repeats TooCostly. In a mixed group it also names members that are
	// away, and a coordinator that does not answer.
	Warnings []string `json:"warnings,omitempty"`

	// Placements has the pauses, drains and reserved places. Warnings says what keeps one from working.
	Placements []Placement `json:"placements,omitempty"`
	// IdleButForSticky names the members without a partition to which the strategy sticky would give
	// some. An Observer does not set it, because that needs a second assignment.
	IdleButForSticky []string `json:"-"`

	LastMove *GroupMove `json:"last_move"` // without its handovers
	// Migration is the phase of the group's migration. It is empty if nobody has begun one.
	Migration string `json:"migration,omitempty"`
	// InKafka is nil unless the daemons run with --kafka. An Observer sets it for groups that have
	// members or subscribers. For others, see SetHold.
	InKafka *InKafka `json:"in_kafka,omitempty"`
	// Cutover is nil unless daemons run with --zookeeper-from, and the user may read its keys.
	Cutover *Cutover `json:"cutover,omitempty"`
	// Unregistered is nil unless such a reader is at work. An Observer does not set it.
	Unregistered *Unregistered `json:"unregistered,omitempty"`
	// Authority says in a few words who has the group. It is empty if that can only be its members: without
	// a Kafka behind the daemons, or a reader that never registers. An Observer does not set it.
	Authority string `json:"authority,omitempty"`
	// RunsAt is the address whose members own the partitions: AtZooKeeper, AtMuster or AtKafka. It is nil if the group
	// runs nowhere, or if that is unknown. State and Members are always those at Muster. An Observer does not set it.
	RunsAt *string `json:"runs_at"`
	// Outside has the members at the other addresses. An Observer does not set it.
	Outside []Outside `json:"outside,omitempty"`

	users         *authority.Facts   // An Observer does not set it.
	readers       kafkagroup.Readers // only if a topic is in Kafka
	kafkaTrouble  string             // why no daemon reaches Kafka; only an Observer sets it
	missing       []Missing          // the details of Waiting
	storeUnstated bool               // it has ZooKeeper members, of which only the hold tells whether they commit to Kafka
	denied        bool               // Waiting names a missing right
	failing       string             // on which partitions the work keeps failing, and how
	failingAt     *RecordName        // the record that failing names, or nil
	faults        placementFaults
	keyFaults     []keyFault
	lostLogs      map[string][]int32
	shorterLogs   map[string]map[int32]int64
	changedAt     int64     // the revision of its newest entry in the history of the cluster
	resetAt       time.Time // of the last reset by one of Muster's tools
}

// Member is a registered consumer, or a member of a Kafka group.
type Member struct {
	ID      string `json:"id"`
	Host    string `json:"host"`
	Pattern string `json:"pattern"` // static, white_list, black_list or PatternRegex
	// Filter is the regular expression of a pattern that is not static; else nil.
	Filter *string `json:"filter"`
	// Subscription is topic -> streams; that of a filter are the topics it stands for now.
	Subscription map[string]int32 `json:"subscription"`
	Strategy     []string         `json:"strategy"` // as stated; none counts as range-numeric
	Since        *time.Time       `json:"since"`    // it registered, by its own clock
	Lease        string           `json:"lease"`
	Owns         int              `json:"owns"` // partitions
	Due          *int             `json:"due"`  // partitions that are not paused; nil if the group cannot be divided

	PID     int32  `json:"pid,omitempty"`     // of one of Muster's own members, in its pid namespace
	Address string `json:"address,omitempty"` // at which callers reach it; they replace {partition}
	// Reserved reports that it has stopped, and that its registration keeps its place.
	Reserved bool `json:"reserved,omitempty"`
	// Failing counts the partitions on which its work keeps failing. Their rows are marked, as far
	// as the member's record has room for their names.
	Failing int `json:"failing,omitempty"`
	// Drained reports that it takes no partitions. Subscription is what it would read otherwise.
	Drained bool `json:"drained,omitempty"`
	// Stopping reports that it is Drained because it stops, and waits for the work on its last partitions.
	Stopping bool `json:"stopping,omitempty"`

	ClientID   *string `json:"client_id,omitempty"`   // of a Kafka client
	InstanceID *string `json:"instance_id,omitempty"` // of a static member
	// ZooKeeperClient is the client of a ZooKeeper member, judged by its registration.
	ZooKeeperClient string `json:"zookeeper_client,omitempty"`

	Consumer *ConsumerMember `json:"consumer,omitempty"` // in a consumer-protocol group, and of a Kafka client in a mixed one

	Kind string `json:"kind,omitempty"` // in a mixed group: one of MemberKinds

	Assigned map[string][]int32 `json:"assigned,omitempty"` // in a share group: its partitions, by topic
}

// Row is a partition that the group subscribes to, owns, or has an offset of.
// Nil stands for none or unknown.
type Row struct {
	Topic     string  `json:"topic"`
	Partition int32   `json:"partition"`
	Broker    int32   `json:"broker"` // home
	NoLog     bool    `json:"no_log"` // it has no records, and its offset is a checkpoint
	Offset    *int64  `json:"offset"` // in the store that counts: see Store
	LogEnd    *int64  `json:"log_end"`
	Lag       *int64  `json:"lag"`          // of Offset; below 0: past the end
	InTopic   *int64  `json:"topic_offset"` // in the topic
	TopicLag  *int64  `json:"topic_lag"`
	Owner     *string `json:"owner"` // the owner key's value, verbatim, or a Kafka client's member id
	Host      *string `json:"host"`
	// Stream is the number of the owner's stream; nil if the owner names none.
	Stream *int32 `json:"stream"`
	// OwnerRegistered is false for an owner key that names no registered consumer.
	OwnerRegistered *bool `json:"owner_registered"`
	// Token is the revision at which the owner key was created.
	Token *int64 `json:"token"`
	// Since is when its owner claimed it, or with no owner when the last one released
	// it, as the group's history has it.
	Since *time.Time `json:"since"`
	// Due is the thread that is to own it; nil for nobody, or if the group cannot be divided.
	Due      *string  `json:"due"`
	Standing Standing `json:"standing"`
	Why      *string  `json:"why"` // of a standing that is not right
	// Store is where Offset is from, "registry" or "topic": the store that the members or the
	// migration name, or the other if only that has an offset and no migration has left it.
	// If both or neither are named, it is the store with the larger offset. For a Kafka
	// group it is the topic.
	Store      *string `json:"store"`
	InRegistry *int64  `json:"registry_offset"`
	// OffsetUnknown reports that Offset is nil because the coordinator did not answer.
	OffsetUnknown bool `json:"offset_unknown"`
	// Member is the id of the member that Owner names.
	Member *string `json:"member"`
	// Unsubscribed reports that the group has members, and that none of them reads the topic.
	Unsubscribed bool `json:"unsubscribed,omitempty"`
	// Paused reports that a pause has the partition. Its Standing is "paused" once it has no owner.
	Paused bool `json:"paused,omitempty"`
	// Failing reports that a member's work on the partition keeps failing, or hangs.
	Failing bool `json:"failing,omitempty"`
	// Failure is the latest error of that work. A member records it for only one of its partitions.
	Failure string `json:"failure,omitempty"`
	// Transaction is the open transaction for which the partition waits, once that is 5 s old.
	Transaction *TransactionWait `json:"transaction,omitempty"`
	// Share is set in a share group. Offset is then the start offset, Lag omits the finished records
	// after it, and Owner is only the first of the partition's members.
	Share *ShareRow `json:"share,omitempty"`
	// Position is what ZooKeeper clients get in place of Offset, if it differs. An Observer does not set it.
	Position *int64 `json:"position,omitempty"`
	// OwnerAt is AtZooKeeper or AtKafka if Owner reads at that address. Store may then be "zookeeper".
	OwnerAt string `json:"owner_at,omitempty"`
	// AlsoOwned has the owners at the addresses at which the group should not run.
	AlsoOwned []OtherOwner `json:"also_owned,omitempty"`

	interval     time.Duration // between its owner's commits, if that has stated it
	batchWait    time.Duration // that its owner has stated
	batchRecords int           // the most of one batch, if its owner has stated that
	commitless   bool          // its owner only holds partitions, like muster run, and need not commit
	unheard      bool          // a keyFault keeps Offset from moving, so no record is to blame for that
	endUnknown   bool          // it has a log, whose broker did not answer
	expired      bool          // its log has no records left
	overtaken    bool          // its log starts after Offset
	inKafka      bool
	ahead        int64 // how far InTopic is past InRegistry, if a client of Kafka may have committed it
	absent       bool  // the daemons do not know its topic
	drained      bool  // its owner has read all that precedes an open transaction
	gapEnd       int64 // see groupapi.Ends.GapEnd
	trailing     int64 // how many offsets at the end of its log have no plain or committed record
}

// endsOf takes one look at the logs of groups.
func endsOf(ctx context.Context, logs Logs, partitions []registry.Partition, groups ...*positions) (ends groupapi.Ends) {
	if logs != nil {
		ends, _ = askEnds(ctx, logs, allOnBroker(partitions), groups, nil) // the rows show which ends are unknown
	}
	return ends
}

// Describe reads a group at one revision, and what the topic and the other addresses have of it. logs and topic
// may be nil. Records that cannot be parsed are left out and returned, and so is that the
// topic did not answer.
func Describe(ctx context.Context, st registry.Store, root registry.Root, group string, logs Logs, topic Topic, other Elsewhere) (*Description, []error, error) {
	// The registry comes first, because a silent broker may use up the caller's time.
	side, err := cutover.ReadGroup(ctx, st, root, group)
	if err != nil {
		return nil, nil, fmt.Errorf("describe group %s: %w", group, err)
	}
	kvs, topics, revision, err := listWithTopics(ctx, st, root, group, topic != nil || side != nil || other.Kafka != nil)
	if err != nil {
		return nil, nil, fmt.Errorf("describe group %s: %w", group, err)
	}
	read := keys.ReadReaders
	if ids := root.Group(group).IDs(); slices.ContainsFunc(kvs, func(kv registry.KV) bool { return strings.HasPrefix(kv.Key, ids) }) {
		read = keys.ReadUnregistered // the members have the group
	}
	unregistered, err := read(ctx, st, root, group, time.Now())
	if err != nil {
		return nil, nil, err
	}
	var at positions
	answer := groupapi.Classic{Err: errNotAsked}
	if topic != nil {
		found, pending, err := fetchPending(ctx, topic, group)
		answer.Err = err
		if err == nil {
			answer = askCoordinators(ctx, topic, group)[group]
		} else {
			at.topicErr = fmt.Errorf("%w: %w", ErrUnknownOffsets, err)
		}
		if partial, ok := errors.AsType[*groupapi.PartialError](err); ok {
			answer.Err = partial.Err
		}
		at.inTopic, at.pending = found[group], pending[group]
	}
	if answer.Share {
		askShares(ctx, topic, groupapi.MaxDeadLetters, map[string]*positions{group: &at})
	}
	index := keys.IndexTopics(root, topics, nil)
	l, bad := Read(root, group, revision, kvs, TopicIndex{index}, answer)
	outside := other.ask(ctx, side)
	switch {
	case len(kvs) > 0 || len(at.inTopic)+len(at.pending) > 0 || l.kind.IsKafka() || side.Reported() || outside.knowsGroup():
	case at.topicErr != nil:
		return nil, nil, fmt.Errorf("group %s is not in the registry, and its %w", group, at.topicErr)
	case outside.doubt() != "":
		return nil, nil, fmt.Errorf("group %s is not at Muster%s", group, outside.doubt())
	default:
		return nil, nil, fmt.Errorf("describe group %s: %w: %s", group, ErrNotFound, group)
	}
	at.inRegistry = l.keys.Offsets
	if at.topicErr != nil {
		bad = append(bad, at.topicErr)
	}
	for p, node := range unregistered.Nodes {
		if node.Position != nil {
			at.positioned = append(at.positioned, p)
		}
	}
	at.positioned = append(at.positioned, outside.partitions(index.Logs)...)
	d := l.describe(index, at)
	d.setCutover(side)
	d.setUnregistered(unregistered)
	if d.Kind == KindRegistry {
		d.IdleButForSticky = l.picture.idleButForSticky()
	}
	if users := l.keys.Authority(group, side, unregistered); index.AnyInKafka || side != nil || users.Reader != "" {
		if outside.zooKeeper == nil && other.ZooKeeper != nil && d.State != StateWaiting { // it does not know the group
			users.InZooKeeper = false
		}
		d.users, d.Authority = &users, users.Summary()
	}
	inZooKeeper := outside.zooKeeper != nil && side.OffsetsThere()
	if readsAtKafka := outside.hold != nil && outside.hold.Taken(); inZooKeeper && (!readsAtKafka || len(outside.zooKeeper.Members) > 0) {
		d.setOldOffsets(outside.zooKeeper)
	}
	d.setEnds(index, endsOf(ctx, logs, d.withLogs(index), &at), at.pending)
	if outside.hold != nil {
		d.SetHold(*outside.hold)
	}
	if other.ZooKeeper != nil || other.Kafka != nil {
		d.setOutsiders(outside, inZooKeeper)
	}
	return d, bad, nil
}

// listWithTopics lists the keys of a group and of all topics at one revision. A group without
// any key is ErrNotFound, unless it may be elsewhere.
func listWithTopics(ctx context.Context, st registry.Store, root registry.Root, group string, elsewhere bool) (kvs, topics []registry.KV, revision int64, err error) {
	if err := registry.ValidateGroupName(group); err != nil {
		return nil, nil, 0, err
	}
	kvs, revision, err = readKeys(ctx, st, root, group)
	if err != nil {
		return nil, nil, 0, err
	}
	if len(kvs) == 0 && !elsewhere {
		return nil, nil, 0, fmt.Errorf("%w: %s", ErrNotFound, group)
	}
	topics, _, err = registry.List(ctx, st, root.Topics(), revision)
	return kvs, topics, revision, err
}

// describer collects the rows of a Layout.
type describer struct {
	picture *Picture
	state   State
	rows    map[registry.Partition]*Row
	shared  map[registry.Partition][]string
	missing []Missing
}

func (d *describer) row(p registry.Partition) *Row {
	if d.rows[p] == nil {
		d.rows[p] = &Row{Topic: p.Topic, Partition: p.Number, Broker: p.Home, Standing: StandingRight}
	}
	return d.rows[p]
}

// readPlaces adds the owners of a registry group. told is the history with its endings.
func (d *describer) readPlaces(history, told past) {
	claims, last := history.claims(), told.last()
	places := d.picture.Places()
	d.state = d.picture.State(places)
	for _, pl := range places {
		r := d.row(pl.Partition)
		r.Standing, r.Paused = pl.Standing, d.picture.paused(pl.Partition)
		if pl.Due != "" {
			r.Due = &pl.Due
		}
		why := pl.Why
		if pl.Owner == nil {
			e, known := last[pl.Partition]
			if known && e.Action != registry.ActionClaimed {
				r.Since = e.Time
			}
			if pl.Standing == StandingOwnerless {
				why += "; " + before(e, known)
			}
		} else {
			d.own(r, *pl.Owner)
			if at, ok := claims[pl.Partition][pl.Owner.Token]; ok {
				r.Since = &at
			}
		}
		if why != "" {
			r.Why = &why
		}
	}
}

// before tells of the owner before, from the newest entry about the partition.
func before(e Entry, known bool) string {
	switch {
	case !known:
		return "the previous owner is unknown"
	case e.Reason == nil:
		return e.Action + " by " + e.Member
	case e.Action == ActionEnded:
		return e.Member + " had it: " + *e.Reason
	}
	return fmt.Sprintf("%s by %s (%s)", e.Action, e.Member, *e.Reason)
}

func (d *describer) own(r *Row, o Owner) {
	registered := o.Member != ""
	r.Owner, r.OwnerRegistered, r.Token = &o.Value, &registered, &o.Token
	r.Member = unlessZero(o.Member)
	if host := d.hostOf(o.Member); host != "" {
		r.Host = &host
	}
	if o.Stream >= 0 {
		r.Stream = &o.Stream
	}
}

// hostOf returns the host that a member has registered, or else that in an id of the form
// <host>:<uuid>.
func (d *describer) hostOf(id string) string {
	if host := d.picture.Members[id].Host; host != "" {
		return host
	}
	if i := strings.LastIndexByte(id, ':'); i > 0 {
		return id[:i]
	}
	return ""
}

// readRegistered is like readKafka for a registry group.
func (d *describer) readRegistered(g *keys.Group, topics map[string]bool) *Description {
	out := &Description{State: d.state, Strategy: unlessZero(d.picture.Strategy()), Members: d.members()}
	out.Warnings = incompatible(g)
	if err := d.picture.Refusal; err != nil {
		out.Refusal = new(err.Error())
	}
	if err := d.picture.TooCostly; err != nil {
		out.TooCostly, out.Warnings = new(err.Error()), append(out.Warnings, "The group is "+err.Error())
	}
	out.failing, out.failingAt = failingWork(g)
	d.markFailing(g, out.Members)
	d.missing = g.Missing(topics, d.picture.Snapshot.Members)
	return out
}

func (d *describer) members() []Member {
	owns := map[string]int{}
	for _, o := range d.picture.Owners {
		owns[o.Member]++
	}
	due := counts(d.picture.Due, d.picture.Snapshot.Paused)
	list := []Member{}
	for _, info := range d.picture.Snapshot.Members {
		rec := d.picture.Members[info.ID]
		rec.ConsumerRecord = placement.Undrained(rec.ConsumerRecord)
		info, _ = d.picture.undrained(info)
		m := Member{ID: info.ID, Host: d.hostOf(info.ID), Pattern: rec.Pattern, Subscription: info.Subscription,
			Strategy: info.Strategies, Lease: registry.LeaseText(rec.Lease), Owns: owns[info.ID], ZooKeeperClient: d.picture.clients[info.ID]}
		m.Address, m.Reserved, m.Drained = rec.Address, rec.Reserved != "", rec.Drained != nil
		m.Stopping = rec.Stopping
		if !m.Reserved { // that process has ended
			m.PID = rec.PID
		}
		if m.Subscription == nil {
			m.Subscription = map[string]int32{}
		}
		if m.Strategy == nil {
			m.Strategy = []string{}
		}
		if rec.Pattern != registry.PatternStatic {
			for text := range rec.Subscription {
				m.Filter = &text
			}
		}
		m.Since = millis.Parse(rec.Timestamp)
		if d.picture.Due != nil {
			n := due[info.ID]
			m.Due = &n
		}
		list = append(list, m)
	}
	return list
}
