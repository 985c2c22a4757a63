package registry

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/google/uuid"
)

// An EpochRecord is the value of /consumers/<group>/epochs/<topic>/<home>-<p>, for example
//
//	70 3 6f1c0a52-8f0e-4d0b-9a53-3f5d1c7e2b44
//
// It says in which leader epoch the record before an offset was written, so that a reader can ask whether
// the log still has that record. It has a key of its own, because old consumers read the offset key as a number.
type EpochRecord struct {
	Offset  int64
	Epoch   int32
	TopicID uuid.UUID
}

// Epochs returns the prefix of the group's [EpochRecord] keys.
func (g GroupPaths) Epochs() string { return g.base + "/epochs/" }

// TopicEpochs returns the prefix of those of one topic.
func (g GroupPaths) TopicEpochs(topic string) string { return g.Epochs() + element(topic) + "/" }

// Epoch returns the key of a partition's [EpochRecord].
func (g GroupPaths) Epoch(p Partition) string { return g.partitionKey("/epochs/", p) }

// SetEpoch returns the write that accompanies the write of an offset key. It deletes the partition's
// [EpochRecord] if the epoch is negative or the topic has no id.
func (g GroupPaths) SetEpoch(p Partition, offset int64, epoch int32, topicID uuid.UUID) Op {
	if epoch < 0 || topicID == uuid.Nil {
		return Delete(g.Epoch(p))
	}
	return Put(g.Epoch(p), fmt.Appendf(nil, "%d %d %s", offset, epoch, topicID), 0)
}

// ParseEpoch parses an [EpochRecord]. It ignores any further fields, which a later release may add.
func ParseEpoch(kv KV) (EpochRecord, error) {
	if fields := strings.Fields(string(kv.Value)); len(fields) >= 3 {
		offset, errOffset := strconv.ParseUint(fields[0], 10, 63)
		epoch, errEpoch := strconv.ParseUint(fields[1], 10, 31)
		id, errID := uuid.Parse(fields[2])
		if errOffset == nil && errEpoch == nil && errID == nil {
			return EpochRecord{Offset: int64(offset), Epoch: int32(epoch), TopicID: id}, nil
		}
	}
	return EpochRecord{}, fmt.Errorf("epoch %s: %w: %q is not an offset, an epoch and a topic id", kv.Key, ErrRecord, excerpt(kv.Value))
}
