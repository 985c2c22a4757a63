package kafkagroup

import (
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Traces is what a group's keys say about its kind.
type Traces struct {
	Claimed    bool // it has the protocol key
	Registered bool // it has members in the registry

	newest    *registry.KV // of its history
	leftTopic int64        // revision of a migration record that makes the registry count again
}

// Add takes note of a key of the group.
func (t *Traces) Add(kind registry.Kind, kv *registry.KV) {
	switch kind {
	case registry.KindProtocol:
		t.Claimed = true
	case registry.KindMember:
		t.Registered = true
	case registry.KindMigration:
		if rec, err := registry.ParseMigration(*kv); err == nil && rec.Phase != registry.StorageTopic {
			t.leftTopic = kv.ModRevision
		}
	case registry.KindHistory:
		if t.newest == nil || kv.CreateRevision > t.newest.CreateRevision {
			t.newest = kv
		}
	}
}

// ReadTraces returns the Traces in the keys of one group.
func ReadTraces(root registry.Root, kvs []registry.KV) (t Traces) {
	for i := range kvs {
		t.Add(root.Locate(kvs[i].Key).Kind, &kvs[i])
	}
	return t
}

// IsConsumer reports whether a group for which IsClassic holds is a consumer group. The
// history decides while the coordinator does not answer.
func (t Traces) IsConsumer(c groupapi.Classic) bool {
	return c.Consumer || c.Err != nil && t.WasConsumer()
}

// WasConsumer reports whether the newest entry of the history is of a consumer group.
func (t Traces) WasConsumer() bool {
	if t.newest == nil {
		return false
	}
	rec, err := registry.ParseHistory(*t.newest)
	return err == nil && rec.Consumer
}

// IsClassic reports whether the group is a classic or consumer group, given what its coordinator says.
// A group without members has the kind of its last members, until it migrates to the registry.
func (t Traces) IsClassic(c groupapi.Classic) bool {
	switch {
	case len(c.Members) > 0, t.Claimed && (c.Err != nil || !t.Registered):
		return true
	case t.Registered, c.Err == nil && c.ProtocolType == "":
		return false
	case t.newest == nil:
		return c.Err == nil && t.leftTopic == 0
	}
	rec, err := registry.ParseHistory(*t.newest)
	return err == nil && rec.Generation > 0 && t.newest.CreateRevision > t.leftTopic
}
