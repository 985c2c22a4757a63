// Package placement has what an operator has decided about a group's partitions and members: the
// pauses and the drains. They share one persistent key, registry.GroupPaths.Paused.
//
// Neither changes the group's assignment, so members of all releases still agree on it. A member
// leaves a paused partition out of its own share. A drained member registers again with an empty
// subscription. Only a member whose registration has Obeys does either.
package placement

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-io/muster/registry"
)

// A Record is the value of /consumers/<group>/target/paused, for example
//
//	{"version":1,"pauses":[{"topic":"orders","topic_id":"5f8a…","partitions":[7],"by":"ops@node-a","reason":"bad record","timestamp":"1796009631365"}],
//	 "drains":[{"host":"node-b","by":"ops@node-a","timestamp":"1796009631365"}]}
type Record struct {
	Version int32   `json:"version"`
	Pauses  []Pause `json:"pauses,omitempty"`
	Drains  []Drain `json:"drains,omitempty"`
}

// An Order says who has asked for a pause or a drain, why, and when.
type Order struct {
	By     string `json:"by"`
	Reason string `json:"reason,omitempty"`
	Time   int64  `json:"timestamp,string"` // milliseconds since 1970
}

// A Scope is a set of partitions.
type Scope struct {
	// Topic is empty for all topics, including those that the group reads later.
	Topic string `json:"topic,omitempty"`
	// TopicID keeps a later topic of the same name out of the scope. A create revision would not
	// outlast a restore. TopicID is empty for a topic without an id.
	TopicID string `json:"topic_id,omitempty"`
	// Partitions is sorted. It is empty for all partitions, including those that are added later.
	Partitions []int32 `json:"partitions,omitempty"`
}

// A Pause stops the partitions of its Scope, but not those in Except, which were resumed since.
type Pause struct {
	Scope
	Except []Scope `json:"except,omitempty"`
	Order
}

// A Drain takes all partitions from one member, or from each member on a host.
type Drain struct {
	Member string `json:"member,omitempty"`
	Host   string `json:"host,omitempty"`
	// Generated marks a Member with a random id. The drain means nothing once that member is gone.
	Generated bool `json:"generated,omitempty"`
	Order
}

// Parse reads a Record. A nil kv gives the empty Record, and so does an error.
func Parse(kv *registry.KV) (Record, error) {
	var rec Record
	if kv == nil {
		return rec, nil
	}
	if err := json.Unmarshal(kv.Value, &rec); err != nil {
		return Record{}, fmt.Errorf("record %s: %w: %w", kv.Key, registry.ErrRecord, err)
	}
	for _, p := range rec.Pauses {
		slices.Sort(p.Partitions) // somebody may have written the key by hand
		for _, s := range p.Except {
			slices.Sort(s.Partitions)
		}
	}
	return rec, nil
}

// IsEmpty reports whether r orders nothing. Its key is then deleted.
func (r Record) IsEmpty() bool { return len(r.Pauses)+len(r.Drains) == 0 }

// Has reports whether s has the partition. topicID is TopicRecord.TopicID of its topic.
func (s Scope) Has(p registry.Partition, topicID string) bool {
	if s.Topic == "" {
		return true
	}
	_, listed := slices.BinarySearch(s.Partitions, p.Number)
	sameTopic := s.Topic == p.Topic && sameID(s.TopicID, topicID)
	return sameTopic && (listed || len(s.Partitions) == 0)
}

func sameID(a, b string) bool { return a == b || a == "" || b == "" }

// Has reports whether the pause stops the partition.
func (p Pause) Has(partition registry.Partition, topicID string) bool {
	return p.Scope.Has(partition, topicID) && !slices.ContainsFunc(p.Except, func(s Scope) bool { return s.Has(partition, topicID) })
}

// PauseOf returns the oldest pause that stops the partition, or nil.
func (r Record) PauseOf(p registry.Partition, topicID string) *Pause {
	for i := range r.Pauses {
		if r.Pauses[i].Has(p, topicID) {
			return &r.Pauses[i]
		}
	}
	return nil
}

// DrainOf returns the oldest drain of the member with that id on that host, or nil.
func (r Record) DrainOf(id, host string) *Drain {
	for i, d := range r.Drains {
		byID := d.Member != "" && d.Member == id
		byHost := d.Host != "" && strings.EqualFold(d.Host, host)
		if byID || byHost {
			return &r.Drains[i]
		}
	}
	return nil
}

// HostOf returns the host of a member that obeys. A random id begins with the host, so its
// registration does not repeat the host.
func HostOf(id string, rec registry.ConsumerRecord) string {
	return cmp.Or(rec.Host, id[:max(strings.LastIndexByte(id, ':'), 0)])
}

// Undrained returns the registration that a member would have without a drain. Use it wherever a
// subscription tells which topics the group still needs: a drained member has not given up its
// topics, so their offsets must stay.
func Undrained(rec registry.ConsumerRecord) registry.ConsumerRecord {
	if former := rec.Drained; former != nil {
		rec.Subscription, rec.Pattern, rec.ExcludeInternalTopics = former.Subscription, former.Pattern, former.ExcludeInternalTopics
	}
	return rec
}
