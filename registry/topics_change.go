package registry

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/google/uuid"
)

// Errors that the functions which change a topic return.
var (
	ErrNoTopic         = errors.New("no such topic")
	ErrFewerPartitions = errors.New("the number of partitions can only grow")
)

// A Growth describes the partitions to add to a topic. Total is the new number of partitions.
type Growth struct {
	Total int32
	// Placement lists the replicas of each new partition. If it is nil, [PlaceMore] chooses
	// them.
	Placement [][]int32
	// ValidateOnly checks the change without writing it.
	ValidateOnly bool
}

// AddPartitions grows a topic to total partitions; see [GrowTopic].
func AddPartitions(ctx context.Context, st Store, root Root, topic string, total int32, liveBrokers []int32) (TopicRecord, error) {
	return GrowTopic(ctx, st, root, topic, Growth{Total: total}, liveBrokers)
}

// GrowTopic adds partitions to a topic and places them on the given live brokers; a topic
// without a log needs none. Existing partitions keep their replicas and home brokers. The
// record is changed by compare-and-swap. States that do not fit into that transaction are
// written afterwards, as in [CreateTopic].
//
// GrowTopic pauses no worker, as muster topics alter does for a topic without a log.
//
// Growing __consumer_offsets does not move any group to another of its partitions: see
// TopicRecord.GroupPartitions. The error wraps [ErrInKafka] for a topic that is mirrored from Kafka.
func GrowTopic(ctx context.Context, st Store, root Root, topic string, g Growth, liveBrokers []int32) (TopicRecord, error) {
	fail := func(err error) (TopicRecord, error) {
		return TopicRecord{}, fmt.Errorf("add partitions to topic %s: %w", excerpt([]byte(topic)), err)
	}
	if g.Total < 1 || g.Total > MaxPartitions {
		return fail(fmt.Errorf("%w, not %d", ErrPartitions, g.Total))
	}
	for {
		kv, rec, err := readTopic(ctx, st, root, topic)
		if err != nil {
			return fail(err)
		}
		if rec.Kafka {
			return fail(ErrInKafka)
		}
		from := int32(len(rec.Partitions))
		rec.Sizes = rec.SizesUpTo(kv)
		if err := rec.extend(topic, g.Total, g.Placement, liveBrokers); err != nil {
			return fail(err)
		}
		if InternalTopic(topic) && rec.OriginalPartitions == 0 {
			rec.OriginalPartitions = from
		}
		if g.ValidateOnly {
			return rec, nil
		}
		states, err := stateOps(root, topic, rec, from)
		if err != nil {
			return fail(err)
		}
		n := min(len(states), MaxNested-1)
		revision, err := swapTopic(ctx, st, root, kv, rec, states[:n])
		if err != nil {
			return fail(err)
		}
		if revision == 0 {
			continue
		}
		if err := writeStates(ctx, st, root, topic, incarnation{kv.CreateRevision, revision}, states[n:]); err != nil {
			return fail(err)
		}
		return rec, nil
	}
}

// GroupPartitions returns the number of partitions of __consumer_offsets over which groups
// are spread. Partitions added after its creation do not count, because groups would
// otherwise move away from their offsets.
func (t TopicRecord) GroupPartitions() int32 {
	if t.OriginalPartitions > 0 {
		return t.OriginalPartitions
	}
	return int32(len(t.Partitions))
}

// extend adds partitions to t until there are total. It replaces the maps t.Partitions and
// t.Home instead of changing them, because other records may share them.
func (t *TopicRecord) extend(topic string, total int32, placement [][]int32, brokers []int32) error {
	from := int32(len(t.Partitions))
	switch {
	case total <= from:
		return fmt.Errorf("%w: it has %d, and %d were asked for", ErrFewerPartitions, from, total)
	case len(brokers) == 0 && !t.NoLog:
		return ErrNoBroker
	}
	home := make(map[int32]int32, total)
	for i, p := range t.List(topic) {
		if p.Number != int32(i) {
			return fmt.Errorf("%w: there is no partition %d among its %d", ErrRecord, i, from)
		}
		home[p.Number] = p.Home
	}
	placed := make(map[int32][]int32, total)
	maps.Copy(placed, t.Partitions)
	switch {
	case t.NoLog:
		for p := from; p < total; p++ {
			placed[p], home[p] = []int32{}, 0
		}
	case placement != nil:
		if err := checkPlacement(placement, int(total-from), brokers); err != nil {
			return err
		}
		for i, replicas := range placement {
			placed[from+int32(i)], home[from+int32(i)] = replicas, replicas[0]
		}
	default:
		for p, replicas := range PlaceMore(topic, t.Partitions, total, brokers) {
			placed[p], home[p] = replicas, replicas[0]
		}
	}
	t.Partitions, t.Home = placed, home
	return nil
}

// checkPlacement checks that placement has the given number of partitions, each on one live
// broker.
func checkPlacement(placement [][]int32, partitions int, brokers []int32) error {
	if len(placement) != partitions {
		return fmt.Errorf("%w: its length is %d, but the number of new partitions is %d", ErrPlacement, len(placement), partitions)
	}
	for _, replicas := range placement {
		switch {
		case len(replicas) == 0:
			return fmt.Errorf("%w: a partition has no replica", ErrPlacement)
		case len(replicas) > 1:
			return fmt.Errorf("%w: %d", ErrReplicationFactor, len(replicas))
		case !slices.Contains(brokers, replicas[0]):
			return fmt.Errorf("%w: no broker %d is alive", ErrPlacement, replicas[0])
		}
	}
	return nil
}

