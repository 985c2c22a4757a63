package doctor

import (
	"bytes"
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// Line is one change, told. Nil fields are not part of it, or not known.
type Line struct {
	Revision       int64   `json:"revision"`
	Kind           string  `json:"kind"`
	Path           string  `json:"path"` // of the key, from the root
	Group          *string `json:"group"`
	Member         *string `json:"member"`
	Owner          *string `json:"owner"` // value of an owner key, verbatim; Member is whom it names
	Topic          *string `json:"topic"`
	Partition      *int32  `json:"partition"`
	Broker         *int32  `json:"broker"`
	Lease          *string `json:"lease"`
	Offset         *int64  `json:"offset"`
	PreviousOffset *int64  `json:"previous_offset"`
	Reason         *string `json:"reason"` // of a claim, release, departure or rebalance, where it is known
	Text           string  `json:"text"`
	// Detail is set on what would drown the rest: commits, counts, the keys below /zookeeper/,
	// and the states that come and go with their topic.
	Detail bool `json:"detail"`

	draft *draft // stands for Text and Reason until the line leaves the package
}

// A draft is a line whose causes are not in words yet, because a follower may learn more
// about them before it prints the line.
type draft struct {
	before, after string // the text around the causes
	causes        []history.Cause
	optional      bool // before is a whole sentence; a colon follows it if there are causes
}

// worded returns the line with its Text and Reason.
func (l Line) worded() Line {
	d := l.draft
	l.draft = nil
	switch {
	case d == nil:
	case d.optional && len(d.causes) == 0:
		l.Text = d.before
	case d.optional:
		l.Reason = new(history.Format(d.causes))
		l.Text = d.before + ": " + *l.Reason
	default:
		l.Reason = new(history.Format(d.causes))
		l.Text = d.before + *l.Reason + d.after
	}
	return l
}

// Kinds of Line that a reader filters by.
const (
	KindCommitted = "committed"
	KindClaimed   = "claimed"
	KindReleased  = "released"
	KindMissed    = "missed" // history was lost; what follows or came before is the difference
	KindSilent    = "registry-silent"
	KindRecovered = "registry-recovered"
)

// Kinds of Line that a follower completes.
const (
	kindLeft         = "left"
	kindSessionEnded = "session-ended"
	kindLost         = "lost"
)

// Narrate returns a line for each event. The events are whole revisions in order, as a View
// delivers them. there reports whether a key exists after them.
func Narrate(root registry.Root, events []registry.Event, there func(key string) bool) []Line {
	lines := new(fates).narrate(root, events, there)
	for i, l := range lines {
		lines[i] = l.worded()
	}
	return lines
}

// narrate is like Narrate, but leaves the lines that have causes as drafts.
func (f *fates) narrate(root registry.Root, events []registry.Event, there func(key string) bool) []Line {
	gone := map[string]bool{}
	for _, e := range events {
		if e.Deleted {
			gone[e.Key] = true
		}
	}
	var lines []Line
	for revision := range revisions(events) {
		ended, departed := sessionsEnded(root, revision), departures(root, revision)
		for _, e := range revision {
			t := narrator{root: root, fates: f, e: e, p: root.Locate(e.Key)}
			t.exists = func(key string) bool { return there(key) || gone[key] }
			t.created = !e.Deleted && (e.Previous == nil && e.CreateRevision == e.ModRevision ||
				e.Previous != nil && e.Previous.CreateRevision != e.CreateRevision)
			t.before, t.now = e.KV, e.KV
			if e.Previous != nil {
				t.before = *e.Previous
			}
			session := keys.ZooKeeperSession(root, e.Lease)
			t.zooKeeper = t.p.Kind == registry.KindMember && t.exists(session)
			t.ended, t.departure = ended[t.before.Lease], departed[e.Key]
			lines = append(lines, t.tell())
		}
	}
	return lines
}

// revisions splits events by revision.
func revisions(events []registry.Event) iter.Seq[[]registry.Event] {
	return func(yield func([]registry.Event) bool) {
		for start, i := 0, 1; i <= len(events); i++ {
			if i < len(events) && events[i].ModRevision == events[start].ModRevision {
				continue
			}
			if !yield(events[start:i]) {
				return
			}
			start = i
		}
	}
}

// sessionsEnded returns the leases of which a registration and other keys vanished
// in one revision. A process that leaves in order deletes the others before, or closes its
// ZooKeeper session.
func sessionsEnded(root registry.Root, events []registry.Event) map[registry.LeaseID]bool {
	deleted, registered, closed := map[registry.LeaseID]int{}, map[registry.LeaseID]bool{}, map[registry.LeaseID]bool{}
	for _, e := range events {
		if !e.Deleted || e.Previous == nil || e.Previous.Lease == 0 || strings.HasPrefix(e.Key, keys.ZooKeeperStat(root, root.Prefix())) {
			continue
		}
		deleted[e.Previous.Lease]++
		var session keys.ZooKeeperSessionRecord
		if strings.HasPrefix(e.Key, keys.ZooKeeperSessionPrefix(root)) && json.Unmarshal(e.Previous.Value, &session) == nil {
			closed[e.Previous.Lease] = session.Closed
		}
		if k := root.Locate(e.Key).Kind; k == registry.KindMember && hasSession(*e.Previous) || k == registry.KindBroker {
			registered[e.Previous.Lease] = true
		}
	}
	maps.DeleteFunc(registered, func(l registry.LeaseID, _ bool) bool { return deleted[l] < 2 || closed[l] })
	return registered
}

// hasSession reports whether a registration has the lease of its member's process.
func hasSession(kv registry.KV) bool { return !isStandIn(kv) && !isReserved(kv) }

func isReserved(kv registry.KV) bool {
	rec, err := registry.ParseConsumer(kv)
	return err == nil && rec.Reserved != ""
}

// departures returns how members went according to their history, by registration.
func departures(root registry.Root, events []registry.Event) map[string]string {
	how := map[string]string{}
	if !slices.ContainsFunc(events, func(e registry.Event) bool { return e.Deleted }) {
		return how
	}
	for _, e := range events {
		if at := root.Locate(e.Key); at.Kind == registry.KindHistory && !e.Deleted {
			if rec, err := registry.ParseHistory(e.KV); err == nil && rec.Departure != "" {
				how[root.Group(at.Group).ID(rec.Member)] = rec.Departure
			}
		}
	}
	return how
}

// A narrator makes the line for one event.
type narrator struct {
	root        registry.Root
	fates       *fates
	e           registry.Event
	p           registry.Location
	created     bool
	ended       bool                  // the key went with its session
	departure   string                // of a registration's member, if this revision records it
	zooKeeper   bool                  // it is the registration of a ZooKeeper member
	exists      func(key string) bool // now, or until a moment ago
	before, now registry.KV
	line        Line
}

func (t *narrator) tell() Line {
	f := newFinding("", t.p, "")
	t.line = Line{Revision: t.e.ModRevision, Path: t.p.Path, Group: f.Group, Member: f.Member, Topic: f.Topic,
		Partition: f.Partition, Broker: f.Broker}
	if lease := t.now.Lease; lease != 0 {
		t.setLease(lease)
	} else if t.e.Deleted && t.before.Lease != 0 {
		t.setLease(t.before.Lease)
	}
	if t.p.Problem != nil {
		t.raw()
		return t.line
	}
	switch t.p.Kind {
	case registry.KindMember:
		t.member()
	case registry.KindOwner:
		t.owner()
	case registry.KindOffset:
		t.offset()
	case registry.KindBroker:
		t.broker()
	case registry.KindTopic:
		t.topic()
	case registry.KindState:
		t.state()
	case registry.KindCount:
		t.count()
	case registry.KindTopicConfig, registry.KindGroupConfig:
		t.config()
	case registry.KindDeletion:
		t.deletion()
	case registry.KindTarget:
		t.target()
	case registry.KindPaused:
		t.orders()
	case registry.KindHistory:
		t.history()
	case registry.KindStorage:
		t.storage()
	case registry.KindProtocol:
		t.protocol()
	case registry.KindMixed:
		t.mixed()
	case registry.KindJoining:
		t.joining()
	case registry.KindEpoch, registry.KindSince: // they come with each commit, and with a first join
		t.raw()
		t.line.Detail = true
	default:
		t.raw()
		t.line.Detail = strings.HasPrefix(t.e.Key, keys.ZooKeeperPrefix(t.root))
	}
	return t.line
}

func (t *narrator) registered(id string) bool { return t.exists(t.root.Group(t.p.Group).ID(id)) }

func (t *narrator) setLease(id registry.LeaseID) {
	text := registry.LeaseText(id)
	t.line.Lease = &text
}

func (t *narrator) say(kind, format string, args ...any) {
	t.line.Kind, t.line.Text = kind, fmt.Sprintf(format, args...)
}

// sayWhy is like say for a line to which causes may be added.
func (t *narrator) sayWhy(kind string, causes []history.Cause, format string, args ...any) {
	t.line.Kind, t.line.draft = kind, &draft{before: fmt.Sprintf(format, args...), causes: causes, optional: true}
}

// lease returns the words about the key's lease.
func (t *narrator) lease() string {
	if t.line.Lease == nil {
		return " without a lease"
	}
	return " (lease " + *t.line.Lease + ")"
}

// raw tells of a key whose meaning is not known, or whose value cannot be read.
func (t *narrator) raw() {
	value := shown(t.now.Value)
	if record := coordkeys.Readable(t.root, t.now); !bytes.Equal(record, t.now.Value) {
		value = string(record) // in full, because the committed offset comes late
	}
	switch {
	case t.e.Deleted:
		t.say("deleted", "%s deleted", t.p.Path)
	case t.created:
		t.say("created", "%s = %s", t.p.Path, value)
	default:
		t.say("changed", "%s = %s", t.p.Path, value)
	}
}

// shown keeps foreign bytes from a terminal, and long values from the line.
func shown(value []byte) string {
	const most = 200
	text := string(value)
	if !utf8.ValidString(text) || strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r == 0x7f }) {
		text = strconv.Quote(text)
	}
	if len(text) > most {
		text = strings.ToValidUTF8(text[:most], "") + "…"
	}
	return text
}

