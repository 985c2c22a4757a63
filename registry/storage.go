package registry

import (
	"fmt"
	"strconv"
	"time"
)

// The stores in which a group, or one of its members, keeps offsets.
const (
	StorageRegistry = "registry" // one key for each partition
	StorageDual     = "dual"     // both
	StorageTopic    = "topic"    // __consumer_offsets
)

// validStorage reports whether text is one of the Storage constants.
func validStorage(text string) bool {
	return text == StorageRegistry || text == StorageDual || text == StorageTopic
}

// StorageRecord is the value of /consumers/<group>/storage/<consumer id>. It says where that
// member currently keeps its offsets, and has the member's lease. For example
//
//	{"version":1,"offsets":"dual","follows":true,"revision":"812","timestamp":"1796009631365"}
//
// Follows says whether the member takes its store from the group's [MigrationRecord]. Revision
// is the revision of the MigrationRecord that the member has applied, or 0 if there was none.
type StorageRecord struct {
	Version  int32  `json:"version"`
	Offsets  string `json:"offsets"`
	Follows  bool   `json:"follows"`
	Revision int64  `json:"revision,string"`
	Time     string `json:"timestamp"`
	// CommitMillis is the consumer's interval between commits. It is 0 if the application commits.
	CommitMillis int64 `json:"commit_ms,string,omitzero"`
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

// MigrationRecord is the value of /consumers/<group>/migration. It says where the group keeps
// its offsets, and where they are moving. For example
//
//	{"version":1,"phase":"dual","from":"registry","to":"topic","timestamp":"1796009631365"}
//
// Phase is the current store. In the phase "dual", From is the previous store and To is the
// destination. In a group without this record, each member uses the store in its own
// settings.
type MigrationRecord struct {
	Version int32  `json:"version"`
	Phase   string `json:"phase"`
	From    string `json:"from,omitempty"`
	To      string `json:"to,omitempty"`
	Time    string `json:"timestamp"`
	// Automatic is set if the group uses the offsets topic because members of Kafka's group
	// protocol joined it, and not because an operator migrated it.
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

// ResetRecord is the value of /consumers/<group>/resets/<topic>/<partition>. It asks the
// partition's owner to continue from another offset. The owner deletes the key after it has
// committed that offset. For example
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

// LastReset is the value of /consumers/<group>/last_reset. It holds each store's offsets from
// before the last reset, so that the reset can be undone. The maps are keyed by topic and by
// [Partition.Name]. A nil offset means that there was none.
type LastReset struct {
	Version  int32                        `json:"version"`
	Time     string                       `json:"timestamp"`
	By       string                       `json:"by"`
	Registry map[string]map[string]*int64 `json:"registry,omitempty"`
	Topic    map[string]map[string]*int64 `json:"topic,omitempty"`
	// Positions has those that ZooKeeper clients had in place of the group's offsets.
	Positions map[string]map[string]*int64 `json:"positions,omitempty"`
}

// ParseLastReset reads a LastReset.
func ParseLastReset(kv KV) (LastReset, error) {
	var rec LastReset
	if err := decode(kv, &rec); err != nil {
		return rec, err
	}
	for _, store := range []map[string]map[string]*int64{rec.Registry, rec.Topic, rec.Positions} {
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

// BeginSince returns the write of the key [GroupPaths.Since], unless that exists.
func (g GroupPaths) BeginSince(now time.Time) Txn {
	return Txn{If: []Cond{Absent(g.Since())}, Then: []Op{Put(g.Since(), strconv.AppendInt(nil, now.UnixMilli(), 10), 0)}}
}

// ParseSince parses the value of /consumers/<group>/since: the time at which the group's first consumer
// joined or committed, in milliseconds since 1970. Members ignore the time. They use the key's
// create revision to tell whether a partition is newer than the group.
func ParseSince(kv KV) (int64, error) {
	ms, err := strconv.ParseInt(string(kv.Value), 10, 64)
	if err != nil || ms < 0 {
		return 0, fmt.Errorf("since %s: %w: %q is not a time", kv.Key, ErrRecord, excerpt(kv.Value))
	}
	return ms, nil
}
