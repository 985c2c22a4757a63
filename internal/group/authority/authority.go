// Package authority says who has a group, and what may be done with it. It does no I/O. The daemon and
// the tools get the facts from keys.Group.Authority, and ask here. Three rules fill the table:
//
//   - What was acknowledged counts, until a later commit or a named reset replaces it.
//   - No command takes a group from under a running reader, unless the operator asks for just that.
//   - Looking moves nothing, locks nothing and does not hang.
//
// Which kinds of member may share a group is a condition of their registrations in etcd.
package authority

import (
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// An Op is a set of operations.
type Op uint32

const (
	Reset           Op = 1 << iota // also its undo
	Import                         // which only raises offsets
	Rewind                         // an import that also lowers them
	Delete                         // offsets, by Muster's tools
	Discard                        // delete only the registry's offsets
	DeleteGroup                    // by Muster's tools; the coordinator answers for Kafka clients, because a protocol key may be left over
	DeleteByRequest                // offsets or the group by a Kafka client, or some topics' offsets by a tool; the members' topics decide
	DeleteNode                     // another session's offset node; the ZooKeeper port protects the nodes of members, as in each write
	Migrate                        // to phase dual
	Advance                        // to phase topic
	Rollback                       // to phase dual
	FinishRollback                 // to phase registry
	Copy                           // the offsets to or from another name
	Release                        // to the clients at Kafka
	EndHold                        // before a recommit; the coordinator answers for its Kafka clients
	Take                           // from the old ZooKeeper, on request
	Return                         // to the old ZooKeeper, on request
	Follow                         // that ZooKeeper's consumers or commits, without a request
	Join                           // as a member in the registry
	JoinKafka                      // as a Kafka client at Muster
	Commit                         // without membership
	Hold                           // the group in Kafka
	HoldForJoin                    // the same, for a Kafka client that is about to join
	Read                           // offsets, without membership
	allOps          Op = 1<<iota - 1
)

// An Answer is a fact that the registry does not have, so the caller must ask for it. The zero Answer
// means that nobody was asked, which differs from the answer "none".
type Answer[T any] struct {
	value T
	given bool
}

// Answered returns the Answer with a value, which may be empty.
func Answered[T any](value T) Answer[T] { return Answer[T]{value, true} }

// Facts describe who uses a group. In the zero Facts, Muster has it and the registry shows no reader.
type Facts struct {
	Group string
	// InZooKeeper means that a cut-over is under way, and Muster does not have the group.
	InZooKeeper  bool
	Doubt        string // why that ZooKeeper cannot be asked whether it knows the group at all
	Returned     bool   // from Muster, so that the next take replaces all offsets here
	OldConsumers int    // registered in the old ZooKeeper, as far as that is known
	Wanted       bool   // a client without a registration waits for the take
	Migrating    bool   // the phase is dual or topic
	Dual         bool   // the phase is dual

	Members    []string // in the registry
	Stubborn   bool     // one of them is no JVM consumer, which alone gives up its partitions on request
	Owned      bool     // a partition has an owner key
	KafkaGroup bool     // it has the protocol key, or is mixed
	Mixed      bool     // it has the mixed key
	// KafkaMembers names the Kafka clients at Muster. The coordinator knows them.
	KafkaMembers Answer[[]string]
	Reader       string         // describes a reader at work that never registers
	Exclusive    bool           // its commits would no longer count beside a Kafka client
	Upstream     Answer[string] // names the clients at Kafka
	Held         bool           // so that they wait

	// Guards has the conditions under which a cause stays absent.
	Guards map[Cause][]registry.Cond
}

// A Cause is the kind of an Objection. Commands print it, and --force takes some.
type Cause string

const (
	ByCutover  Cause = "cutover"
	ByProtocol Cause = "protocol"
	ByMembers  Cause = "members"
	ByReaders  Cause = "readers"
	ByPhase    Cause = "phase"
	ByKafka    Cause = "kafka"
	// ByUnasked is a fault of the caller: it has not asked for a fact on which the operation depends.
	ByUnasked Cause = "unasked"
)

// A row applies if its condition holds. An operation that waits proceeds when the condition ends.
// A Read waits for nothing but the old ZooKeeper's answer.
type row struct {
	cause        Cause
	when         string // the condition in the manual's words, or empty if no user can meet it
	holds        func(Facts) bool
	refuse, wait Op
	text         string // see Facts.fill
}

const erases = Rewind | Delete | Discard

// keepsKafkaClientsOut reports whether the group has members that no Kafka client can join.
func (f Facts) keepsKafkaClientsOut() bool { return len(f.Members) > 0 && !f.Mixed && !f.Dual }

// readsAtKafka reports whether the group has clients at Kafka that no hold keeps waiting.
func (f Facts) readsAtKafka() bool { return f.Upstream.value != "" && !f.Held }

// rows and waivers are the whole rule. "make docs" copies them to the manual.
var rows = []row{
	{ByUnasked, "", func(f Facts) bool { return !f.KafkaMembers.given },
		FinishRollback | Release, 0, "internal error: the coordinator was not asked for the Kafka clients of group {group}"},
	{ByUnasked, "", func(f Facts) bool { return !f.Upstream.given },
		Migrate | Advance | Rollback | FinishRollback | Return | Follow, 0, "internal error: Kafka was not asked for the clients of group {group}"},

	{ByCutover, "the old ZooKeeper has the group", func(f Facts) bool { return f.InZooKeeper },
		Reset | Rewind | Delete | DeleteGroup | DeleteByRequest | Migrate | Advance | Copy | Release | EndHold, Join | JoinKafka | Commit | Hold | Read,
		"the group has not moved from ZooKeeper to Muster: deploy it with Muster's address, or run muster cutover take {group}{doubt}"},
	{ByCutover, "it has returned there", func(f Facts) bool { return f.InZooKeeper && f.Returned },
		Import, 0, "the group has returned to ZooKeeper, whose offsets will replace those here: run muster cutover take {group} first"},
	{ByCutover, "it runs there", func(f Facts) bool { return f.InZooKeeper && f.OldConsumers > 0 },
		Commit, 0, "the group has consumers in ZooKeeper; stop them first"},
	{ByCutover, "it runs only there", func(f Facts) bool { return f.InZooKeeper && f.OldConsumers > 0 && len(f.Members) == 0 && !f.Wanted },
		Take, 0, "it runs in ZooKeeper and has no member at Muster, so nothing would read; start one first"},
	{ByPhase, "its phase is `dual` or `topic`", func(f Facts) bool { return f.Migrating },
		Return | Follow, 0, "its offsets are moving to the topic, or have moved; run muster offsets migrate rollback until the phase is registry"},
	{ByProtocol, "it has Kafka clients at Muster", func(f Facts) bool { return f.KafkaGroup },
		Reset | Import | erases | Copy | Follow, 0, "group {group} has members of Kafka's group protocol, which keep its offsets in the topic: stop them first"},
	{ByProtocol, "it has Kafka clients at Muster", func(f Facts) bool { return len(f.KafkaMembers.value) > 0 },
		FinishRollback, 0, "the group still has Kafka clients: {clients}; replace them with old consumers or stop them, then run muster offsets migrate rollback {group}"},
	{ByProtocol, "it is mixed", func(f Facts) bool { return f.KafkaGroup && len(f.Members) > 0 },
		Advance, 0, "the group still has old members beside its Kafka clients: {members}; replace or stop them, then run muster offsets migrate advance {group}"},
	{ByMembers, "it has members in the registry", func(f Facts) bool { return len(f.Members) > 0 },
		Import | erases | DeleteGroup | Copy | EndHold | Follow, 0, "group {group} has live members: {members}"},
	// The join will be refused. A hold would outlast the refusal, and make Kafka refuse the members that commit there.
	{ByMembers, "it has such members, and is neither mixed nor in phase `dual`", Facts.keepsKafkaClientsOut,
		HoldForJoin, 0, "group {group} has members that Kafka clients can join only in phase dual: {members}"},
	{ByMembers, "it has any member at Muster", func(f Facts) bool { return len(f.Members)+len(f.KafkaMembers.value) > 0 },
		Release, 0, "the group has members here: {all}; stop them first"},
	{ByMembers, "one of them is no JVM consumer of 0.8", func(f Facts) bool { return f.KafkaGroup || f.Stubborn },
		Return, 0, "only JVM consumers of the ZooKeeper port can be made to wait; stop the other members at Muster"},
	{ByMembers, "it has members only at Muster", func(f Facts) bool { return len(f.Members) > 0 && f.OldConsumers == 0 },
		Return, 0, "it runs at Muster and has no consumer in ZooKeeper, so nothing would read; start one first"},
	{ByMembers, "a partition has an owner", func(f Facts) bool { return f.Owned }, Follow, 0, "a partition has an owner"},
	{ByReaders, "a reader that never registers is at work", func(f Facts) bool { return f.Reader != "" },
		Reset | erases | DeleteGroup | DeleteByRequest | DeleteNode | Copy | Release | EndHold | Return | Follow, 0, "{reader}; stop it first"},
	{ByReaders, "it keeps the group's offsets at the ZooKeeper port", func(f Facts) bool { return f.Exclusive && !f.KafkaGroup },
		JoinKafka, 0, "{reader}; Kafka clients cannot share the group with it, so stop it first"},
	// The daemons do not watch a returned group, so they could not tell these clients' progress from a loss.
	{ByReaders, "it has clients that read at Kafka", Facts.readsAtKafka,
		Return | Follow, 0, "it has consumers at Kafka: {upstream}; stop them first"},
	// Nothing keeps the two sides apart in phase registry.
	{ByKafka, "it has clients at Kafka", func(f Facts) bool { return f.Upstream.value != "" },
		Rollback | FinishRollback, 0, "the upstream group has clients, whose commits would not reach the registry: {upstream}; stop them first"},
	{ByKafka, "they read beside members in phase `registry`", func(f Facts) bool { return f.readsAtKafka() && len(f.Members) > 0 && !f.Migrating },
		Migrate | Advance, 0, "the upstream group has clients, so Kafka would refuse the commits of the members here: {upstream}; stop one side first"},
}

// A waiver exempts operations from all rows, and from their guards, while its condition holds.
type waiver struct {
	when  string // the condition in the manual's words
	holds func(Facts) bool
	ops   Op
}

var waivers = []waiver{
	// The members' topics decide what may be deleted, and their commits would break the guards.
	{"Muster has the group, and it has members in the registry", func(f Facts) bool { return !f.InZooKeeper && len(f.Members) > 0 }, DeleteByRequest},
}

// withoutWaived returns the part of op that the rows decide.
func (f Facts) withoutWaived(op Op) Op {
	for _, w := range waivers {
		if w.ops&op != 0 && w.holds(f) {
			op &^= w.ops
		}
	}
	return op
}

// An Objection is the reason why an operation is refused, or must wait.
type Objection struct {
	Cause Cause
	Wait  bool
	Text  string
}

func (o *Objection) Error() string { return o.Text }

// Objections returns all objections to op, the gravest first.
func (f Facts) Objections(op Op) (list []*Objection) {
	op = f.withoutWaived(op)
	for i := range rows {
		if r := &rows[i]; (r.refuse|r.wait)&op != 0 && r.holds(f) {
			list = append(list, &Objection{r.cause, r.refuse&op == 0, f.fill(r.text)})
		}
	}
	return list
}

// Allows reports whether op may proceed now.
func (f Facts) Allows(op Op) bool {
	op = f.withoutWaived(op)
	return !slices.ContainsFunc(rows, func(r row) bool { return (r.refuse|r.wait)&op != 0 && r.holds(f) })
}

// ObjectsBy reports whether one cause is in the way of op. It needs only the facts of that cause, and permits nothing.
func (f Facts) ObjectsBy(cause Cause, op Op) bool {
	return slices.ContainsFunc(f.Objections(op), func(o *Objection) bool { return o.Cause == cause })
}

// Decide returns the first refusal of op, or else what it waits for, or else the conditions for its
// transaction. It ignores the causes that the operator overrides, or that the caller checks itself.
func (f Facts) Decide(op Op, ignored ...Cause) (conds []registry.Cond, objection *Objection) {
	op = f.withoutWaived(op)
	for _, o := range slices.Backward(f.Objections(op)) {
		if !slices.Contains(ignored, o.Cause) && (objection == nil || !o.Wait) {
			objection = o
		}
	}
	for cause, guards := range f.Guards {
		concerns := func(r row) bool { return r.cause == cause && (r.refuse|r.wait)&op != 0 }
		if slices.ContainsFunc(rows, concerns) && !slices.Contains(ignored, cause) {
			conds = append(conds, guards...)
		}
	}
	return conds, objection
}

func (f Facts) fill(text string) string {
	some := func(lists ...[]string) string { return safetext.List(slices.Concat(lists...), 5) }
	name := safetext.ShellWord(f.Group)
	argument := name
	if strings.HasPrefix(f.Group, "-") {
		argument = "-- " + name
	}
	return strings.NewReplacer("group {group}", "group "+name, "{group}", argument, "{members}", some(f.Members), "{clients}", some(f.KafkaMembers.value),
		"{all}", some(f.Members, f.KafkaMembers.value), "{doubt}", f.Doubt, "{reader}", f.Reader, "{upstream}", f.Upstream.value).Replace(text)
}

// Summary says in a few words who has the group.
func (f Facts) Summary() string {
	var here string
	if n := len(f.Members); n > 0 {
		here = safetext.Count(n, "member")
	} else if f.KafkaGroup {
		here = "Kafka clients"
	} else if f.Reader != "" || f.Owned {
		here = "a reader without a registration"
	}
	atKafka := f.readsAtKafka()
	switch usesKafka := f.Migrating || f.KafkaGroup; {
	case atKafka && (usesKafka || here == ""):
		return "Kafka, where its clients read"
	case f.InZooKeeper:
		return "the old ZooKeeper"
	case atKafka:
		return "both Muster and Kafka, whose consumers read the same records"
	case here != "":
		return "Muster, with " + here
	case f.Held:
		return "Muster, which still holds it in Kafka"
	}
	return "nobody; no reader is known to run"
}
