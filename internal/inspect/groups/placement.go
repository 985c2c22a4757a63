package groups

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// Pauses, drains and reservations leave partitions without an owner, or members without partitions,
// on purpose. This file lists them, and finds what keeps one from working. Picture.Place judges the
// partitions that they concern.

// A Placement is a pause, a drain or a reserved place that is in force.
type Placement struct {
	Group string `json:"group"`
	Kind  string `json:"kind"` // "paused", "drained" or "reserved"

	// A pause without a Topic is of all topics, and one without Partitions of all partitions. Except
	// has those that were resumed since, by topic. An empty list there is the whole topic.
	Topic      string             `json:"topic,omitempty"`
	Partitions []int32            `json:"partitions,omitempty"`
	Except     map[string][]int32 `json:"except,omitempty"`

	Member string `json:"member,omitempty"`
	Host   string `json:"host,omitempty"` // of a drain that names no Member

	By     string     `json:"by,omitempty"` // empty for a reserved place
	Reason string     `json:"reason,omitempty"`
	Since  *time.Time `json:"since"` // by the clock of whoever wrote it
}

const (
	placementPaused   = "paused"
	placementDrained  = "drained"
	placementReserved = "reserved"
)

// Text words all but the group, the kind and the time: "orders:7, by ops@node-a: bad record". The
// caller must escape the result.
func (p Placement) Text() string {
	text := placement.Drain{Member: p.Member, Host: p.Host}.Subject()
	if p.Kind == placementPaused {
		pause := placement.Pause{Scope: placement.Scope{Topic: p.Topic, Partitions: p.Partitions}}
		for _, topic := range slices.Sorted(maps.Keys(p.Except)) {
			pause.Except = append(pause.Except, placement.Scope{Topic: topic, Partitions: p.Except[topic]})
		}
		text = pause.Subject()
	}
	if p.Kind == placementReserved {
		return text + ", until it starts again or its restart window ends"
	}
	text += ", by " + cmp.Or(p.By, "an operator")
	if p.Reason != "" {
		text += ": " + p.Reason
	}
	return text
}

// placements lists the pauses, then the drains, then the reserved places. It leaves out the orders that
// can never apply again: those for a deleted topic, and for a member with a random id that is gone.
func (p *Picture) placements(topics *keys.Topics) (list []Placement) {
	ordered := func(kind string, o placement.Order) Placement {
		pl := Placement{Group: p.Group, Kind: kind, By: o.By, Reason: o.Reason}
		if o.Time > 0 {
			pl.Since = millis.Time(o.Time)
		}
		return pl
	}
	outlived := func(s placement.Scope) bool {
		id := topics.ID(s.Topic)
		recreated := id != "" && id != s.TopicID
		return s.TopicID != "" && (recreated || !topics.Exists[s.Topic])
	}
	for _, pause := range p.orders.Pauses {
		if outlived(pause.Scope) {
			continue
		}
		pl := ordered(placementPaused, pause.Order)
		pl.Topic, pl.Partitions = pause.Topic, pause.Partitions
		pl.Except = unite(slices.DeleteFunc(slices.Clone(pause.Except), outlived))
		list = append(list, pl)
	}
	for _, drain := range p.orders.Drains {
		namesNobody := drain.Member == "" && drain.Host == ""
		goneForGood := drain.Generated && !p.registered(drain.Member)
		if namesNobody || goneForGood {
			continue
		}
		pl := ordered(placementDrained, drain.Order)
		pl.Member, pl.Host = drain.Member, drain.Host
		list = append(list, pl)
	}
	for _, id := range p.reserved {
		list = append(list, Placement{Group: p.Group, Kind: placementReserved, Member: id, Since: millis.Parse(p.Members[id].Reserved)})
	}
	return list
}

// unite returns the partitions of some scopes by topic, or nil if there are no scopes.
func unite(scopes []placement.Scope) map[string][]int32 {
	if len(scopes) == 0 {
		return nil
	}
	all := map[string][]int32{}
	for _, s := range scopes {
		known, seen := all[s.Topic]
		wholeAlready := seen && len(known) == 0
		if wholeAlready || len(s.Partitions) == 0 {
			all[s.Topic] = []int32{}
		} else {
			all[s.Topic] = slices.Compact(slices.Sorted(slices.Values(slices.Concat(known, s.Partitions))))
		}
	}
	return all
}

