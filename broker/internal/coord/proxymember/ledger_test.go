package proxymember_test

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

type partition struct {
	topic  string
	number int32
}

func (p partition) String() string { return fmt.Sprintf("%s/%d", p.topic, p.number) }

// The states of the group, as the registry shows them.
const empty, registryOnly, mixed, kafkaOnly = "empty", "registry", "mixed", "Kafka"

const twoReadersAfterLateJoin = "a late join gives a partition two readers"

// The ledger checks the invariants. It learns from the members what they deliver, and from etcd's
// history what both stores hold. Records are imaginary: each log gets one per millisecond.
type ledger struct {
	w *world

	mu       sync.Mutex
	revision int64
	keys     map[string]registry.KV // those that say who is in the group
	phase    string
	migrated bool // an operator has set phase topic, so the offset keys do not count
	state    string
	accounts map[partition]*account
	reached  map[string]int // how often each situation has occurred

	lateJoins map[string]lateJoin // by member id, until that member's next join arrives
}

// A lateJoin is a JoinGroup that has reached a Kafka group after its sender had closed the connection.
type lateJoin struct {
	sender       *process
	subscription []byte
}

// An account is what is known of one partition.
type account struct {
	reader       *tenure // the latest
	owner        registry.KV
	delivered    int64 // the end of the records that have been delivered
	acknowledged int64
	ackedToKafka int64            // to a Kafka member
	stored       map[string]int64 // by store
	unfenced     map[int64]bool   // the offsets of commits that name no member
}

// A tenure is the time for which one member reads one partition.
type tenure struct {
	partition
	member *member
	// inSession reports whether the member's session is certain to be alive. No protocol keeps a
	// member from reading beyond that, so it then delivers nothing here. It still commits.
	inSession    func() bool
	position     int64
	begun, ended bool
	shared       bool // the other kind of member subscribed to the topic meanwhile, and has not stopped since
	// overlooked is when a leader took the partition for a free one because of a late join. It is zero otherwise.
	overlooked time.Time
}

func (t *tenure) delivering() bool {
	return t != nil && !t.ended && t.member.ctx.Err() == nil && t.inSession()
}

func newLedger(w *world) *ledger {
	return &ledger{
		w:         w,
		state:     empty,
		keys:      map[string]registry.KV{},
		accounts:  map[partition]*account{},
		reached:   map[string]int{},
		lateJoins: map[string]lateJoin{},
	}
}

func (l *ledger) account(p partition) *account {
	if l.accounts[p] == nil {
		l.accounts[p] = &account{acknowledged: offsets.None, ackedToKafka: offsets.None, stored: map[string]int64{}, unfenced: map[int64]bool{}}
	}
	return l.accounts[p]
}

func (l *ledger) logEnd() int64 { return time.Since(l.w.began).Milliseconds() }

// lock also brings the ledger up to date with etcd.
func (l *ledger) lock() (unlock func()) {
	l.mu.Lock()
	events, changed := l.w.etcd.History(l.revision), false
	for i, e := range events {
		l.revision = e.ModRevision
		changed = l.apply(e) || changed
		if changed && (i+1 == len(events) || events[i+1].ModRevision != l.revision) {
			l.checkKeys()
			changed = false
		}
	}
	return l.mu.Unlock
}

func (l *ledger) follow() {
	for range l.w.etcd.Watch(l.w.ctx, root.Prefix(), 1) {
		l.lock()()
	}
}

func (l *ledger) note(situation string) {
	defer l.lock()()
	l.reached[situation]++
}

func (l *ledger) now() (state, phase string) {
	defer l.lock()()
	return l.state, l.phase
}

