package groups

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// The three addresses at which the members of a group can read.
const (
	AtZooKeeper = "zookeeper"
	AtMuster    = "muster"
	AtKafka     = "kafka"
)

// These take the place of the state of a group that runs at another address; see Description.StateWord.
const (
	StateInZooKeeper = "in-zookeeper"
	StateAtKafka     = "at-kafka"
)

// Elsewhere asks about a group at the two other addresses. Describe shows only what Muster has if a field is nil.
type Elsewhere struct {
	ZooKeeper func(context.Context) (OldGroup, error)
	Kafka     func(context.Context) (groupapi.Hold, error)
}

// OldGroup is what the old ZooKeeper has of a group.
type OldGroup struct {
	Exists     bool           `json:"exists"`
	Members    []Member       `json:"members"`
	Partitions []OldPartition `json:"partitions"`
	// CommitsElsewhere means that the members have long run without a commit to ZooKeeper.
	CommitsElsewhere bool       `json:"commits_elsewhere,omitempty"`
	LastCommit       *time.Time `json:"last_commit,omitempty"`
	Unreadable       []string   `json:"unreadable,omitempty"` // a sentence for each node that cannot be parsed
}

// OldPartition is a partition that has an owner or an offset in the old ZooKeeper.
type OldPartition struct {
	Topic  string     `json:"topic"`
	Number int32      `json:"number"`
	Offset *int64     `json:"offset,omitempty"`
	Owner  string     `json:"owner,omitempty"` // the value of the owner node
	Since  *time.Time `json:"since,omitempty"` // when the owner claimed it
}

// Outside has the members of a group at one of the other addresses.
type Outside struct {
	At       string   `json:"at"`      // AtZooKeeper or AtKafka
	Members  []Member `json:"members"` // nil if Error is set
	Strategy *string  `json:"strategy"`
	// Error says why the members and their partitions are unknown.
	Error *string `json:"error"`
	// LastCommit is that to the old ZooKeeper.
	LastCommit *time.Time `json:"last_commit,omitempty"`

	rebalancing bool
	owners      map[registry.TopicPartition]OtherOwner
	old         OldGroup
}

// OtherOwner is the owner of a partition at another address.
type OtherOwner struct {
	At     string     `json:"at"`
	Owner  string     `json:"owner"`
	Member *string    `json:"member"` // nil if Owner names no member
	Host   *string    `json:"host"`
	Since  *time.Time `json:"since"`
}

// AddressText names an address in a sentence, with its preposition.
func AddressText(at string) string {
	return map[string]string{AtZooKeeper: "in the old ZooKeeper", AtMuster: "at Muster", AtKafka: "at Kafka"}[at]
}

// outsiders has the answers of an Elsewhere. Each is nil if there was nothing to ask.
type outsiders struct {
	zooKeeper, kafka *Outside
	hold             *groupapi.Hold
}

// ask leaves the old ZooKeeper alone for a group that has left it. side may be nil.
func (e Elsewhere) ask(ctx context.Context, side *cutover.Group) (found outsiders) {
	if e.ZooKeeper != nil && side != nil && (!side.Here() || side.Report.Members > 0) {
		if old, err := e.ZooKeeper(ctx); err != nil {
			found.zooKeeper = &Outside{At: AtZooKeeper, Error: new(err.Error())}
		} else if old.Exists {
			found.zooKeeper = outsideInZooKeeper(old)
		}
	}
	if e.Kafka == nil {
		return found
	}
	if h, err := e.Kafka(ctx); err != nil {
		found.kafka = &Outside{At: AtKafka, Error: new(err.Error())}
	} else {
		found.hold, found.kafka = &h, outsideAtKafka(h)
	}
	return found
}

func outsideInZooKeeper(old OldGroup) *Outside {
	o := &Outside{At: AtZooKeeper, Members: append([]Member{}, old.Members...), LastCommit: old.LastCommit, old: old}
	o.owners = map[registry.TopicPartition]OtherOwner{}
	members := map[string]*Member{}
	for i, m := range o.Members {
		members[m.ID] = &o.Members[i]
	}
	for _, p := range old.Partitions {
		if p.Owner == "" {
			continue
		}
		owner := OtherOwner{At: AtZooKeeper, Owner: p.Owner, Since: p.Since}
		if id, _, ok := rebalance.ParseThread(p.Owner, func(id string) bool { return members[id] != nil }); ok {
			members[id].Owns++
			owner.Member, owner.Host = &id, unlessZero(members[id].Host)
		}
		o.owners[registry.TopicPartition{Topic: p.Topic, Number: p.Number}] = owner
	}
	return o
}