// readPlacement adds the orders, the reserved places, and what the drained members would read. topics
// must have all topics that their former filters may select.
func (pr *Painter) readPlacement(p *Picture, g *keys.Group, topics []registry.KV) {
	p.orders = g.Orders.Record
	var drained []registry.KV
	var filtered []registry.ConsumerRecord
	for _, m := range p.Snapshot.Members {
		rec := p.Members[m.ID].ConsumerRecord
		if rec.Reserved != "" {
			p.reserved = append(p.reserved, m.ID)
		}
		if rec.Drained == nil {
			continue
		}
		former := placement.Undrained(rec)
		drained = append(drained, keys.WithRecord(g.Members[m.ID].KV, former))
		if former.Pattern != registry.PatternStatic {
			filtered = append(filtered, former)
		}
	}
	tooCostly := len(filtered) > 0 && rebalance.CheckFilters(filtered, countTopics(pr.root, topics)) != nil
	if tooCostly || len(drained) == 0 {
		return
	}
	slices.SortFunc(drained, func(a, b registry.KV) int { return strings.Compare(a.Key, b.Key) })
	reader := rebalance.NewReader(pr.root, g.Paths, "")
	if s, _, err := reader.ReadInTime(p.Revision, drained, topics, nil); err == nil { // the group's own Reader reports bad records
		addPauses(reader, &s, g)
		p.drained = s
	}
}

func addPauses(reader *rebalance.Reader, s *rebalance.Snapshot, g *keys.Group) {
	var kv *registry.KV
	if g.Orders.Valid() != nil {
		kv = &g.Orders.KV
	}
	_ = reader.ReadPauses(s, kv) // the record is valid
}

// undrained returns a member as it would be without a drain. It reports false if that is unknown,
// because its filter is too costly.
func (p *Picture) undrained(m rebalance.MemberInfo) (_ rebalance.MemberInfo, known bool) {
	if !m.Drained {
		return m, true
	}
	for _, former := range p.drained.Members {
		if former.ID == m.ID {
			former.Drained = false
			return former, true
		}
	}
	return m, false
}

func (p *Picture) paused(partition registry.Partition) bool {
	return p.Snapshot.Paused[partition] || p.drained.Paused[partition]
}

// onlyDrained reports whether a topic has drained subscribers, and no others.
func (p *Picture) onlyDrained(topic string) bool {
	return len(p.drained.Topology[topic]) > 0 && len(p.Snapshot.Topology[topic]) == 0 && p.TooCostly == nil
}

// onlyStopping reports whether the topic's only subscribers are drained because they stop, and not by an operator.
func (p *Picture) onlyStopping(topic string) bool {
	return p.onlyDrained(topic) && !slices.ContainsFunc(p.drained.Members, func(m rebalance.MemberInfo) bool {
		return m.Subscription[topic] > 0 && !p.Members[m.ID].Stopping
	})
}

// keptFor returns the reserved member that a partition without an owner waits for, or "".
func (p *Picture) keptFor(pl Place) string {
	if len(p.reserved) == 0 {
		return ""
	}
	if due, _, ok := rebalance.ParseThread(pl.Due, p.registered); ok && p.Members[due].Reserved != "" {
		return due
	}
	if !p.anyOwner() {
		return ""
	}
	for _, m := range p.Snapshot.Members {
		if p.Members[m.ID].Reserved != "" && m.Subscription[pl.Topic] > 0 {
			return m.ID
		}
	}
	return ""
}

// placementFaults is what keeps a group's pauses and drains from working. A paused partition that
// still has an owner is not among them, because it is a matter of its Place.
type placementFaults struct {
	unreadable error
	ignoring   []ignoring
	unread     []unreadTopic
}

// ignoring is a member that does not follow an order which concerns it.
type ignoring struct {
	member string
	kind   string // why it cannot obey; empty if it can, and has not yet
	drain  bool   // otherwise a pause
}

func (i ignoring) String() string {
	switch {
	case i.kind == "":
		return i.member + " has not applied its drain yet"
	case i.drain:
		return fmt.Sprintf("%s (%s) does not obey its drain", i.member, i.kind)
	}
	return fmt.Sprintf("%s (%s) does not obey pauses", i.member, i.kind)
}

// An unreadTopic has partitions that are not paused, and only drained subscribers.
type unreadTopic struct {
	topic   string
	members []string
}

func (u unreadTopic) String() string {
	return u.topic + " is unread, because its only subscribers are drained: " + kafkagroup.Names(u.members)
}

// incapable says for each kind of member why it has no Obeys in its registration.
var incapable = map[string]string{
	MemberZooKeeper: "a ZooKeeper member",
	MemberMuster:    "an earlier release",
	MemberClassic:   "a Kafka client",
	MemberConsumer:  "a Kafka client",
}

// findIgnoring returns the registered members that do not follow an order.
func (p *Picture) findIgnoring() (list []ignoring) {
	if p.orders.IsEmpty() {
		return nil
	}
	pausedTopics := map[string]bool{}
	for partition := range p.Snapshot.Paused {
		pausedTopics[partition.Topic] = true
	}
	for _, m := range p.Snapshot.Members {
		rec := p.Members[m.ID].ConsumerRecord
		drained := p.orders.DrainOf(m.ID, placement.HostOf(m.ID, rec)) != nil
		if rec.Obeys {
			if drained && !m.Drained && rec.Reserved == "" {
				list = append(list, ignoring{member: m.ID, drain: true})
			}
			continue
		}
		paused := len(rec.Subscription) == 0 && len(p.orders.Pauses) > 0 // it may read any topic
		for topic := range m.Subscription {
			paused = paused || pausedTopics[topic]
		}
		if drained || paused {
			list = append(list, ignoring{m.ID, incapable[p.MemberKind(m.ID)], drained})
		}
	}
	return list
}

