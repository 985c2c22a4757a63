// Package lostlogs marks the groups that have offsets in logs which are missing from this daemon's
// disk; see keys.LostLog. Package logs keeps those partitions closed meanwhile, so that nobody can
// have an offset of the new log yet. No offset is changed, because the disk may only be unmounted.
package lostlogs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

const (
	// callLimit bounds each call of the registry or the coordinators. The groups may be any number.
	callLimit = 30 * time.Second
	// startPatience is how long a daemon's start waits for the marks. It must end, because a
	// coordinator's daemon may be started only after this one is ready.
	startPatience = 10 * time.Second

	keysPerCall   = 5000
	groupsPerCall = 500
)

// A Marker marks the groups of one daemon's lost logs. All fields are required.
type Marker struct {
	Logs   *logs.Manager
	Store  registry.Store
	Root   registry.Root
	Dialer groupapi.Dialer
	Logger *slog.Logger
}

// Run marks groups until ctx ends. It asks this daemon's coordinator like any other, so the daemon must serve.
func (m *Marker) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.Logs.NewLoss():
		}
		backoff, logged := pause.Backoff{Min: 50 * time.Millisecond, Max: 2 * time.Second}, ""
		for lost := m.Logs.Lost(); len(lost) > 0; lost = m.Logs.Lost() {
			err := m.mark(ctx, lost)
			if err == nil {
				continue
			}
			if err.Error() != logged && ctx.Err() == nil {
				logged = err.Error()
				m.Logger.Warn("logs are missing, and are not served until their groups are marked; trying again", "partitions", len(lost), "error", err)
			}
			if !backoff.Wait(ctx) {
				return
			}
		}
	}
}

// Await returns when the lost logs are replaced, or after startPatience.
func (m *Marker) Await(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, startPatience)
	defer cancel()
	for ok := true; ok && m.Logs.HasMissing(); {
		ok = pause.Sleep(ctx, 20*time.Millisecond)
	}
}

// A lostLog is a partition as the registry has it, with the offsets that were found in it.
type lostLog struct {
	entry     *logs.Entry
	partition registry.Partition
	topic     registry.Cond // holds while the topic is the same
	topicID   string
	offsets   map[string]int64 // by group; 0 stands for unknown
}

// losses has the lost logs of one attempt.
type losses map[groupapi.Partition]*lostLog

// add notes an offset if its log is lost. An offset of 0 skips nothing.
func (l losses) add(group string, p groupapi.Partition, offset int64) {
	if log := l[p]; log != nil && offset > 0 {
		log.offsets[group] = max(log.offsets[group], offset)
	}
}

// addUnknown is like add for an offset that may be anything.
func (l losses) addUnknown(group string, p groupapi.Partition) {
	if log := l[p]; log != nil {
		log.offsets[group] = max(log.offsets[group], 0)
	}
}

// mark makes one attempt. A topic whose record is at fault does not hold up the others.
func (m *Marker) mark(ctx context.Context, entries []*logs.Entry) error {
	lost, topicErr := m.locate(ctx, entries)
	if len(lost) == 0 {
		return topicErr
	}
	if err := m.searchRegistry(ctx, lost); err != nil {
		return fmt.Errorf("read the offsets in the registry: %w", err)
	}
	if err := m.searchCoordinators(ctx, lost); err != nil {
		return fmt.Errorf("ask the coordinators for offsets: %w", err)
	}
	var marked []*logs.Entry
	for _, p := range slices.SortedFunc(maps.Keys(lost), groupapi.ComparePartitions) {
		if err := m.writeMarks(ctx, lost[p]); err != nil {
			return fmt.Errorf("mark the groups of %s: %w", safetext.Partition(p.Topic, p.Number), err)
		}
		marked = append(marked, lost[p].entry)
	}
	m.Logs.Marked(marked)
	return topicErr
}

var errTopicChanged = errors.New("the topic's record is gone, unreadable or of another topic")

// locate returns the entries that the registry knows, and an error if there are others.
func (m *Marker) locate(ctx context.Context, entries []*logs.Entry) (_ losses, failed error) {
	byTopic, lost := map[string]map[int32]*logs.Entry{}, losses{}
	for _, e := range entries {
		if byTopic[e.Topic] == nil {
			byTopic[e.Topic] = map[int32]*logs.Entry{}
		}
		byTopic[e.Topic][e.Partition] = e
	}
	for _, topic := range slices.Sorted(maps.Keys(byTopic)) {
		kv, err := m.get(ctx, m.Root.Topic(topic))
		if err != nil {
			return nil, fmt.Errorf("read topic %s: %w", topic, err)
		}
		var rec registry.TopicRecord
		if kv != nil {
			_, rec, _, _ = m.Root.ParseTopic(*kv) // the reconciler reports an error
		}
		before := len(lost)
		for _, p := range rec.List(topic) {
			if e := byTopic[topic][p.Number]; e != nil && e.TopicID == rec.ID() {
				lost[groupapi.Partition{Topic: topic, Number: p.Number}] = &lostLog{
					entry:     e,
					partition: p,
					topic:     registry.CreatedAt(kv.Key, kv.CreateRevision),
					topicID:   rec.TopicID,
					offsets:   map[string]int64{},
				}
			}
		}
		if len(lost)-before < len(byTopic[topic]) {
			failed = fmt.Errorf("topic %s: %w", topic, errTopicChanged)
		}
	}
	return lost, failed
}