func (t *narrator) member() {
	who := fmt.Sprintf("group=%s member=%s ", t.p.Group, shown([]byte(t.p.Member)))
	rec, err := registry.ParseConsumer(t.now)
	asks := subscription(rec)
	if t.zooKeeper {
		rec, client := keys.ParseZooKeeperMember(t.now)
		asks, err = strings.TrimPrefix(subscription(rec)+"; ZooKeeper client "+client, "; "), nil
	} else if s := rec.StandIn; s != nil {
		asks += "; proxy member for " + shown([]byte(s.Protocol+" client "+s.ClientID))
	} else if rec.Stopping {
		asks = "only until its stop has ended"
	} else if rec.Drained != nil {
		asks = "drained of " + subscription(*rec.Drained)
	}
	says := func(kind, event, after string) {
		t.line.Kind = kind
		t.line.draft = &draft{before: "group=" + t.p.Group + " member=", causes: history.Of(t.p.Member, event), after: t.lease() + after}
	}
	switch {
	case t.e.Deleted && isStandIn(t.before) && t.departure == "" && !t.fates.hasDeparted(t.p): // its client may still be a member
		t.say("stand-in-removed", "%shas no proxy member any more", who)
	case t.e.Deleted && isReserved(t.before):
		t.say("reservation-ended", "%sno longer has a reserved place%s", who, t.lease())
	case t.e.Deleted && history.IsDrain(t.departure):
		says(t.departure, t.departure, "")
	case t.e.Deleted:
		fate := history.Evidence{LostKeys: t.ended, Leaving: t.departure == history.Left || t.zooKeeper}.Fate()
		says(kindLeft, fate, "")
		if t.ended {
			t.line.Kind = kindSessionEnded
		}
	case err != nil:
		t.say("member-unreadable", "%swrote a registration that cannot be read%s", who, t.lease())
	case len(t.now.Value) == 0: // kafka-node writes the value in a second request
		t.say("registering", "%sis registering%s", who, t.lease())
	case rec.Reserved != "":
		says(history.Reserved, history.Reserved, "")
	case t.created && rec.StandIn != nil && t.exists(t.root.Group(t.p.Group).Protocol()): // its client is a member already
		t.say("stand-in-added", "%sgot a proxy member%s: %s", who, t.lease(), asks)
	case t.created && t.fates.lostSession(t.p.Group, t.p.Member, t.e.ModRevision):
		says("joined", history.Rejoined, ": "+asks)
	case t.created, t.zooKeeper && len(t.before.Value) == 0, isReserved(t.before):
		t.say("joined", "%sjoined%s: %s", who, t.lease(), asks)
	default:
		t.say("registration-changed", "%schanged its registration%s: %s", who, t.lease(), asks)
	}
}

