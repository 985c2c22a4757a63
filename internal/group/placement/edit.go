package placement

import (
	"fmt"
	"slices"
	"strings"

	"github.com/muster-io/muster/registry"
)

// The methods in this file return a changed copy, and leave their receiver as it is.

// WithPause returns r with the scope paused. A pause that has the same scope already keeps its
// order, and so its age. A pause for a growth ends by itself, so it never stands for an operator's.
func (r Record) WithPause(s Scope, o Order) Record {
	r.Pauses = slices.Clone(r.Pauses)
	i := slices.IndexFunc(r.Pauses, func(p Pause) bool {
		sameKind := (p.Reason == GrowthReason) == (o.Reason == GrowthReason)
		return sameKind && p.Topic == s.Topic && p.TopicID == s.TopicID && slices.Equal(p.Partitions, s.Partitions)
	})
	if i < 0 {
		r.Pauses = append(r.Pauses, Pause{Scope: s, Order: o})
	} else {
		r.Pauses[i].Except = nil
	}
	return r
}

// GrowthReason marks a pause that lasts only while partitions are added to its topic. The text is
// stored, and whoever finds such a pause reads it.
const GrowthReason = "muster topics alter is adding partitions; repeat that command if it was cut off"

// IsForGrowthOf reports whether the pause lasts only while partitions are added to the topic.
func (p Pause) IsForGrowthOf(topic string) bool { return p.Topic == topic && p.Reason == GrowthReason }

// WithoutGrowthPause returns r without the pauses for the growth of the topic.
func (r Record) WithoutGrowthPause(topic string) Record {
	r.Pauses = slices.DeleteFunc(slices.Clone(r.Pauses), func(p Pause) bool { return p.IsForGrowthOf(topic) })
	return r
}

// WithoutPause returns r with the scope resumed. partitions is how many the scope's topic has.
func (r Record) WithoutPause(s Scope, partitions int) Record {
	var rest []Pause
	for _, p := range r.Pauses {
		if p, stays := p.without(s, partitions); stays {
			rest = append(rest, p)
		}
	}
	r.Pauses = rest
	return r
}

// without takes s out of the pause, and reports whether anything is left.
func (p Pause) without(s Scope, partitions int) (_ Pause, stays bool) {
	switch {
	case s.Topic == "":
		return p, false
	case p.Topic == "":
		p.Except = withScope(p.Except, s)
		return p, true
	case p.Topic != s.Topic:
		return p, true
	case len(s.Partitions) == 0:
		return p, false
	case len(p.Partitions) > 0:
		p.Partitions = slices.DeleteFunc(slices.Clone(p.Partitions), func(n int32) bool { return slices.Contains(s.Partitions, n) })
		return p, len(p.Partitions) > 0
	}
	// A pause that stopped nothing would be forgotten, and would then stop the next new partition.
	p.Except = withScope(p.Except, s)
	return p, len(p.Except[0].Partitions) < partitions
}

// withScope returns the union of list and s, with one scope for each topic.
func withScope(list []Scope, s Scope) []Scope {
	list = slices.Clone(list)
	switch i := slices.IndexFunc(list, func(x Scope) bool { return x.Topic == s.Topic }); {
	case i < 0:
		return append(list, s)
	case !sameID(list[i].TopicID, s.TopicID), len(s.Partitions) == 0:
		list[i] = s
	case len(list[i].Partitions) > 0:
		list[i].Partitions = slices.Compact(slices.Sorted(slices.Values(slices.Concat(list[i].Partitions, s.Partitions))))
	}
	return list
}

// WithDrain returns r with the drain. An earlier drain of that member or host keeps its order.
func (r Record) WithDrain(d Drain) Record {
	if !slices.ContainsFunc(r.Drains, d.hasSubjectOf) {
		r.Drains = append(slices.Clip(r.Drains), d)
	}
	return r
}

// WithoutDrain returns r without a drain of d's member or host.
func (r Record) WithoutDrain(d Drain) Record {
	r.Drains = slices.DeleteFunc(slices.Clone(r.Drains), d.hasSubjectOf)
	return r
}

func (d Drain) hasSubjectOf(other Drain) bool {
	return d.Member == other.Member && strings.EqualFold(d.Host, other.Host)
}

// Each member of a group parses its record, and checks each partition against it.
const (
	MaxOrders      = 1000
	MaxRecordBytes = 256 << 10
)

// Write returns the operation that stores r at key, or that deletes the key if r is empty.
func (r Record) Write(key string) (registry.Op, error) {
	if r.IsEmpty() {
		return registry.Delete(key), nil
	}
	r.Version = 1
	value, err := registry.Encode(r)
	if n := len(r.Pauses) + len(r.Drains); err == nil && (n > MaxOrders || len(value) > MaxRecordBytes) {
		err = fmt.Errorf("the group would have %d pauses and drains in %d bytes: want at most %d in %d bytes", n, len(value), MaxOrders, MaxRecordBytes)
	}
	return registry.Put(key, value, 0), err
}