// outsideAtKafka returns nil if no client reads at Kafka. Those that wait for a hold own nothing.
func outsideAtKafka(h groupapi.Hold) *Outside {
	c := h.Group
	switch {
	case h.Problem != "" && !h.Known:
		return &Outside{At: AtKafka, Error: &h.Problem}
	case !h.Taken():
		return nil
	case c.Err != nil:
		return &Outside{At: AtKafka, Error: new(c.Err.Error())}
	}
	o := &Outside{At: AtKafka, Strategy: unlessZero(c.Assignor), rebalancing: kafkagroup.Rebalancing(c)}
	o.owners = map[registry.TopicPartition]OtherOwner{}
	for _, m := range c.Members {
		m.Host = strings.TrimPrefix(m.Host, "/")
		o.Members = append(o.Members, kafkaMember(groupkind.Classic, c, m))
		for _, p := range m.Assigned {
			o.owners[p] = OtherOwner{At: AtKafka, Owner: m.ID, Member: &m.ID, Host: unlessZero(m.Host)}
		}
	}
	return o
}

// knowsGroup reports whether another address has the group.
func (f outsiders) knowsGroup() bool {
	inZooKeeper := f.zooKeeper != nil && f.zooKeeper.Error == nil
	atKafka := f.hold != nil && (f.hold.Taken() || len(f.hold.Waiting) > 0)
	return inZooKeeper || atKafka
}

// doubt returns a clause about the addresses that have not answered, or "".
func (f outsiders) doubt() (text string) {
	for _, o := range []*Outside{f.zooKeeper, f.kafka} {
		if o != nil && o.Error != nil {
			text += "; whether it runs " + AddressText(o.At) + " is unknown: " + *o.Error
		}
	}
	return text
}

// partitions returns those that need a row. A partition that a member subscribes to needs one even without an owner.
func (f outsiders) partitions(homes map[string]map[int32]int32) (list []registry.Partition) {
	add := func(topic string, number int32) {
		home, exists := homes[topic][number]
		if !exists {
			home = noHome
		}
		list = append(list, registry.Partition{Topic: topic, Home: home, Number: number})
	}
	topics := map[string]bool{}
	for _, o := range []*Outside{f.zooKeeper, f.kafka} {
		if o == nil {
			continue
		}
		for p := range o.owners {
			add(p.Topic, p.Number)
		}
		for _, p := range o.old.Partitions {
			add(p.Topic, p.Number)
		}
		for _, m := range o.Members {
			for topic := range m.Subscription {
				topics[topic] = true
			}
		}
	}
	for topic := range topics {
		for number := range homes[topic] {
			add(topic, number)
		}
	}
	return list
}

// setOldOffsets counts the lag from the old ZooKeeper's offsets, in a group that it has. It must precede setEnds.
func (d *Description) setOldOffsets(o *Outside) {
	offsets := map[registry.TopicPartition]*int64{}
	for _, p := range o.old.Partitions {
		offsets[registry.TopicPartition{Topic: p.Topic, Number: p.Number}] = p.Offset
	}
	for i := range d.Partitions {
		r := &d.Partitions[i]
		old := offsets[onBroker(r.partition())]
		r.ahead = 0
		// A consumer with offsets.storage=kafka registers in ZooKeeper, and commits to Kafka.
		switch inKafka := r.InTopic != nil && (old == nil || o.old.CommitsElsewhere); {
		case o.Error != nil:
			r.Offset, r.Store, r.OffsetUnknown = nil, nil, true
		case inKafka:
			r.Offset, r.Store = r.InTopic, new(registry.StorageTopic)
		case old != nil:
			r.Offset, r.Store, r.OffsetUnknown = old, new(AtZooKeeper), false
		default:
			r.Offset, r.Store = nil, nil
		}
	}
	d.Warnings = append(d.warningsWithoutForeignCommits(), o.old.Unreadable...)
}

// setOutsiders gives the rows their owners at the other addresses, and says where the group runs.
func (d *Description) setOutsiders(f outsiders, inZooKeeper bool) {
	idleHere := len(d.Members) == 0 && d.State != StateUnknown && d.Unregistered == nil
	taken := f.hold != nil && f.hold.Taken()
	oldOnesRead := inZooKeeper && len(f.zooKeeper.Members) > 0
	switch {
	case oldOnesRead, inZooKeeper && !taken:
		d.RunsAt = new(AtZooKeeper)
	case taken && (idleHere || d.InKafka.conflict == kafkagroup.Taken):
		d.RunsAt = new(AtKafka)
	case !idleHere && d.State != StateWaiting && d.State != StateUnknown:
		d.RunsAt = new(AtMuster)
	}
	for _, o := range []*Outside{f.zooKeeper, f.kafka} {
		if o == nil {
			continue
		}
		hasGroup := equal(d.RunsAt, &o.At)
		mayHaveGroup := hasGroup || d.RunsAt == nil && idleHere
		if o.Error != nil && !mayHaveGroup && !(taken && o.At == AtKafka) {
			continue // another address has the partitions, and other lines tell of that failure
		}
		d.Outside = append(d.Outside, *o)
		for i := range d.Partitions {
			d.Partitions[i].setOtherOwner(o, hasGroup, mayHaveGroup)
		}
	}
	if oldOnesRead && taken {
		d.Authority = "both the old ZooKeeper and Kafka, whose consumers read the same records"
	} else if d.RunsAt == nil && idleHere && len(d.Outside) > 0 && f.hold == nil && f.kafka != nil {
		d.Authority = "unknown; it has no member at Muster"
	}
}

