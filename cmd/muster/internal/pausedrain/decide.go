package pausedrain

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/registry"
)

// This file decides what an order changes in a group, or why it is refused. It does no I/O.

// change is the result of a decision.
type change struct {
	record placement.Record
	event  string // for the history
	// subject is what the order names, such as "orders:7" or "host node-b".
	subject string
	// reservations are the reserved places that end.
	reservations []member
	notices      []string
}

// mostNamed is how many members or topics a message names.
const mostNamed = 5

// errKafkaGroup refuses a group that has only members of Kafka's group protocol.
var errKafkaGroup = errors.New("its members use Kafka's group protocol, which has no pauses or drains")

// refuseDisobedient returns an error that names the members for which concerned holds, and that do not obey.
func (g *group) refuseDisobedient(concerned func(member) bool) error {
	var names []string
	for _, m := range g.members {
		if !m.record.Obeys && concerned(m) {
			names = append(names, m.describe())
		}
	}
	if len(names) == 0 {
		return nil
	}
	return fmt.Errorf("%s cannot obey: upgrade or stop each such member first", joinSome(names))
}

// joinSome lists the first few of texts that are already safe to print.
func joinSome(texts []string) string {
	return safetext.More(strings.Join(texts[:min(len(texts), mostNamed)], ", "), len(texts)-mostNamed)
}

// pause decides a pause of the scopes. None stands for all topics.
func (g *group) pause(scopes []placement.Scope, order placement.Order) (change, error) {
	c := change{record: g.record, event: history.Paused, subject: subjectOf(scopes)}
	for _, s := range orEverything(scopes) {
		s, err := g.resolve(s)
		if err != nil {
			return c, err
		}
		reads := func(m member) bool { return m.mayRead(s.Topic) }
		if err := g.refuseDisobedient(reads); err != nil {
			return c, err
		}
		if len(g.members) > 0 && !slices.ContainsFunc(g.members, reads) {
			c.notices = append(c.notices, fmt.Sprintf("no member of group %s reads topic %s now", safetext.Name(g.name), s.Topic))
		}
		c.record = c.record.WithPause(s, order)
	}
	if len(g.members) == 0 {
		c.notices = append(c.notices, fmt.Sprintf("group %s has no members in the registry; Muster's members obey the pause when they start, but Kafka clients never do", safetext.Name(g.name)))
	}
	return c, nil
}

// resolve checks that the partitions of a scope exist, and adds the topic's id.
func (g *group) resolve(s placement.Scope) (placement.Scope, error) {
	if s.Topic == "" {
		return s, nil
	}
	topic, exists := g.topics[s.Topic]
	if !exists {
		return s, fmt.Errorf("topic %s does not exist", s.Topic)
	}
	for _, n := range s.Partitions {
		if _, exists := topic.Partitions[n]; !exists {
			return s, fmt.Errorf("topic %s has %s, and no number %d", s.Topic, safetext.Count(len(topic.Partitions), "partition"), n)
		}
	}
	s.TopicID = topic.TopicID
	return s, nil
}

// resume decides the end of the pauses of the scopes. None stands for all pauses.
func (g *group) resume(scopes []placement.Scope) (change, error) {
	c := change{record: g.record, event: history.Resumed, subject: subjectOf(scopes)}
	for _, s := range orEverything(scopes) {
		s, err := g.resolve(s)
		_, exists := g.topics[s.Topic]
		outlived := !exists && slices.ContainsFunc(g.record.Pauses, func(p placement.Pause) bool { return p.Topic == s.Topic })
		if err != nil && !outlived {
			return c, err
		}
		c.record = c.record.WithoutPause(s, len(g.topics[s.Topic].Partitions))
	}
	return c, nil
}

func orEverything(scopes []placement.Scope) []placement.Scope {
	if len(scopes) == 0 {
		return []placement.Scope{{}}
	}
	return scopes
}

func subjectOf(scopes []placement.Scope) string {
	var names []string
	for _, s := range orEverything(scopes) {
		names = append(names, s.String())
	}
	return strings.Join(names, " ")
}

