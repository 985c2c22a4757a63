package kafkagroup

import (
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Traces is what a group's keys say about its kind.
type Traces struct {
	Claimed    bool // it has the protocol key
	Registered bool // it has members in the registry
	Mixed      bool // it has stand-ins; for a moment it may be Claimed too

	newest    *registry.KV // of its history
	leftTopic int64        // revision of a migration record that makes the registry count again
}

// Add takes note of a key of the group.
func (t *Traces) Add(kind registry.Kind, kv *registry.KV) {
	switch kind {
	case registry.KindProtocol:
		t.Claimed = true
	case registry.KindMixed:
		t.Mixed = true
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

// KindOf returns the kind of a group that its coordinator has described.
func KindOf(c groupapi.Classic) groupkind.Kind {
	switch {
	case c.Share:
		return groupkind.Share
	case c.Consumer:
		return groupkind.Consumer
	}
	return groupkind.Classic
}

// Kind returns the kind of the group, given its coordinator's answer. A group without members
// has the kind of its last members, until it migrates to the registry.
func (t Traces) Kind(c groupapi.Classic) groupkind.Kind {
	if t.Mixed {
		return groupkind.Mixed
	}
	if !t.isKafka(c) {
		return groupkind.Registry
	}
	return t.KafkaKind(c)
}

// KafkaKind is like Kind for a group that is known to be a Kafka group. The history decides
// while the coordinator does not answer.
func (t Traces) KafkaKind(c groupapi.Classic) groupkind.Kind {
	if c.Err != nil {
		return t.LastKafkaKind()
	}
	return KindOf(c)
}

// LastKafkaKind returns the kind that a Kafka group had at the newest entry of its history.
func (t Traces) LastKafkaKind() groupkind.Kind {
	if t.newest != nil {
		switch rec, err := registry.ParseHistory(*t.newest); {
		case err != nil:
		case rec.Share:
			return groupkind.Share
		case rec.Consumer:
			return groupkind.Consumer
		}
	}
	return groupkind.Classic
}

func (t Traces) isKafka(c groupapi.Classic) bool {
	switch {
	case c.Mixed && t.Registered && !t.Claimed: // the keys are from before its first stand-in, or after its last
		return false
	case len(c.Members) > 0, c.Share && !t.Registered, t.Claimed && (c.Err != nil || !t.Registered):
		return true
	case t.Registered, c.Err == nil && c.ProtocolType == "":
		return false
	case t.newest == nil:
		return c.Err == nil && t.leftTopic == 0
	}
	rec, err := registry.ParseHistory(*t.newest)
	return err == nil && rec.Generation > 0 && t.newest.CreateRevision > t.leftTopic
}
