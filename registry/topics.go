package registry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/google/uuid"
)

// MaxPartitions is the most partitions that a topic may have. They are all listed in one
// value, which etcd limits to 1.5 MiB.
const MaxPartitions = 20_000

// Errors that [CreateTopic] returns.
var (
	ErrTopicExists       = errors.New("topic exists already")
	ErrTopicDeleting     = errors.New("topic is being deleted")
	ErrTopicCollision    = fmt.Errorf("%w: it differs only by . and _ from another topic's", ErrTopicName)
	ErrPartitions        = fmt.Errorf("invalid number of partitions: want 1 to %d", MaxPartitions)
	ErrReplicationFactor = errors.New("replication factor above 1 is not supported yet")
	ErrNoBroker          = errors.New("no broker is alive")
	ErrPlacement         = errors.New("invalid placement of partitions")
)

// TopicSpec describes a topic to create.
type TopicSpec struct {
	Name              string
	Partitions        int32
	ReplicationFactor int32
	Config            map[string]string
	// Placement lists the replicas of each partition. If it is nil, [Place] chooses them.
	Placement [][]int32
	// NoLog creates partitions that hold no records and exist only to be owned. They need no
	// broker. ReplicationFactor, Config and Placement are ignored.
	NoLog bool
	// ID is the topic's id; zero generates a new one. Set it to the id of a former topic to
	// take over the logs that the daemons still have of that topic.
	ID uuid.UUID
}

// OffsetsTopic stores the offsets and the records of groups. Each group maps to one of its
// partitions, whose leader is the group's coordinator.
const OffsetsTopic = "__consumer_offsets"

// ShareStateTopic stores which records each share group has finished. Each daemon has a partition.
const ShareStateTopic = "__share_group_state"

// InternalTopic reports whether Kafka keeps its own state in the topic. Such a topic is
// marked as internal for clients, and cannot be deleted.
func InternalTopic(name string) bool {
	return name == OffsetsTopic || name == "__transaction_state"
}

// ShareStateTopicID is the id of __share_group_state in every cluster. Earlier versions did not
// reserve that name, so the id tells the internal topic from an ordinary one.
const ShareStateTopicID = "5d1c7a0e-9b32-4f68-a4d7-6c0932e1b85f"

// IsInternal is like [InternalTopic], and also knows the state topic of share groups.
func IsInternal(name string, id uuid.UUID) bool {
	return InternalTopic(name) || name == ShareStateTopic && id.String() == ShareStateTopicID
}

// LiveBrokers reads the broker records. Those that cannot be parsed are left out
// and returned as errors.
func LiveBrokers(ctx context.Context, st Store, root Root) (map[int32]BrokerRecord, []error, error) {
	if err := root.Check(ctx, st, nil); err != nil {
		return nil, nil, err
	}
	kvs, _, err := List(ctx, st, root.Brokers(), 0)
	if err != nil {
		return nil, nil, fmt.Errorf("list brokers: %w", err)
	}
	brokers := make(map[int32]BrokerRecord, len(kvs))
	var bad []error
	for _, kv := range kvs {
		id, rec, err := root.ParseBroker(kv)
		if err != nil {
			bad = append(bad, err)
			continue
		}
		brokers[id] = rec
	}
	return brokers, bad, nil
}

// CreateTopic creates a topic on the given live brokers; a topic without a log needs none.
// One transaction writes the topic's record, its settings and as many partition states as
// fit. Further transactions write the remaining states, unless the topic is deleted
// meanwhile. Until its state is written, a partition is led by its first replica.
//
// The error wraps [ErrTopicDeleting] if a topic of that name is being deleted. It wraps
// [ErrTopicCollision] if another topic's name differs only in "." and "_", even if both are
// created at the same time. Kafka refuses such pairs because its metrics cannot tell them
// apart. In a cluster with a [KafkaRecord] it wraps [ErrInKafka], unless the topic is internal or
// has no log.
func CreateTopic(ctx context.Context, st Store, root Root, spec TopicSpec, brokers []int32) (TopicRecord, error) {
	if err := root.Check(ctx, st, nil); err != nil {
		return TopicRecord{}, err
	}
	rec, err := newTopic(spec, brokers)
	if err == nil && !spec.NoLog {
		err = checkStore(spec.Name, nil, spec.Config)
	}
	if err == nil {
		err = createTopic(ctx, st, root, spec, rec)
	}
	if err != nil {
		return TopicRecord{}, fmt.Errorf("create topic %s: %w", excerpt([]byte(spec.Name)), err)
	}
	return rec, nil
}