func (t *narrator) storage() {
	who := fmt.Sprintf("group=%s member=%s ", t.p.Group, shown([]byte(t.p.Member)))
	rec, err := registry.ParseStorage(t.now)
	switch {
	case t.e.Deleted:
		t.say("storage-deleted", "%sno longer stores offsets", who)
	case err != nil:
		t.raw()
	default:
		t.say("storage", "%skeeps offsets in %s", who, map[string]string{registry.StorageRegistry: "the registry",
			registry.StorageDual: "the registry and the topic", registry.StorageTopic: "the topic"}[rec.Offsets])
	}
}

func subscription(rec registry.ConsumerRecord) string {
	var parts []string
	for _, topic := range slices.Sorted(maps.Keys(rec.Subscription)) {
		parts = append(parts, fmt.Sprintf("%s, streams %d", shown([]byte(topic)), rec.Subscription[topic]))
	}
	if rec.Pattern != registry.PatternStatic {
		parts = append(parts, "pattern "+shown([]byte(rec.Pattern)))
	}
	return strings.Join(parts, "; ")
}

// partition is how an owner or offset begins.
func (t *narrator) partition() string {
	return fmt.Sprintf("group=%s topic=%s partition=%s ", t.p.Group, shown([]byte(t.p.Topic)), t.p.Partition.Name())
}

