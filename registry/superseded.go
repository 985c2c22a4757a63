package registry

import "encoding/json"

// SupersededRecord is the value of /consumers/<group>/superseded/<topic>/<broker>-<partition>.
// A partition can have one offset in the registry and another in __consumer_offsets. The two
// stores have no common clock, so this record tells readers when to prefer the registry's.
type SupersededRecord struct {
	Version int32 `json:"version"`
	// InTopic is the superseded offset. As long as __consumer_offsets still holds it for the
	// partition, the offset in the registry is at least as new. It is -1 if the offset in
	// __consumer_offsets has expired.
	InTopic int64 `json:"topic,string"`
	// Version0 is the offset that the registry held before an OffsetCommit request of version 1
	// replaced it. In Kafka 0.8.2 such a request does not affect OffsetFetch version 0, so that
	// fetch returns Version0 until the offset key is written again.
	Version0 *int64 `json:"version0,string,omitempty"`
	// Ahead is set if the offset in __consumer_offsets has expired while the registry held a higher
	// one, and is that higher offset. InTopic is then -1, but says nothing.
	Ahead *int64 `json:"ahead,string,omitempty"`
}

// ParseSuperseded parses a SupersededRecord.
func ParseSuperseded(kv KV) (rec SupersededRecord, err error) {
	err = decode(kv, &rec)
	return rec, err
}

// Superseded is the prefix of the group's SupersededRecords.
func (g GroupPaths) Superseded() string { return g.base + "/superseded/" }

// TopicSuperseded is the prefix of the group's SupersededRecords for one topic.
func (g GroupPaths) TopicSuperseded(topic string) string {
	return g.Superseded() + element(topic) + "/"
}

// SupersededOf is the key of a partition's SupersededRecord.
func (g GroupPaths) SupersededOf(p Partition) string { return g.TopicSuperseded(p.Topic) + p.Name() }

// Supersede returns the operation that writes a partition's SupersededRecord. version0 may be nil.
func (g GroupPaths) Supersede(p Partition, inTopic int64, version0 *int64) Op {
	value, _ := json.Marshal(SupersededRecord{Version: 1, InTopic: inTopic, Version0: version0}) // it holds only numbers
	return Put(g.SupersededOf(p), value, 0)
}

// NoteExpiry returns the operation that writes a partition's SupersededRecord before its offset expires
// in __consumer_offsets. Afterwards nothing else shows whether the group had gone back behind the registry's offset.
func (g GroupPaths) NoteExpiry(p Partition, inRegistry, expired int64) Op {
	rec := SupersededRecord{Version: 1, InTopic: -1}
	if inRegistry > expired {
		rec.Ahead = &inRegistry
	}
	value, _ := json.Marshal(rec) // it holds only numbers
	return Put(g.SupersededOf(p), value, 0)
}