// apply reports whether the event bears on checkKeys.
func (l *ledger) apply(e registry.Event) bool {
	if strings.HasPrefix(e.Key, coordkeys.Prefix(root, offsetsTopic, 0)+groupName+"/offsets/") {
		record, _ := coordkeys.Decode(e.KV)
		key, _ := offsets.ReadKey(record.Key)
		value, err := offsets.ReadValue(record.Value)
		l.store(registry.StorageTopic, partition{key.Topic, key.Partition}, value.Offset, err)
		return false
	}
	at := root.Locate(e.Key)
	p := partition{at.Partition.Topic, at.Partition.Number}
	switch at.Kind {
	case registry.KindOffset:
		// A rollback deletes the keys that have gone stale in phase topic.
		if offset, err := registry.ParseOffset(e.KV); !e.Deleted || l.phase != registry.StorageTopic {
			l.store(registry.StorageRegistry, p, offset, err)
		}
		return false
	case registry.KindMigration:
		record, _ := registry.ParseMigration(e.KV)
		l.phase, l.migrated = record.Phase, record.Phase == registry.StorageTopic && !record.Automatic
		l.reached["phase "+l.phase]++
	case registry.KindOwner:
		a := l.account(p)
		if e.Deleted && l.ownedByStandIn(a) && !l.has(paths.Protocol()) && a.stored[registry.StorageRegistry] != a.stored[registry.StorageTopic] {
			l.w.violated("a stand-in releases %v while the stores differ: %v", p, a.stored)
		}
		if e.Version > 1 && e.Lease != a.owner.Lease {
			l.w.violated("%s overwrites the owner key that %s has for %v", e.Value, a.owner.Value, p)
		}
		a.owner = e.KV
		fallthrough
	case registry.KindMember, registry.KindMixed, registry.KindProtocol, registry.KindJoining:
		l.keys[e.Key] = e.KV
		if e.Deleted {
			delete(l.keys, e.Key)
		}
	default:
		return false
	}
	l.w.log.Info("etcd", "rev", l.revision, "key", e.Key, "deleted", e.Deleted, "value", e.Value)
	return true
}

func (l *ledger) store(store string, p partition, offset int64, err error) {
	l.w.log.Info("stored", "rev", l.revision, "in", store, "partition", p, "offset", offset)
	a := l.account(p)
	switch {
	case err != nil:
		l.w.violated("the %s loses an offset: %v", store, err)
	case offset > a.delivered:
		l.w.violated("the %s has offset %d of %v, which is delivered up to %d", store, offset, p, a.delivered)
	// As in Kafka, nothing tells a late commit of offsets.storage=kafka from that of the next old consumer.
	case offset < a.stored[store] && a.unfenced[offset] && !(a.reader.delivering() && a.reader.member.isKafka()):
		a.acknowledged, a.ackedToKafka = min(a.acknowledged, offset), min(a.ackedToKafka, offset)
		l.reached["an unfenced commit sets an offset back"]++
	// A commit that has reached only the key has failed. The first Kafka member's join replaces it with the topic's offset.
	case offset < a.stored[store] && l.migrated && l.has(paths.Protocol()) && offset == a.stored[registry.StorageTopic] && offset >= a.acknowledged:
		l.reached["the key of a failed commit is replaced"]++
	case offset < a.stored[store]:
		l.w.violated("the offset of %v goes back from %d to %d in the %s", p, a.stored[store], offset, store)
	}
	a.stored[store] = offset
}

func (l *ledger) has(key string) bool { return l.keys[key].Key != "" }

func (l *ledger) ownedByStandIn(a *account) bool {
	return l.has(a.owner.Key) && a.owner.Lease == l.keys[paths.Mixed()].Lease
}

// registered counts the registrations whose values contain a text.
func (l *ledger) registered(text string) (members, standIns int) {
	for key, kv := range l.keys {
		switch {
		case !strings.HasPrefix(key, paths.IDs()) || !bytes.Contains(kv.Value, []byte(text)):
		case bytes.Contains(kv.Value, []byte(`"stand_in"`)):
			standIns++
		default:
			members++
		}
	}
	return members, standIns
}

