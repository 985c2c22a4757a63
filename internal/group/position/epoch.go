package position

import (
	"github.com/google/uuid"

	"github.com/muster-io/muster/registry"
)

// MaxReads is for how many partitions one transaction can have the result of Reads.
const MaxReads = registry.MaxNested / 2

// Reads returns the reads of a partition's offset and its epoch. They are not nested, because a full etcd would refuse that.
func Reads(group registry.GroupPaths, p registry.Partition) []registry.Op {
	return []registry.Op{registry.Get(group.Offset(p)), registry.Get(group.Epoch(p))}
}

// Keys is what the registry has for a partition; see InKey and EpochInKey.
type Keys struct {
	Offset, Revision int64
	Epoch            int32
}

// InKeys parses the keys of the i-th partition, given the results of the Reads of several.
func InKeys(items []registry.TxnItem, i int, topicID uuid.UUID) (Keys, error) {
	offset, revision, err := InKey(items[2*i].KVs)
	if err != nil {
		return Keys{offset, revision, -1}, err
	}
	return Keys{offset, revision, EpochInKey(items[2*i+1].KVs, offset, topicID)}, nil
}

// EpochInKey returns the leader epoch of the registry's offset, or -1, given the result of reading the epoch's key.
//
// The key counts while it names that offset and the topic's id. The revisions of the two keys say nothing: a restore
// changes them, and so does a writer that repeats the offset. An epoch that is wrongly believed can only make a reader
// repeat records, but one that is wrongly discarded lets it skip them.
func EpochInKey(kvs []registry.KV, offset int64, topicID uuid.UUID) int32 {
	if len(kvs) == 0 {
		return -1
	}
	rec, err := registry.ParseEpoch(kvs[0]) // the doctor reports an unreadable key
	if err != nil || rec.Offset != offset || rec.TopicID != topicID {
		return -1
	}
	return rec.Epoch
}