func (r *Row) setOtherOwner(o *Outside, hasGroup, mayHaveGroup bool) {
	owner, owned := o.owners[onBroker(r.partition())]
	switch {
	case o.Error != nil:
		if mayHaveGroup {
			r.Standing, r.Why = StandingUnknown, nil
		}
	case hasGroup && (owned || len(o.Members) > 0):
		r.Owner, r.Member, r.Host, r.Since = unlessZero(owner.Owner), owner.Member, owner.Host, owner.Since
		r.Stream, r.Token, r.Due, r.OwnerRegistered, r.Why = nil, nil, nil, nil, nil
		r.Standing, r.Paused, r.Unsubscribed = StandingRight, false, false
		switch {
		case owned:
			r.OwnerAt, r.OwnerRegistered = o.At, new(owner.Member != nil)
		case !slices.ContainsFunc(o.Members, func(m Member) bool { return m.Filter != nil || m.Subscription[r.Topic] > 0 }) && !o.rebalancing:
			r.Unsubscribed = true
		case o.rebalancing:
			r.Standing, r.Why = StandingMoving, new("its clients at Kafka are rebalancing")
		default:
			r.Standing, r.Why = StandingOwnerless, new("no consumer "+AddressText(o.At)+" has claimed it")
		}
	case owned:
		r.AlsoOwned = append(r.AlsoOwned, owner)
	}
}

// StateWord returns the state of the group at Muster, unless it runs at another address and has no member here.
func (d *Description) StateWord() string {
	switch at := cmp.Or(d.RunsAt, new("")); {
	case d.AtKafka() && *at != AtZooKeeper:
		return StateAtKafka
	case *at == AtZooKeeper && len(d.Members) == 0:
		return StateInZooKeeper
	}
	return string(d.State)
}

// RunsInZooKeeper reports whether the rows have the offsets and owners of the old ZooKeeper.
func (d *Description) RunsInZooKeeper() bool { return equal(d.RunsAt, new(AtZooKeeper)) }

// MayRunElsewhere reports whether an Observer's description may lack owners that Describe would find at another address.
func (d *Description) MayRunElsewhere() bool {
	inZooKeeper := d.Cutover != nil && (!d.Cutover.group.Here() || d.Cutover.InZooKeeper != nil)
	k := d.InKafka
	return inZooKeeper || k != nil && (k.Holder == nil && len(k.Clients) > 0 || k.Error != nil && !k.Known)
}

// Readers returns the members at another address if the group runs there, and else nil.
func (d *Description) Readers() *Outside {
	i := slices.IndexFunc(d.Outside, func(o Outside) bool { return equal(d.RunsAt, &o.At) })
	if i < 0 {
		return nil
	}
	return &d.Outside[i]
}

// OwnersUnknown says why a partition without an owner may have one, or returns "".
func (d *Description) OwnersUnknown() string {
	for _, o := range d.Outside {
		if o.Error != nil {
			return "its owners " + AddressText(o.At) + " cannot be asked: " + *o.Error
		}
	}
	return *cmp.Or(d.coordinatorError(), new(""))
}

// A Whereabout is one line about where a group runs.
type Whereabout struct{ Label, Text string }

// Whereabouts returns one line that says who has the group, and then only lines that add to it. It is empty in
// a cluster that has only Muster's address.
func (d *Description) Whereabouts() (lines []Whereabout) {
	if who := cmp.Or(d.Authority, d.observedAuthority()); who != "" {
		lines = append(lines, Whereabout{"who has it", who})
	}
	for _, o := range d.Outside {
		if o.Error != nil {
			lines = append(lines, Whereabout{"unknown", "its owners " + AddressText(o.At) + " cannot be asked: " + *o.Error})
		}
	}
	if c := d.Cutover; c != nil {
		g := c.group
		underWay := !g.Here() && g.Record.State != cutover.There
		waits := !g.Here() && (len(d.Members) > 0 || g.Outage != "") && !d.AtKafka()
		if underWay || waits || g.Reported() {
			lines = append(lines, Whereabout{"cut-over", c.Summary})
		}
	}
	k := d.InKafka
	if k == nil {
		return lines
	}
	told := d.AtKafka() && k.conflict == kafkagroup.NoConflict
	idle := d.RunsInZooKeeper() && k.Holder == nil && len(k.Clients) == 0 && k.Error == nil
	if !told && !idle {
		lines = append(lines, Whereabout{"in Kafka", k.Summary})
	}
	return lines
}

// observedAuthority takes the place of Authority in an Observer's description of a group that runs at Muster alone.
func (d *Description) observedAuthority() string {
	if d.InKafka == nil || len(d.Members) == 0 || d.MayRunElsewhere() {
		return ""
	}
	users := authority.Facts{KafkaGroup: d.Kind != KindRegistry && d.Kind != KindMixed}
	for _, m := range d.Members {
		if !users.KafkaGroup {
			users.Members = append(users.Members, m.ID)
		}
	}
	return users.Summary()
}
