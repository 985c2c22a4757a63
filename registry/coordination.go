package registry

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// The topic setting that says where the records of __consumer_offsets are stored, and its
// values. While the setting is absent, each partition stays in its current place.
const (
	SettingStore = "muster.store"
	StoreDisk    = "disk" // in a log on the disk of the partition's leader
	StoreEtcd    = "etcd" // as keys below Root.Coordination, so that any daemon can lead
)

// Coordination is the prefix of the records that coordinators store in etcd.
func (r Root) Coordination() string { return r.Key("/coordination/") }

// OfTransaction reports whether a key holds the record of a transactional id or a pending offset.
// A restore drops those: with an older epoch or transaction number, a coordinator would admit fenced
// producers and end the wrong transaction.
func (r Root) OfTransaction(key string) bool {
	rest, ok := strings.CutPrefix(key, r.Coordination()+OffsetsTopic+"/")
	parts := strings.SplitN(rest, "/", 4) // partition, group, kind, name
	return ok && len(parts) == 4 && (parts[2] == "pending" || parts[2] == "transactions")
}

// InEtcd reports whether the partition's records are in etcd.
func (s PartitionState) InEtcd() bool { return s.Store == StoreEtcd }

// EncodeOver encodes s to replace the stored value old. It keeps the JSON fields of old that
// PartitionState lacks, because a newer program may have written them.
func (s PartitionState) EncodeOver(old []byte) ([]byte, error) {
	value, err := Encode(s)
	var fields map[string]json.RawMessage
	if err != nil || json.Unmarshal(old, &fields) != nil {
		return value, err
	}
	for _, known := range []string{"controller_epoch", "leader", "version", "leader_epoch", "isr", "store", "moved_to_disk"} {
		delete(fields, known)
	}
	if len(fields) == 0 {
		return value, nil
	}
	unknown, err := Encode(fields)
	if err != nil {
		return nil, err
	}
	return slices.Concat(value[:len(value)-1], []byte(","), unknown[1:]), nil
}

// checkStore refuses SettingStore for a topic that does not support it.
func checkStore(topic string, before, after map[string]string) error {
	store, set := after[SettingStore]
	if !set || store == before[SettingStore] || topic == OffsetsTopic {
		return nil
	}
	return fmt.Errorf("%w %q: only %s has it; the records of other topics are on the disk of their leader", ErrTopicConfig, SettingStore, OffsetsTopic)
}

func storeIsEtcd(config map[string]string) bool {
	return strings.TrimSpace(config[SettingStore]) == StoreEtcd
}

// vacantStates returns the puts of the initial states of a topic's first n partitions, for a
// topic whose records are stored in etcd. The states have no leader, because the daemons
// take those partitions by themselves.
func vacantStates(root Root, topic string, n int) ([]Op, error) {
	state, err := Encode(PartitionState{Version: 1, Leader: -1, ISR: []int32{}, Store: StoreEtcd})
	ops := make([]Op, n)
	for p := range ops {
		ops[p] = Put(root.PartitionState(topic, int32(p)), state, 0)
	}
	return ops, err
}