func (t *narrator) owner() {
	value := string(t.now.Value)
	if t.e.Deleted {
		value = string(t.before.Value)
	}
	t.line.Owner = &value
	if id, _, ok := rebalance.ParseThread(value, t.registered); ok {
		t.line.Member = &id
	}
	owner := shown([]byte(value))
	where := t.partition()
	switch {
	case t.e.Deleted && t.ended && t.line.Member != nil:
		t.sayWhy(kindLost, history.Of(*t.line.Member, history.Died), "%slost by %s", where, owner)
	case t.e.Deleted && t.ended:
		t.say(kindLost, "%slost by %s: its session ended", where, owner)
	case t.e.Deleted:
		t.sayWhy(KindReleased, nil, "%sreleased by %s", where, owner)
	case t.created && t.e.Previous == nil:
		t.sayWhy(KindClaimed, nil, "%sclaimed by %s%s", where, owner, t.lease())
	case t.created:
		t.sayWhy(KindClaimed, nil, "%sclaimed by %s%s; it was owned by %s", where, owner, t.lease(), shown(t.before.Value))
	default:
		t.say("owner-rewritten", "%sowner key rewritten: %s%s, was %s", where, owner, t.lease(), shown(t.before.Value))
	}
}

func (t *narrator) offset() {
	where := t.partition()
	var was, now *int64
	if n, err := registry.ParseOffset(t.before); err == nil && (t.e.Previous != nil) {
		was = &n
	}
	if n, err := registry.ParseOffset(t.now); err == nil && !t.e.Deleted {
		now = &n
	}
	t.line.Offset, t.line.PreviousOffset = now, was
	switch {
	case t.e.Deleted:
		t.say("offset-deleted", "%soffset %s deleted", where, shown(t.before.Value))
	case registry.IsEmptyOffset(t.now):
		t.say("offset-empty", "%soffset key without a value: nothing is committed", where)
	case now == nil:
		t.say("offset-unreadable", "%soffset cannot be read: %s", where, shown(t.now.Value))
	case was == nil || t.created:
		t.say(KindCommitted, "%scommitted offset %d", where, *now)
	default:
		t.say(KindCommitted, "%scommitted offset %d -> %d", where, *was, *now)
	}
	t.line.Detail = t.line.Kind == KindCommitted
}

func (t *narrator) target() {
	group := fmt.Sprintf("group=%s ", t.p.Group)
	target, err := rebalance.ReadTarget(t.now)
	switch {
	case t.e.Deleted:
		t.say("target-deleted", "%starget deleted", group)
	case err != nil:
		t.say("target-unreadable", "%starget cannot be read", group)
	default:
		t.say("target-written", "%shas a new target assignment: %s, %s", group, safetext.Count(len(target.Assignment.Members), "member"), safetext.Count(len(target.Assignment.Topics), "topic"))
	}
}