// ValidateTopic returns what [CreateTopic] would return now, and writes nothing.
func ValidateTopic(ctx context.Context, st Store, root Root, spec TopicSpec, brokers []int32) (TopicRecord, error) {
	if err := root.Check(ctx, st, nil); err != nil {
		return TopicRecord{}, err
	}
	rec, err := newTopic(spec, brokers)
	if err == nil && !spec.NoLog {
		err = checkStore(spec.Name, nil, spec.Config)
	}
	if err == nil {
		_, err = createRecord(ctx, st, root, spec, nil)
	}
	if err != nil {
		return TopicRecord{}, fmt.Errorf("create topic %s: %w", excerpt([]byte(spec.Name)), err)
	}
	return rec, nil
}

// newTopic checks spec and returns the record of the new topic.
func newTopic(spec TopicSpec, brokers []int32) (TopicRecord, error) {
	rec := TopicRecord{Version: 1, TopicID: cmp.Or(spec.ID, uuid.New()).String(), NoLog: spec.NoLog}
	err := checkSpec(spec, brokers)
	if err == nil {
		err = rec.extend(spec.Name, spec.Partitions, spec.Placement, brokers)
	}
	return rec, err
}

func checkSpec(spec TopicSpec, brokers []int32) error {
	if err := ValidateTopicName(spec.Name); err != nil {
		return err
	}
	switch {
	case spec.Partitions < 1 || spec.Partitions > MaxPartitions:
		return fmt.Errorf("%w, not %d", ErrPartitions, spec.Partitions)
	case spec.NoLog && spec.Name == OffsetsTopic:
		return fmt.Errorf("%w: the offsets of groups need a log", ErrTopicConfig)
	case spec.NoLog:
		return nil
	case spec.ReplicationFactor != 1:
		return fmt.Errorf("%w: %d", ErrReplicationFactor, spec.ReplicationFactor)
	case len(brokers) == 0:
		return ErrNoBroker
	}
	return cmp.Or(ValidateTopicConfig(spec.Config), checkCopies(nil, spec.Config))
}

func createTopic(ctx context.Context, st Store, root Root, spec TopicSpec, rec TopicRecord) error {
	record, err := Encode(rec)
	if err != nil {
		return err
	}
	settings := spec.Config
	if settings == nil || spec.NoLog {
		settings = map[string]string{}
	}
	config, err := Encode(TopicConfig{Version: 1, Config: settings})
	if err != nil {
		return err
	}
	states, err := stateOps(root, spec.Name, rec, 0)
	if err != nil {
		return err
	}
	then := []Op{Put(root.Topic(spec.Name), record, 0), Put(root.TopicConfig(spec.Name), config, 0)}
	n := min(len(states), MaxNested-len(then))
	first := states[:n]
	// If the topic's records are to be stored in etcd, say so in the n partition states that
	// this transaction writes. The other partitions have no state at first, so they begin on
	// disk and move to etcd later.
	if storeIsEtcd(settings) {
		if first, err = vacantStates(root, spec.Name, n); err != nil {
			return err
		}
	}
	then = append(then, first...)
	revision, err := createRecord(ctx, st, root, spec, then)
	if err != nil {
		return err
	}
	return writeStates(ctx, st, root, spec.Name, incarnation{revision, revision}, states[n:])
}

// createRecord runs the operations in then if no topic has the name or a colliding one, and
// none of that name is being deleted. It returns the revision of the transaction.
func createRecord(ctx context.Context, st Store, root Root, spec TopicSpec, then []Op) (int64, error) {
	name := spec.Name
	topic, marker := root.Topic(name), root.DeletedTopic(name)
	needsDisk := !spec.NoLog && !InternalTopic(name)
	for {
		g, err := guardName(ctx, st, root, name)
		if err != nil {
			return 0, err
		}
		t := Txn{If: append([]Cond{Absent(topic), Absent(marker)}, g.conds...), Then: then, Else: []Op{Get(topic), Get(marker)}}
		for _, other := range g.others {
			t.Else = append(t.Else, Get(root.Topic(other)))
		}
		if needsDisk {
			t.If, t.Else = append(t.If, Absent(root.Kafka())), append(t.Else, Get(root.Kafka()))
		}
		res, err := st.Txn(ctx, t)
		switch {
		case err != nil:
			return 0, err
		case res.Succeeded:
			return res.Revision, nil
		case needsDisk && len(res.Items[len(res.Items)-1].KVs) > 0:
			return 0, ErrInKafka
		case len(res.Items[0].KVs) > 0:
			return 0, ErrTopicExists
		case len(res.Items[1].KVs) > 0:
			return 0, fmt.Errorf("%w: try again when it is gone", ErrTopicDeleting)
		}
		for i, other := range g.others {
			if len(res.Items[i+2].KVs) > 0 {
				return 0, fmt.Errorf("%w, %s", ErrTopicCollision, other)
			}
		}
		// The transaction failed because a topic with the same name prefix was created after
		// guardName listed the topics. Try again, to see whether its name collides.
	}
}