func (m *Marker) get(ctx context.Context, key string) (*registry.KV, error) {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	kv, _, err := registry.GetKey(ctx, m.Store, key)
	return kv, err
}

// searchRegistry reads each page at its own revision, so that a compaction cannot make it start again.
func (m *Marker) searchRegistry(ctx context.Context, lost losses) error {
	for req := (registry.RangeRequest{Key: m.Root.Groups(), Prefix: true, Limit: keysPerCall}); ; {
		limited, cancel := context.WithTimeout(ctx, callLimit)
		res, err := m.Store.Range(limited, req)
		cancel()
		if err != nil {
			return err
		}
		for _, kv := range res.KVs {
			req.After = kv.Key
			at := m.Root.Locate(kv.Key)
			if at.Kind != registry.KindOffset || at.Problem != nil || registry.IsEmptyOffset(kv) {
				continue
			}
			p := groupapi.Partition{Topic: at.Topic, Number: at.Partition.Number}
			if offset, err := registry.ParseOffset(kv); err != nil {
				lost.addUnknown(at.Group, p)
			} else {
				lost.add(at.Group, p, offset)
			}
		}
		if !res.More {
			return nil
		}
	}
}

// searchCoordinators fails unless all coordinators answer.
func (m *Marker) searchCoordinators(ctx context.Context, lost losses) error {
	if kv, err := m.get(ctx, m.Root.Topic(private.OffsetsTopic)); err != nil || kv == nil { // a question would create the topic
		return err
	}
	limited, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	brokers, _, err := registry.LiveBrokers(limited, m.Store, m.Root)
	if err != nil {
		return err
	}
	client, err := kafkagroup.Connect(m.Dialer, brokers)
	if err != nil {
		return err
	}
	defer client.Close()
	groups, err := client.Groups(limited)
	if err != nil {
		return err
	}
	for part := range slices.Chunk(groups, groupsPerCall) {
		if err := searchGroups(ctx, client, part, lost); err != nil {
			return err
		}
	}
	return nil
}

func searchGroups(ctx context.Context, client *groupapi.Client, groups []groupapi.Group, lost losses) error {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	var sharing, others []string
	for _, g := range groups {
		if g.ProtocolType == registry.ProtocolShare {
			sharing = append(sharing, g.Name)
		} else {
			others = append(others, g.Name)
		}
	}
	committed, pending, err := client.FetchPending(ctx, others...)
	if err != nil {
		return err
	}
	for _, group := range others {
		for p, o := range committed[group] {
			lost.add(group, p, o.Offset)
		}
		for p := range pending[group] {
			lost.addUnknown(group, p)
		}
	}
	// A start offset is stored on the disk of its log. If it is lost too, the group skips to the log's end.
	for group, shares := range client.DescribeShares(ctx, 0, sharing...) {
		if shares.Err != nil {
			return fmt.Errorf("share group %s: %w", safetext.Cite(group), shares.Err)
		}
		for p := range shares.Partitions {
			lost.addUnknown(group, p)
		}
	}
	return nil
}

func (m *Marker) writeMarks(ctx context.Context, log *lostLog) error {
	logger, now := m.Logger.With("topic", log.partition.Topic, "partition", log.partition.Number), strconv.FormatInt(time.Now().UnixMilli(), 10)
	var puts []registry.Op
	for _, group := range slices.Sorted(maps.Keys(log.offsets)) {
		if registry.ValidateGroupName(group) != nil { // Kafka allows names that no key can have
			logger.Warn("a group has an offset in a log that is missing, and its name cannot be marked; reset it", "group", fmt.Sprintf("%.256q", group))
			continue
		}
		value, err := registry.Encode(keys.LostLog{Version: 1, TopicID: log.topicID, Offset: log.offsets[group], Time: now})
		if err != nil {
			return err
		}
		puts = append(puts, registry.Put(m.Root.Group(group).LostLog(log.partition), value, 0))
	}
	for rest := puts; len(rest) > 0; {
		n := fitting(rest)
		limited, cancel := context.WithTimeout(ctx, callLimit)
		res, err := m.Store.Txn(limited, registry.Txn{If: []registry.Cond{log.topic}, Then: rest[:n]})
		cancel()
		if err != nil {
			return err
		}
		if !res.Succeeded {
			return errTopicChanged
		}
		rest = rest[n:]
	}
	if len(puts) > 0 {
		logger.Warn("groups have offsets in a log that is missing, and may skip new records; see muster status", "groups", len(puts))
	}
	return nil
}

// fitting returns how many of the first puts fit into a transaction. A group's name may be very long.
func fitting(puts []registry.Op) (n int) {
	for size := 0; n < min(len(puts), registry.MaxNested) && size < registry.MaxTxnBytes/2; n++ {
		size += len(puts[n].Key) + len(puts[n].Value)
	}
	return n
}