// orders only counts the pauses and drains. The history's entry of each says who has ordered it.
func (t *narrator) orders() {
	rec, err := placement.Parse(&t.now)
	switch {
	case t.e.Deleted:
		t.say("orders-deleted", "group=%s has no pause or drain any more", t.p.Group)
	case err != nil:
		t.say("orders-unreadable", "group=%s pauses and drains cannot be read", t.p.Group)
	default:
		t.say("orders-written", "group=%s has %s and %s", t.p.Group, safetext.Count(len(rec.Pauses), "pause"), safetext.Count(len(rec.Drains), "drain"))
	}
}

func (t *narrator) protocol() {
	_, err := registry.ParseProtocol(t.now)
	switch {
	case t.e.Deleted:
		t.say("protocol-released", "group=%s is no longer reserved for members of Kafka's group protocol", t.p.Group)
	case err != nil:
		t.raw()
	default:
		t.say("protocol-claimed", "group=%s is reserved for members of Kafka's group protocol", t.p.Group)
		t.line.Detail = !t.created
	}
}

// history reports a member's entry as detail, because its claims and releases have their
// own lines. A coordinator's entry is the only trace of its rebalance.
func (t *narrator) history() {
	group := fmt.Sprintf("group=%s ", t.p.Group)
	rec, err := registry.ParseHistory(t.now)
	switch {
	case t.e.Deleted:
		t.say("history-deleted", "%sentry of history deleted", group)
	case err != nil:
		t.say("history-unreadable", "%sentry of history cannot be read", group)
	case rec.Order != nil:
		t.line.Reason = new(history.FormatOrder(*rec.Order))
		t.say("ordered", "%s%s", group, *t.line.Reason)
		return
	case rec.Generation > 0 && !t.created:
		t.say("history-written", "%sentry of generation %d completed with the times of its moves", group, rec.Generation)
	case rec.Restart:
		t.line.Member, t.line.Reason = &rec.Member, &rec.Reason
		t.say("restarted", "%sno rebalance: %s", group, safetext.Escape(rec.Reason))
		return
	case rec.Generation > 0:
		t.line.Member, t.line.Reason = &rec.Member, &rec.Reason
		what := fmt.Sprintf("rebalanced to generation %d with %s", rec.Generation, safetext.Count(rec.Members, "member"))
		if rec.Consumer {
			what = fmt.Sprintf("new target at epoch %d with %s", rec.Generation, safetext.Count(rec.Members, "member"))
		}
		if rec.Share {
			what = fmt.Sprintf("share group at epoch %d with %s", rec.Generation, safetext.Count(rec.Members, "member"))
		}
		if rec.Moved > 0 {
			what += " moves " + safetext.Count(rec.Moved, "partition")
		}
		t.say("rebalanced", "%s%s: %s", group, what, safetext.Escape(rec.Reason))
		return
	case rec.Departure != "" && len(rec.Partitions) == 0:
		t.line.Member = &rec.Member
		t.say("history-written", "%smember=%s", group, history.Format(t.fates.read(rec)))
	default:
		t.line.Member, t.line.Kind = &rec.Member, "history-written"
		n := 0
		for _, names := range rec.Partitions {
			n += len(names)
		}
		before := fmt.Sprintf("%smember=%s %s %s: ", group, shown([]byte(rec.Member)), rec.Action, safetext.Count(n, "partition"))
		t.line.draft = &draft{before: before, causes: t.fates.read(rec)}
	}
	t.line.Detail = err == nil || t.e.Deleted
}

func (t *narrator) broker() {
	_, rec, err := t.root.ParseBroker(t.now)
	switch {
	case t.e.Deleted:
		t.say("broker-gone", "broker=%d gone: it stopped, or its session ended%s", t.p.Broker, t.lease())
	case err != nil:
		t.say("broker-unreadable", "broker=%d has a record that cannot be read%s", t.p.Broker, t.lease())
	case t.created:
		t.say("broker-registered", "broker=%d registered at %s port %d%s", t.p.Broker, rec.Host, rec.Port, t.lease())
	default:
		t.say("broker-changed", "broker=%d is now at %s port %d%s", t.p.Broker, rec.Host, rec.Port, t.lease())
	}
}