// readTopic reads a topic's record, or returns ErrNoTopic.
func readTopic(ctx context.Context, st Store, root Root, topic string) (KV, TopicRecord, error) {
	kv, _, err := GetKey(ctx, st, root.Topic(topic))
	if err != nil {
		return KV{}, TopicRecord{}, err
	}
	if kv == nil {
		return KV{}, TopicRecord{}, ErrNoTopic
	}
	_, rec, _, err := root.ParseTopic(*kv)
	return *kv, rec, err
}

// swapTopic replaces the topic record that was read as kv by rec, and runs the operations in
// more in the same transaction. It returns revision 0 if the record has changed since.
func swapTopic(ctx context.Context, st Store, root Root, kv KV, rec TopicRecord, more []Op) (revision int64, err error) {
	value, err := Encode(rec)
	if err != nil {
		return 0, err
	}
	res, err := st.Txn(ctx, Txn{If: []Cond{ModifiedAt(kv.Key, kv.ModRevision)}, Then: append([]Op{Put(kv.Key, value, 0)}, more...)})
	if err != nil || !res.Succeeded {
		return 0, err
	}
	return res.Revision, nil
}

// AdoptTopic assigns id to a topic that has none, or a new id if id is empty. Records written
// by Kafka 0.8.2 or by hand have no id, but a log on disk needs one to identify its topic.
// AdoptTopic reports false if the topic already has an id or does not exist.
func AdoptTopic(ctx context.Context, st Store, root Root, topic, id string) (adopted bool, err error) {
	if id == "" {
		id = uuid.NewString()
	}
	for {
		kv, rec, err := readTopic(ctx, st, root, topic)
		if errors.Is(err, ErrNoTopic) || err == nil && rec.TopicID != "" {
			return false, nil
		}
		if err != nil {
			return false, fmt.Errorf("adopt topic %s: %w", excerpt([]byte(topic)), err)
		}
		rec.TopicID, rec.Sizes = id, rec.SizesUpTo(kv)
		revision, err := swapTopic(ctx, st, root, kv, rec, nil)
		if err != nil {
			return false, fmt.Errorf("adopt topic %s: %w", excerpt([]byte(topic)), err)
		}
		if revision != 0 {
			return true, nil
		}
	}
}

// AlterTopicConfig sets and removes settings of a topic; see [ChangeTopicConfig]. Removing a
// setting that is not set is an error.
func AlterTopicConfig(ctx context.Context, st Store, root Root, topic string, set map[string]string, remove []string) (map[string]string, error) {
	return ChangeTopicConfig(ctx, st, root, topic, false, func(config map[string]string) error {
		if err := ValidateTopicConfig(set); err != nil {
			return err
		}
		for _, name := range remove {
			if _, there := config[name]; !there {
				return fmt.Errorf("%w %q: it is not set", ErrTopicConfig, name)
			}
			delete(config, name)
		}
		maps.Copy(config, set)
		return nil
	})
}

// ChangeTopicConfig changes a topic's settings by compare-and-swap, and returns the new
// settings. change edits the map in place and must validate what it sets. It is called again
// if another writer comes first. With validateOnly nothing is written. The error wraps
// [ErrInKafka] for a topic that is mirrored from Kafka.
func ChangeTopicConfig(ctx context.Context, st Store, root Root, topic string, validateOnly bool, change func(config map[string]string) error) (map[string]string, error) {
	fail := func(err error) (map[string]string, error) {
		return nil, fmt.Errorf("alter topic %s: %w", excerpt([]byte(topic)), err)
	}
	for {
		key := root.TopicConfig(topic)
		res, err := st.Txn(ctx, Txn{Then: []Op{Get(root.Topic(topic)), Get(key)}})
		if err != nil {
			return fail(err)
		}
		if len(res.Items[0].KVs) == 0 {
			return fail(ErrNoTopic)
		}
		switch _, topicRec, _, err := root.ParseTopic(res.Items[0].KVs[0]); {
		case err == nil && topicRec.NoLog:
			return fail(fmt.Errorf("%w: a topic without a log has no settings", ErrTopicConfig))
		case err == nil && topicRec.Kafka:
			return fail(ErrInKafka)
		}
		before := KV{Key: key}
		rec := TopicConfig{Config: map[string]string{}}
		if kvs := res.Items[1].KVs; len(kvs) > 0 {
			before = kvs[0]
			if rec, err = ParseTopicConfig(before); err != nil {
				return fail(err)
			}
		}
		config := maps.Clone(rec.Config)
		if config == nil {
			config = map[string]string{}
		}
		if err := change(config); err != nil {
			return fail(err)
		}
		if err := checkCopies(rec.Config, config); err != nil {
			return fail(err)
		}
		if err := checkStore(topic, rec.Config, config); err != nil {
			return fail(err)
		}
		if validateOnly {
			return config, nil
		}
		value, err := Encode(TopicConfig{Version: 1, Config: config})
		if err != nil {
			return fail(err)
		}
		res, err = st.Txn(ctx, Txn{
			If:   []Cond{CreatedAt(root.Topic(topic), res.Items[0].KVs[0].CreateRevision), ModifiedAt(key, before.ModRevision)},
			Then: []Op{Put(key, value, 0)},
		})
		if err != nil {
			return fail(err)
		}
		if res.Succeeded {
			return config, nil
		}
	}
}

// UnhonouredConfig returns the sorted names of the settings in config that the daemons store
// but do not act on.
func UnhonouredConfig(config map[string]string) []string {
	var names []string
	for _, name := range slices.Sorted(maps.Keys(config)) {
		if setting, _ := LookupTopicSetting(name); !setting.Honoured {
			names = append(names, name)
		}
	}
	return names
}
