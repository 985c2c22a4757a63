package registry

import (
	"context"
	"errors"
	"fmt"
)

// KafkaRecord is the value of /cluster/kafka, for example
//
//	{"version":1,"cluster_id":"q1Sh-9_ISia_zwGINzRvyQ"}
//
// The key exists in a cluster whose daemons run with --kafka, and has the id of that Kafka. The
// topics with records are then Kafka's, and the daemons mirror them into the registry.
type KafkaRecord struct {
	Version   int32  `json:"version"`
	ClusterID string `json:"cluster_id"`
}

// Kafka returns the key of the [KafkaRecord].
func (r Root) Kafka() string { return r.Key("/cluster/kafka") }

// ErrInKafka refuses a change of a topic that only Kafka can make. A daemon passes such a change
// on to Kafka when it gets it over Kafka's protocol.
var ErrInKafka = errors.New("this cluster keeps its topics in Kafka: make the change there, or through a daemon")

// ParseKafka reads a KafkaRecord.
func ParseKafka(kv KV) (KafkaRecord, error) {
	var rec KafkaRecord
	if err := decode(kv, &rec); err != nil {
		return rec, err
	}
	if rec.ClusterID == "" {
		return rec, fmt.Errorf("record %s: %w: cluster_id is missing", kv.Key, ErrRecord)
	}
	return rec, nil
}

// KafkaClusterID returns the id of the Kafka behind the daemons, or "" if they run without --kafka.
func KafkaClusterID(ctx context.Context, st Store, root Root) (string, error) {
	kv, _, err := GetKey(ctx, st, root.Kafka())
	if err != nil {
		return "", fmt.Errorf("read %s: %w", root.Kafka(), err)
	}
	if kv == nil {
		return "", nil
	}
	rec, err := ParseKafka(*kv)
	return rec.ClusterID, err
}

// KafkaGuard is the value that Muster 0.10 and earlier leave at [Root.Restoring] in a cluster with
// a [KafkaRecord]. It marks no restore, and backups omit it.
const KafkaGuard = "too old for a cluster with --kafka"

// MarksRestore reports whether kv is the marker of an unfinished restore.
func (r Root) MarksRestore(kv KV) bool {
	return kv.Key == r.Restoring() && string(kv.Value) != KafkaGuard
}
