package registry

import "encoding/json"

// SupersededRecord is the value of /consumers/<group>/superseded/<topic>/<broker>-<partition>.
// The registry and the topic __consumer_offsets have no common clock, so this record tells which
// of them has the later commit.
type SupersededRecord struct {
	Version int32 `json:"version"`
	// InTopic is an offset in the topic. While it is unchanged there, the offset key is at least as new.
	InTopic int64 `json:"topic,string"`
	// Version0 is what the offset key held before a commit of version 1 replaced it. OffsetFetch
	// version 0 returns it until the key is written again, as Kafka 0.8.2 does.
	Version0 *int64 `json:"version0,string,omitempty"`
}

// ParseSuperseded parses a SupersededRecord.
func ParseSuperseded(kv KV) (rec SupersededRecord, err error) {
	err = decode(kv, &rec)
	return rec, err
}

// Superseded is the prefix of the group's SupersededRecords.
func (g GroupPaths) Superseded() string { return g.base + "/superseded/" }

// TopicSuperseded is the prefix of those of one topic.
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