// drain decides the drain of a member or of a host.
func (g *group) drain(d placement.Drain) (change, error) {
	c := change{record: g.record, event: history.Drained, subject: d.Subject()}
	concerned := func(m member) bool { return isSubject(d, m) }
	for _, m := range g.members {
		if m.isReserved() && concerned(m) {
			c.reservations = append(c.reservations, m)
		}
	}
	if d.Member != "" {
		m := g.member(d.Member)
		switch {
		case len(c.reservations) > 0:
			// No drain is stored and none is refused, or the last member's place could not be freed.
			c.event = history.Unreserved
			c.notices = append(c.notices, fmt.Sprintf("member %s is not drained, because it does not run; if it starts again, it gets partitions until you repeat this command", safetext.Name(d.Member)))
			return c, nil
		case m == nil && g.record.DrainOf(d.Member, "") != nil:
			return c, nil
		case m == nil:
			return c, fmt.Errorf("it has no member %s; see: muster groups describe %s", safetext.Name(d.Member), safetext.ShellWord(g.name))
		}
		d.Generated = m.record.Host == ""
	}
	if err := g.refuseDisobedient(concerned); err != nil {
		return c, err
	}
	c.record = g.record.WithDrain(d)
	if orphans := g.orphanedTopics(c.record, concerned); len(orphans) > 0 {
		return c, fmt.Errorf("no other live member would be left for topic %s: start one first, or stop the work with muster groups pause", safetext.List(orphans, mostNamed))
	}
	return c, nil
}

func isSubject(d placement.Drain, m member) bool {
	return placement.Record{Drains: []placement.Drain{d}}.DrainOf(m.id, m.host) != nil
}

// orphanedTopics returns the topics on which a concerned member works now, and on which no live
// member would work under the record.
func (g *group) orphanedTopics(record placement.Record, concerned func(member) bool) []string {
	works := func(m member, r placement.Record) bool {
		drained := m.record.Obeys && r.DrainOf(m.id, m.host) != nil
		return !m.isReserved() && !drained
	}
	orphans := map[string]bool{}
	for _, m := range g.members {
		if concerned(m) && works(m, g.record) {
			for topic := range m.topics {
				orphans[topic] = true
			}
		}
	}
	for _, m := range g.members {
		if works(m, record) {
			maps.DeleteFunc(orphans, func(topic string, _ bool) bool { return m.names(topic) })
		}
	}
	return slices.Sorted(maps.Keys(orphans))
}

// names reports whether the member is known to read the topic.
func (m member) names(topic string) bool {
	return m.topics[topic] > 0 || m.record.Subscription[topic] > 0
}

// undrain decides the end of the drain of a member or of a host.
func (g *group) undrain(d placement.Drain) (change, error) {
	c := change{record: g.record.WithoutDrain(d), event: history.Undrained, subject: d.Subject()}
	for _, m := range g.members {
		other := c.record.DrainOf(m.id, m.host)
		if !isSubject(d, m) || other == nil {
			continue
		}
		subject := safetext.ShellWord(other.Member)
		if other.Host != "" {
			subject = "--host " + safetext.ShellWord(other.Host)
		}
		c.notices = append(c.notices, fmt.Sprintf("member %s stays drained; to end that, run: muster groups drain %s %s --undo",
			safetext.Name(m.id), safetext.ShellWord(g.name), subject))
	}
	return c, nil
}

// keepGenerated is how long the drain of a random id outlasts its member's registration. The member
// may only have lost its session.
const keepGenerated = time.Hour

// withoutObsolete returns the group's record without the orders that can never apply again: the
// pauses of topics that were deleted and created again, and the drains of random ids that are gone.
func (g *group) withoutObsolete(now time.Time) placement.Record {
	r := g.record
	r.Pauses = slices.DeleteFunc(slices.Clone(r.Pauses), func(p placement.Pause) bool {
		topic, exists := g.topics[p.Topic]
		return p.TopicID != "" && exists && topic.TopicID != p.TopicID
	})
	r.Drains = slices.DeleteFunc(slices.Clone(r.Drains), func(d placement.Drain) bool {
		return d.Generated && g.member(d.Member) == nil && now.Sub(time.UnixMilli(d.Time)) > keepGenerated
	})
	return r
}

// pausedOwners describes the partitions of the scopes that still have an owner.
func (g *group) pausedOwners(scopes []placement.Scope) (pending []string) {
	for _, o := range g.owners {
		if slices.ContainsFunc(orEverything(scopes), func(s placement.Scope) bool { return s.Has(o.Partition, "") }) {
			pending = append(pending, fmt.Sprintf("%s still owns %s", safetext.Name(o.Record), safetext.Partition(o.Partition.Topic, o.Partition.Number)))
		}
	}
	return pending
}

// undrainedWork describes what the members of a drain have yet to do. leases has the sessions of
// those members so far, because a member has no registration while it replaces that key.
func (g *group) undrainedWork(d placement.Drain, leases map[registry.LeaseID]string) (pending []string) {
	for _, m := range g.members {
		if !isSubject(d, m) {
			continue
		}
		leases[m.Lease] = m.id
		if m.record.Drained == nil {
			pending = append(pending, safetext.Name(m.id)+" has not followed the drain")
		}
	}
	for _, o := range g.owners {
		if id, drained := leases[o.Lease]; drained {
			pending = append(pending, fmt.Sprintf("%s still owns %s", safetext.Name(id), safetext.Partition(o.Partition.Topic, o.Partition.Number)))
		}
	}
	return pending
}