// checkKeys checks the registry after a transaction.
func (l *ledger) checkKeys() {
	members, standIns := l.registered("")
	state := empty
	switch {
	case members > 0 && l.has(paths.Protocol()):
		l.w.violated("a Kafka group has a registry member")
	case standIns > 0 && !l.has(paths.Mixed()):
		l.w.violated("a group that is not mixed has a stand-in")
	case standIns > 0 && members > 0 && l.phase != registry.StorageDual:
		l.w.violated("the group has both kinds of members in phase %s", l.phase)
	case l.has(paths.Protocol()):
		state = kafkaOnly
	case l.has(paths.Mixed()):
		state = mixed
	case members > 0:
		state = registryOnly
	}
	if state != l.state {
		l.reached[l.state+" group becomes "+state]++
		l.state = state
	}
	for _, a := range l.accounts {
		l.checkReader(a)
	}
}

// checkReader requires that no registry member could claim what a Kafka member delivers.
func (l *ledger) checkReader(a *account) {
	t := a.reader
	if t == nil {
		return
	}
	if t.delivering() && t.member.isKafka() && l.state != kafkaOnly && !l.ownedByStandIn(a) {
		l.w.violated("%s delivers %v, whose owner is %s", t.member.name, t.partition, cmp.Or(string(a.owner.Value), "nobody"))
	}
	switch members, standIns := l.registered(`"` + t.topic + `":`); {
	case members > 0 && standIns > 0:
		t.shared = t.shared || t.delivering()
	case t.member.isKafka():
		t.shared = t.shared && members > 0
	default:
		t.shared = t.shared && (standIns > 0 || l.state == kafkaOnly)
	}
}

// begin starts a tenure at the offset that a member has fetched. Without one it starts at the
// end of the log, as all clients do by default.
func (l *ledger) begin(m *member, p partition, offset int64, inSession func() bool) *tenure {
	defer l.lock()()
	m.log.Info("begins", "partition", p, "offset", offset)
	t := &tenure{partition: p, member: m, inSession: inSession, position: offset}
	l.deliverLocked(t)
	return t
}

// takeOver checks the first delivery of a tenure.
func (l *ledger) takeOver(a *account, t *tenure) {
	last, name, floor := a.reader, t.member.name, a.acknowledged
	if t.member.kind == oldKafka { // it may repeat what a registry member has read; see package zookeeper
		floor = a.ackedToKafka
	}
	excused := last.delivering() && !last.overlooked.IsZero()
	if excused {
		l.reached[twoReadersAfterLateJoin]++
	}
	switch {
	case last == nil:
	case last.delivering() && !excused:
		l.w.violated("%s and %s both deliver %v", last.member.name, name, t.partition)
	case t.position < floor:
		l.w.violated("%s starts %v at %d, but %d was acknowledged to %s or before", name, t.partition, t.position, floor, last.member.name)
	case t.member.isKafka() && l.state == mixed && max(t.position, 0) < a.stored[registry.StorageRegistry]:
		l.w.violated("%s starts %v at %d, but the stores have %v", name, t.partition, t.position, a.stored)
	case t.position > a.delivered:
		l.w.violated("%s starts %v at %d, and skips the records from %d", name, t.partition, t.position, a.delivered)
	case last.member.isKafka() == t.member.isKafka() || !last.shared:
	case t.position == offsets.None:
		l.w.violated("%s finds no offset of %v after %s, and skips records", name, t.partition, last.member.name)
	case t.position == 0:
		l.reached["hand-over at the log start"]++
	default:
		l.reached["hand-over from "+string(last.member.kind)]++
		l.reached["hand-over to "+string(t.member.kind)]++
	}
	a.reader, t.begun = t, true
	l.checkReader(a)
}

// deliver reads up to the end of the log, and returns the offset to commit.
func (l *ledger) deliver(t *tenure) int64 {
	defer l.lock()()
	l.deliverLocked(t)
	return t.position
}

func (l *ledger) deliverLocked(t *tenure) {
	a := l.account(t.partition)
	switch {
	case !t.delivering():
		return
	case !t.begun:
		l.takeOver(a, t)
	case a.reader != t && t.overlooked.IsZero():
		l.w.violated("%s still delivers %v after %s has begun", t.member.name, t.partition, a.reader.member.name)
	}
	t.position, a.delivered = l.logEnd(), l.logEnd()
}

func (l *ledger) end(t *tenure) {
	defer l.lock()()
	t.member.log.Info("stops reading", "partition", t.partition)
	t.ended = true
}

