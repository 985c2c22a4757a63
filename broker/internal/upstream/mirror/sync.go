package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/registry"
)

const (
	// maxNames bounds the names in one question to Kafka.
	maxNames = 1000
	// maxWriteBytes bounds the records in one transaction, unless a single one is larger.
	maxWriteBytes = 512 << 10
	// maxRounds is the most steps that one topic needs, and a look at the result.
	maxRounds = 4
	// pollLimit is how long a broker of Kafka has to say whether it knows a topic.
	pollLimit = 2 * time.Second
)

// outcome is the result of sync.
type outcome struct {
	problems map[string]error // topics that cannot be mirrored
	pending  bool             // some step has to be tried again
}

// A change is a step for the key that was read as before.
type change struct {
	step
	name   string
	before record
}

// sync changes the keys of some topics until they agree with the routes, which the caller has just
// refreshed.
func (m *Mirror) sync(ctx context.Context, names []string, expire time.Time) (outcome, error) {
	result := outcome{problems: map[string]error{}}
	for range maxRounds {
		records, bound, err := m.read(ctx, names)
		if err != nil {
			return result, err
		}
		routes, agreed := m.opts.Kafka.Routes(), m.agreed()
		var changes []change
		for i, name := range names {
			switch s := m.planTopic(name, records[i], routes, agreed, expire); {
			case s.problem != nil:
				result.problems[name] = s.problem
			case s.action != leave:
				changes = append(changes, change{s, name, records[i]})
			}
		}
		proven := m.proven(ctx, changes)
		result.pending = result.pending || len(proven) < len(changes)
		if len(proven) == 0 {
			return result, nil
		}
		if err := m.apply(ctx, bound, proven); err != nil {
			return result, err
		}
		names = make([]string, len(proven))
		for i, c := range proven {
			names[i] = c.name
		}
	}
	result.pending = true
	return result, nil
}

// read returns the records of some topics, and the condition that the cluster still belongs to
// this Kafka.
func (m *Mirror) read(ctx context.Context, names []string) (records []record, bound registry.Cond, err error) {
	root := m.opts.Root
	for part := range slices.Chunk(names, registry.MaxNested) {
		t := registry.Txn{Then: []registry.Op{registry.Get(root.Kafka())}}
		for _, name := range part {
			t.Then = append(t.Then, registry.Get(root.Topic(name)))
		}
		res, err := m.opts.Store.Txn(ctx, t)
		if err != nil {
			return nil, bound, fmt.Errorf("read the records of topics: %w", err)
		}
		var kv registry.KV
		if kvs := res.Items[0].KVs; len(kvs) > 0 {
			kv = kvs[0]
		}
		if rec, _ := registry.ParseKafka(kv); rec.ClusterID != m.opts.Kafka.ID() {
			return nil, bound, fmt.Errorf("%s no longer names this daemon's Kafka: restart the daemon", root.Kafka())
		}
		bound = registry.ModifiedAt(kv.Key, kv.ModRevision)
		for _, item := range res.Items[1:] {
			var r record
			if len(item.KVs) > 0 {
				r = parseRecord(root, item.KVs[0])
			}
			records = append(records, r)
		}
	}
	return records, bound, nil
}

// proven returns the changes that have the proof that they need.
func (m *Mirror) proven(ctx context.Context, changes []change) []change {
	var names []string
	for _, c := range changes {
		if c.needs != none {
			names = append(names, c.name)
		}
	}
	if len(names) == 0 {
		return changes
	}
	brokers := m.opts.Kafka.Routes().Brokers
	answers := m.poll(ctx, brokers, names)
	var proven []change
	for _, c := range changes {
		if c.needs.holds(c.before.id, answers[c.name], len(brokers)) {
			proven = append(proven, c)
			continue
		}
		m.opts.Kafka.NoteAttempt(syncing(c.name),
			fmt.Errorf("%d of Kafka's %d brokers answer, and they do not confirm that the topic has changed", len(answers[c.name]), len(brokers)))
	}
	return proven
}

// poll asks each of Kafka's brokers about some topics. It leaves out brokers that do not answer.
func (m *Mirror) poll(ctx context.Context, brokers map[int32]string, names []string) map[string][]*kmsg.MetadataResponseTopic {
	ctx, cancel := context.WithTimeout(ctx, pollLimit)
	defer cancel()
	var wg sync.WaitGroup
	var mu sync.Mutex
	answers := map[string][]*kmsg.MetadataResponseTopic{}
	for id := range brokers {
		wg.Go(func() {
			resp, err := m.brokers.Send(ctx, id, metadataRequest(names, false))
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			for name, t := range m.described(resp) {
				answers[name] = append(answers[name], t)
			}
		})
	}
	wg.Wait()
	return answers
}

