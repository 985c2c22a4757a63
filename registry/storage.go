package registry

import (
	"fmt"
	"strconv"
)

// Where the offsets of a group, or of one consumer of it, are kept.
const (
	StorageRegistry = "registry" // one key a partition
	StorageDual     = "dual"     // both
	StorageTopic    = "topic"    // __consumer_offsets
)

// validStorage tells whether text is one of them.
func validStorage(text string) bool {
	return text == StorageRegistry || text == StorageDual || text == StorageTopic
}

// StorageRecord is the value of /consumers/<group>/storage/<consumer id>: where that
// consumer keeps its offsets at present, under its lease. For example
//
//	{"version":1,"offsets":"dual","follows":true,"revision":"812","timestamp":"1796009631365"}
//
// Follows tells whether it takes that from the migration record of the group, and
// Revision which revision of that it has obeyed, 0 if there was none.
type StorageRecord struct {
	Version  int32  `json:"version"`
	Offsets  string `json:"offsets"`
	Follows  bool   `json:"follows"`
	Revision int64  `json:"revision,string"`
	Time     string `json:"timestamp"`
}

// ParseStorage reads a StorageRecord.
func ParseStorage(kv KV) (StorageRecord, error) {
	var rec StorageRecord
	if err := decode(kv, &rec); err != nil {
		return rec, err
	}
	if !validStorage(rec.Offsets) {
		return rec, fmt.Errorf("storage of a consumer %s: %w: offsets %q", kv.Key, ErrRecord, rec.Offsets)
	}
	return rec, nil
}

// MigrationRecord is the value of /consumers/<group>/migration: where the offsets of
// the group are kept, and where they are going. For example
//
//	{"version":1,"phase":"dual","from":"registry","to":"topic","timestamp":"1796009631365"}
//
// Phase is where they are kept now. While it is dual, From and To say which way the
// group is going; From is the phase before. A group without the record keeps them
// where each of its consumers was told to.
type MigrationRecord struct {
	Version int32  `json:"version"`
	Phase   string `json:"phase"`
	From    string `json:"from,omitempty"`
	To      string `json:"to,omitempty"`
	Time    string `json:"timestamp"`
	// Automatic is set if the coordinator wrote the record for members of Kafka's group protocol.
	Automatic bool `json:"automatic,omitempty"`
}

// ParseMigration reads a MigrationRecord.
func ParseMigration(kv KV) (MigrationRecord, error) {
	var rec MigrationRecord
	if err := decode(kv, &rec); err != nil {
		return rec, err
	}
	if !validStorage(rec.Phase) || rec.From != "" && !validStorage(rec.From) || rec.To != "" && !validStorage(rec.To) {
		return rec, fmt.Errorf("migration %s: %w: phase %q from %q to %q", kv.Key, ErrRecord, rec.Phase, rec.From, rec.To)
	}
	return rec, nil
}

// ResetRecord is the value of /consumers/<group>/resets/<topic>/<partition>: the
// request that the owner of a partition go on from another offset. It deletes the key
// when it has committed that. For example
//
//	{"version":1,"offset":"42","timestamp":"1796009631365","by":"ops@node-a"}
type ResetRecord struct {
	Version int32  `json:"version"`
	Offset  int64  `json:"offset,string"`
	Time    string `json:"timestamp"`
	By      string `json:"by"`
}

// ParseReset reads a ResetRecord.
func ParseReset(kv KV) (ResetRecord, error) {
	var rec ResetRecord
	if err := decode(kv, &rec); err != nil {
		return rec, err
	}
	if rec.Offset < 0 {
		return rec, fmt.Errorf("reset %s: %w: offset %d", kv.Key, ErrRecord, rec.Offset)
	}
	return rec, nil
}

// LastReset is the value of /consumers/<group>/last_reset: what stood in each store
// before the last reset, so that it can be undone. Offsets are by topic and partition
// name (Partition.Name); null is "none".
type LastReset struct {
	Version  int32                        `json:"version"`
	Time     string                       `json:"timestamp"`
	By       string                       `json:"by"`
	Registry map[string]map[string]*int64 `json:"registry,omitempty"`
	Topic    map[string]map[string]*int64 `json:"topic,omitempty"`
}

// ParseLastReset reads a LastReset.
func ParseLastReset(kv KV) (LastReset, error) {
	var rec LastReset
	if err := decode(kv, &rec); err != nil {
		return rec, err
	}
	for _, store := range []map[string]map[string]*int64{rec.Registry, rec.Topic} {
		for topic, list := range store {
			for name := range list {
				if _, _, err := parsePartitionName(name); err != nil {
					return rec, fmt.Errorf("last reset %s: %w: topic %s: %w", kv.Key, ErrRecord, topic, err)
				}
			}
		}
	}
	return rec, nil
}

// ParseSince reads the value of /consumers/<group>/since: when the group first
// committed to the topic, milliseconds since 1970. Its create-revision is what counts.
func ParseSince(kv KV) (int64, error) {
	ms, err := strconv.ParseInt(string(kv.Value), 10, 64)
	if err != nil || ms < 0 {
		return 0, fmt.Errorf("since %s: %w: %q is no time", kv.Key, ErrRecord, excerpt(kv.Value))
	}
	return ms, nil
}