// noteJoin takes in a JoinGroup as it arrives. abandoned says that its sender has closed the connection.
func (l *ledger) noteJoin(sender *process, req *kmsg.JoinGroupRequest, abandoned bool) {
	defer l.lock()()
	delete(l.lateJoins, req.MemberID)
	if abandoned && l.state == kafkaOnly {
		l.lateJoins[req.MemberID] = lateJoin{sender, req.Protocols[0].Metadata}
	}
}

// noteOverlooked takes in what the leader of a classic group is told about a member. If that is from a
// late join, it lacks the partitions that the member has got since, and the leader may give them to
// others at once. Kafka's coordinator counts such a join too; see the scenario classic/join-overtaken.
// So these partitions may have a second reader until the member hears from the coordinator.
func (l *ledger) noteOverlooked(m kmsg.JoinGroupResponseMember, owned []partition) {
	defer l.lock()()
	join, found := l.lateJoins[m.MemberID]
	if !found || !bytes.Equal(join.subscription, m.ProtocolMetadata) {
		return
	}
	for p, a := range l.accounts {
		if t := a.reader; t.delivering() && t.member.process == join.sender && !slices.Contains(owned, p) {
			t.overlooked = time.Now()
		}
	}
}

// confirmTenures takes in a successful heartbeat. The coordinator has then let the member keep its
// partitions, so an earlier late join excuses no second reader.
func (l *ledger) confirmTenures(tenures map[partition]*tenure, sent time.Time) {
	defer l.lock()()
	for _, t := range tenures {
		if sent.After(t.overlooked) {
			t.overlooked = time.Time{}
		}
	}
}

func (l *ledger) noteUnfenced(next map[partition]int64) {
	defer l.lock()()
	for p, offset := range next {
		l.account(p).unfenced[offset] = true
	}
}

// acknowledge notes a commit's success. A member that has lost its session may be told so falsely.
func (l *ledger) acknowledge(t *tenure, offset int64) {
	defer l.lock()()
	t.member.log.Info("committed", "partition", t.partition, "offset", offset)
	if a := l.account(t.partition); a.reader == t && t.inSession() {
		a.acknowledged = max(a.acknowledged, offset)
		if t.member.isKafka() {
			a.ackedToKafka = offset
		}
	}
}

// unsettled returns what keeps the group from being at rest with these members, or "".
func (l *ledger) unsettled(members []*member) string {
	defer l.lock()()
	var inRegistry, inKafka int
	for _, m := range members {
		if m.isKafka() {
			inKafka++
		} else {
			inRegistry++
		}
		for _, p := range l.w.partitions(m.topics()...) {
			a := l.account(p)
			if !a.reader.delivering() {
				return fmt.Sprintf("%v has no reader", p)
			}
			if !slices.Contains(members, a.reader.member) || !slices.Contains(a.reader.member.topics(), p.topic) {
				return fmt.Sprintf("%s still reads %v", a.reader.member.name, p)
			}
			if age := l.logEnd() - min(a.stored[registry.StorageRegistry], a.stored[registry.StorageTopic]); !a.reader.member.silent && age > 5000 {
				return fmt.Sprintf("the commits of %s to %v do not reach both stores: %v", a.reader.member.name, p, a.stored)
			}
		}
	}
	both := inRegistry > 0 && inKafka > 0
	if registered, standIns := l.registered(""); registered != inRegistry || both && standIns != inKafka {
		return fmt.Sprintf("%d registry members and %d Kafka members have %d registrations and %d stand-ins", inRegistry, inKafka, registered, standIns)
	}
	for key := range l.keys {
		switch at := root.Locate(key); {
		case at.Kind == registry.KindJoining, at.Kind == registry.KindMixed && !both, at.Kind == registry.KindProtocol && inKafka == 0,
			at.Kind == registry.KindOwner && (inRegistry == 0 || !l.account(partition{at.Partition.Topic, at.Partition.Number}).reader.delivering()):
			return key + " is left behind"
		}
	}
	return ""
}