func metadataRequest(names []string, create bool) *kmsg.MetadataRequest {
	req := kmsg.NewPtrMetadataRequest()
	req.AllowAutoTopicCreation, req.Topics = create, make([]kmsg.MetadataRequestTopic, len(names))
	for i := range names {
		req.Topics[i].Topic = &names[i]
	}
	return req
}

// described returns the topics of a Metadata response, or none if it is from another cluster.
func (m *Mirror) described(r kmsg.Response) map[string]*kmsg.MetadataResponseTopic {
	resp := r.(*kmsg.MetadataResponse)
	if resp.ClusterID == nil || *resp.ClusterID != m.opts.Kafka.ID() {
		return nil
	}
	topics := make(map[string]*kmsg.MetadataResponseTopic, len(resp.Topics))
	for i := range resp.Topics {
		if t := &resp.Topics[i]; t.Topic != nil {
			topics[*t.Topic] = t
		}
	}
	return topics
}

// apply makes the changes. It skips those whose keys another daemon has changed first.
func (m *Mirror) apply(ctx context.Context, bound registry.Cond, changes []change) error {
	var batch []change
	var ops []registry.Op
	size := 0
	for _, c := range changes {
		if c.action == remove {
			if err := m.remove(ctx, c); err != nil {
				return err
			}
			continue
		}
		value, err := c.next.encode()
		if err != nil {
			return err
		}
		if len(ops) == registry.MaxNested || size+len(value) > maxWriteBytes {
			if err := m.write(ctx, bound, batch, ops); err != nil {
				return err
			}
			batch, ops, size = nil, nil, 0
		}
		key := m.opts.Root.Topic(c.name)
		t := registry.Txn{If: []registry.Cond{registry.ModifiedAt(key, c.before.revision)}, Then: []registry.Op{registry.Put(key, value, 0)}}
		if c.before.revision == 0 { // a deletion that is under way would take the new topic's offsets
			t.If = append(t.If, registry.Absent(m.opts.Root.DeletedTopic(c.name)))
		}
		batch, ops, size = append(batch, c), append(ops, registry.Nested(t)), size+len(value)
	}
	return m.write(ctx, bound, batch, ops)
}

// write runs one nested transaction for each change, and logs those that succeed.
func (m *Mirror) write(ctx context.Context, bound registry.Cond, changes []change, ops []registry.Op) error {
	if len(ops) == 0 {
		return nil
	}
	res, err := m.opts.Store.Txn(ctx, registry.Txn{If: []registry.Cond{bound}, Then: ops})
	if err != nil {
		return fmt.Errorf("write the records of topics: %w", err)
	}
	for i, item := range res.Items {
		switch c := changes[i]; {
		case !item.Txn.Succeeded:
		case c.needs == absent:
			m.opts.Logger.Info("topic is gone from Kafka", "topic", c.name)
		case !c.next.gone.IsZero():
			m.opts.Logger.Info("topic is hidden, because --kafka-topics does not match it; its offsets stay", "topic", c.name)
		case !c.before.gone.IsZero():
			m.opts.Logger.Info("topic is back, with its offsets", "topic", c.name)
		default:
			m.opts.Logger.Debug("topic mirrored", "topic", c.name, "partitions", c.next.partitions)
		}
	}
	return nil
}

// remove deletes a topic that is gone, unless its record is that of a successor by now.
func (m *Mirror) remove(ctx context.Context, c change) error {
	succeeded := exists(m.opts.Kafka.Routes().Topics[c.name])
	if succeeded {
		if err := m.settleOffsets(ctx, c); err == errUndecided {
			m.opts.Kafka.NoteAttempt(syncing(c.name), err)
			return nil // the next round tries again
		} else if err != nil {
			return err
		}
	}
	done, err := registry.DeleteTopic(ctx, m.opts.Store, m.opts.Root, c.name, registry.DeleteOptions{KeepOffsets: succeeded, If: func(rec registry.TopicRecord) error {
		if !rec.Kafka || rec.ID() != c.before.id {
			return registry.ErrNoTopic
		}
		return nil
	}})
	switch {
	case errors.Is(err, registry.ErrNoTopic), errors.Is(err, registry.ErrInKafka):
		return nil
	case err == nil && !done.Resumed && !succeeded:
		m.opts.Logger.Info("topic that is gone from Kafka deleted", "topic", c.name, "groups", done.Groups, "owners", done.Owners, "offsets", done.Offsets)
	}
	return err
}