func (p *Picture) findUnread() (list []unreadTopic) {
	for _, topic := range slices.Sorted(maps.Keys(p.drained.Topology)) {
		unpaused := slices.ContainsFunc(p.drained.Topology[topic], func(partition registry.Partition) bool { return !p.paused(partition) })
		if !unpaused || !p.onlyDrained(topic) || p.onlyStopping(topic) {
			continue
		}
		u := unreadTopic{topic: topic}
		for _, m := range p.drained.Members {
			if m.Subscription[topic] > 0 {
				u.members = append(u.members, m.ID)
			}
		}
		list = append(list, u)
	}
	return list
}

// addPlacements sets the Placements and their faults. The members must be set.
func (l *Layout) addPlacements(topics *keys.Topics) {
	l.Placements = l.picture.placements(topics)
	l.faults = placementFaults{l.keys.Orders.Err, l.picture.findIgnoring(), l.picture.findUnread()}
	if l.kind.IsKafka() && slices.ContainsFunc(l.Placements, func(p Placement) bool { return p.Kind == placementPaused }) {
		for _, m := range l.Members {
			l.faults.ignoring = append(l.faults.ignoring, ignoring{member: m.ID, kind: incapable[MemberClassic]})
		}
	}
	l.Warnings = append(l.Warnings, l.PlacementFaults()...)
}

// maxIgnoring is how many members PlacementFaults names.
const maxIgnoring = 10

// PlacementFaults has a sentence for each member that ignores a pause or a drain, and for each
// topic whose only subscribers are drained.
func (l *Layout) PlacementFaults() (list []string) {
	for n, i := range l.faults.ignoring {
		if n == maxIgnoring {
			list = append(list, "Pauses or drains are ignored by "+safetext.Count(len(l.faults.ignoring)-n, "more consumer"))
			break
		}
		list = append(list, "Consumer "+i.String())
	}
	for _, u := range l.faults.unread {
		list = append(list, "Topic "+u.String())
	}
	return list
}

// ordersUnreadable follows the name of a group.
const ordersUnreadable = "has pauses and drains that cannot be read, so none applies"

func findUnreadableOrders(f *Facts) (what, why string) {
	if err := f.Description.faults.unreadable; err != nil {
		return ordersUnreadable, err.Error()
	}
	return "", ""
}

func findIgnoredOrders(f *Facts) (what, why string) {
	return sentences("has members that ignore a pause or a drain", f.Description.faults.ignoring)
}

func findOnlyDrained(f *Facts) (what, why string) {
	return sentences("has a topic that nobody reads", f.Description.faults.unread)
}

// sentences returns the texts of a symptom that has a list of causes.
func sentences[T fmt.Stringer](what string, list []T) (_, why string) {
	if len(list) == 0 {
		return "", ""
	}
	var first []string
	for _, cause := range list[:min(len(list), 3)] {
		first = append(first, cause.String())
	}
	return what, safetext.More(strings.Join(first, "; "), len(list)-len(first))
}

func findPausedButOwned(f *Facts) (what, why string) {
	var owners []string
	names := rowNames(f, func(r *Row) bool {
		if r.Paused && r.Owner != nil {
			owners = append(owners, r.holder())
		}
		return r.Paused && r.Owner != nil
	})
	if names == "" {
		return "", ""
	}
	slices.Sort(owners)
	return "has partitions that are paused, but owned", names + " at " + kafkagroup.Names(slices.Compact(owners))
}

func findPausedRecordsLost(f *Facts) (what, why string) {
	names := rowNames(f, func(r *Row) bool { return r.Paused && r.overtaken })
	if names == "" {
		return "", ""
	}
	return "loses records during a pause", "the log has dropped unread records of " + names + "; reset the offset to the earliest, and resume"
}

// isSetAside reports whether nobody is to read the partition now, so that its lag is no trouble.
func (r *Row) isSetAside() bool {
	return r.Standing == StandingPaused || r.Standing == StandingReserved
}

// idleButForSticky returns the members without a partition to which sticky would give some.
func (p *Picture) idleButForSticky() (ids []string) {
	if p.Due == nil || p.Strategy() == rebalance.StrategySticky {
		return nil
	}
	due, idle := counts(p.Due, nil), map[string]bool{}
	for _, m := range p.Snapshot.Members {
		if p.MemberKind(m.ID) != MemberMuster {
			return nil // it has no such strategy
		}
		if !m.Drained && due[m.ID] == 0 {
			idle[m.ID] = true
		}
	}
	if len(idle) == 0 {
		return nil
	}
	plan, err := p.Plan(Change{Strategy: rebalance.StrategySticky})
	if err != nil || plan.Refusal != nil {
		return nil
	}
	for _, m := range plan.Members {
		if idle[m.ID] && *m.After > 0 {
			ids = append(ids, m.ID)
		}
	}
	return ids
}