// nameGuard holds the conditions that no topic exists whose name differs only in . and _.
type nameGuard struct {
	conds  []Cond
	others []string // the colliding names, if conds has one condition for each
}

// maxSeparators is the most dots and underscores for which guardName checks each colliding name
// separately. Six give 2^6 names, whose conditions still fit into one transaction.
const maxSeparators = 6

// guardName returns the conditions that no other topic's name differs from name only in dots
// and underscores. A name without . and _ needs none. For a name with a few, each colliding
// name must be absent. For a name with more, guardName lists the topics with the same prefix,
// and requires that no key with that prefix has been created since.
func guardName(ctx context.Context, st Store, root Root, name string) (nameGuard, error) {
	var g nameGuard
	first := strings.IndexAny(name, "._")
	if first < 0 {
		return g, nil
	}
	if strings.Count(name, ".")+strings.Count(name, "_") <= maxSeparators {
		for _, other := range alike(name) {
			if other == name || ValidateTopicName(other) != nil {
				continue
			}
			g.others = append(g.others, other)
			g.conds = append(g.conds, Absent(root.Topic(other)))
		}
		return g, nil
	}
	prefix := root.Topics() + name[:first]
	keys, revision, err := listKeys(ctx, st, prefix)
	if err != nil {
		return g, fmt.Errorf("look for colliding names: %w", err)
	}
	folded := foldName(name)
	for _, key := range keys {
		other := root.Locate(key).Topic
		if other != name && foldName(other) == folded {
			return g, fmt.Errorf("%w, %s", ErrTopicCollision, other)
		}
	}
	g.conds = []Cond{{Key: prefix, Prefix: true, Field: FieldCreateRevision, Relation: Less, Number: revision + 1}}
	return g, nil
}

func foldName(name string) string { return strings.ReplaceAll(name, ".", "_") }

// alike returns all names that differ from name only by . and _, itself included.
func alike(name string) []string {
	names := []string{""}
	for i := range len(name) {
		c := name[i]
		if c != '.' && c != '_' {
			for j := range names {
				names[j] += string(c)
			}
			continue
		}
		for _, n := range names {
			names = append(names, n+"_")
		}
		for j := range names[:len(names)/2] {
			names[j] += "."
		}
	}
	return names
}

// listKeys is List without the values.
func listKeys(ctx context.Context, st Store, prefix string) ([]string, int64, error) {
	var keys []string
	req := RangeRequest{Key: prefix, Prefix: true, Limit: listPage, KeysOnly: true}
	for {
		res, err := st.Range(ctx, req)
		if err != nil {
			return nil, 0, err
		}
		if req.Revision == 0 {
			req.Revision = res.Revision
		}
		for _, kv := range res.KVs {
			keys = append(keys, kv.Key)
		}
		if !res.More || len(res.KVs) == 0 {
			return keys, req.Revision, nil
		}
		req.After = keys[len(keys)-1]
	}
}

// stateOps returns the puts of the initial states of the partitions numbered from and above.
func stateOps(root Root, topic string, rec TopicRecord, from int32) ([]Op, error) {
	var ops []Op
	for _, p := range rec.List(topic) {
		if p.Number < from || rec.NoLog {
			continue
		}
		state, err := Encode(InitialState(rec.Partitions[p.Number]))
		if err != nil {
			return nil, err
		}
		ops = append(ops, Put(root.PartitionState(topic, p.Number), state, 0))
	}
	return ops, nil
}

// An incarnation protects delayed writes of partition states. created, the create revision of
// the topic's record, distinguishes the topic from another of the same name. since is the
// revision that added the partitions; a state written since then must not be overwritten.
type incarnation struct{ created, since int64 }

// writeStates writes the partition states that did not fit into the transaction that created
// their partitions. It writes only while the topic exists, so that no state outlives a deleted
// topic. It does not overwrite a state that was written after the partitions were created.
func writeStates(ctx context.Context, st Store, root Root, topic string, i incarnation, states []Op) error {
	for len(states) > 0 {
		n := min(len(states), MaxNested)
		t := Txn{If: []Cond{CreatedAt(root.Topic(topic), i.created)}}
		for _, op := range states[:n] {
			older := Cond{Key: op.Key, Field: FieldModRevision, Relation: Less, Number: i.since}
			t.Then = append(t.Then, Nested(Txn{If: []Cond{older}, Then: []Op{op}}))
		}
		states = states[n:]
		res, err := st.Txn(ctx, t)
		if err != nil {
			return err
		}
		if !res.Succeeded {
			return fmt.Errorf("%w meanwhile", ErrTopicDeleting)
		}
	}
	return nil
}

// InitialState returns the state of a new partition, which its first replica leads.
func InitialState(replicas []int32) PartitionState {
	return PartitionState{Version: 1, Leader: replicas[0], ISR: replicas}
}
