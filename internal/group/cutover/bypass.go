package cutover

import (
	"encoding/json"
	"slices"

	"github.com/muster-io/muster/registry"
)

// A Bypass records that a group has run at Kafka before its offsets were copied to Kafka. The daemons do not watch such a
// group, and the only evidence is Kafka's offsets, which expire. So "muster cutover verify" stores each Bypass that it finds.
type Bypass struct {
	From string `json:"from"` // the side that had the group's offsets
	// After is the Timestamp of the group's Record at the time of the bypass, or "" if the group had no Record.
	// It tells a bypass before a take from a later bypass after a return.
	After string `json:"after,omitempty"`
	Findings
}

// Handover returns the bypass as a move whose time is unknown.
func (b Bypass) Handover() Handover { return Handover{From: b.From, To: Kafka, Findings: b.Findings} }

// AddBypassed adds the records of a partition that Kafka's clients may have skipped, because Kafka lacked the group's
// offset. own is the offset that Kafka lacked, and reached is how far Kafka's clients have come.
func (f *Findings) AddBypassed(topic string, partition int32, own, reached int64) {
	if reached > own {
		f.Add(Range{Topic: topic, Partition: partition, From: own, To: reached, Cause: NoCopy})
	}
}

// Includes reports whether f lists each partition that other lists, with the same first skipped record.
func (f Findings) Includes(other Findings) bool {
	return !slices.ContainsFunc(other.Ranges, func(wanted Range) bool {
		return !slices.ContainsFunc(f.Ranges, func(r Range) bool {
			return r.Topic == wanted.Topic && r.Partition == wanted.Partition && r.From == wanted.From && r.More >= wanted.More
		})
	})
}

// extendedBy returns a copy of f in which each range ends no earlier than the range of other that begins with the same record.
func (f Findings) extendedBy(other Findings) Findings {
	return f.Map(func(r Range) Range {
		for _, o := range other.Ranges {
			if o.Topic == r.Topic && o.Partition == r.Partition && o.From == r.From {
				r.To = max(r.To, o.To)
			}
		}
		return r
	})
}

// MergeBypass returns a copy of list that has all records of b. A bypass that is found again gets no second
// entry, even if some of Kafka's offsets have expired since. If the list is full, b replaces the last entry.
func MergeBypass(list []Bypass, b Bypass) []Bypass {
	list = slices.Clone(list)
	for i, stored := range list {
		if b.Includes(stored.Findings) {
			list[i] = b
			list[i].Findings = b.extendedBy(stored.Findings)
			return list
		}
		if stored.After == b.After && stored.Includes(b.Findings) {
			list[i].Findings = stored.extendedBy(b.Findings)
			return list
		}
	}
	return append(list[:min(len(list), maxHandovers-1)], b)
}

// parseBypasses decodes the value of a key below DirBypasses. It returns nil if the value is unreadable.
func parseBypasses(kv registry.KV) (list []Bypass) {
	if json.Unmarshal(kv.Value, &list) != nil {
		return nil
	}
	return list
}
