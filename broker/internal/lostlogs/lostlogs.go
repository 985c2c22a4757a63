// Package lostlogs keeps groups from skipping records after this daemon has lost some.
//
// A log that is missing from the disk is replaced by one whose first record has an offset far above
// those of its groups. The offsets below that record are a gap, as after compaction. So every client goes on
// with that record, whether its position is stored or in its memory, and whether or not it knows epochs.
// Package logs keeps the partition closed until the groups' offsets have been read. No offset is
// changed, because the disk may only be unmounted. A log that the daemon has never opened begins at 0, if no
// group has an offset above that.
//
// A log that is only shorter than it was is served at once, and reuses offsets. The package marks the groups that have read
// beyond its end; see shorter.go, recall.go and keys.LostLog.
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

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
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

	// gapUnit is the least distance from a committed offset to the first record of a new log. A running
	// client may have read far beyond its last commit.
	gapUnit = private.MinGap
	// No log has reached maxPlausibleOffset. A group that has committed more must not use up the new log's offsets.
	maxPlausibleOffset = 1 << 52
)

// A Marker marks the groups of one daemon's lost logs. All fields are required.
type Marker struct {
	Logs   *logs.Manager
	Store  registry.Store
	Root   registry.Root
	Dialer groupapi.Dialer
	Logger *slog.Logger

	Start    Start
	Now      func() Start // returns the present moment
	HasTopic func(uuid.UUID) bool
	Failures *retrylog.Tracker
}

// Run marks groups until ctx ends. It asks this daemon's coordinator like any other, so the daemon must serve.
func (m *Marker) Run(ctx context.Context) {
	marking := retrylog.Work("marking the groups of missing logs")
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.Logs.NewLoss():
		}
		backoff := pause.Backoff{Min: 50 * time.Millisecond, Max: 2 * time.Second}
		for lost := m.Logs.Lost(); len(lost) > 0; lost = m.Logs.Lost() {
			err := m.mark(ctx, lost)
			if ctx.Err() != nil {
				return
			}
			if err == nil {
				m.Failures.Succeed(marking)
				continue
			}
			m.Failures.Fail(marking, fmt.Errorf("%w; those logs are not served meanwhile", err), time.Now())
			if !backoff.Wait(ctx) {
				return
			}
		}
		m.Failures.Forget(marking)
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
	entry     *logs.Entry // nil if the log is only shorter
	partition registry.Partition
	topic     registry.Cond // holds while the topic is the same
	topicID   uuid.UUID
	topicText string           // its id, as the topic's record spells it
	end       int64            // of what is left of the log, or of the gap that replaces it
	offsets   map[string]int64 // the largest of each group; 0 stands for unknown
	all       []int64          // of all groups in both stores
	smallest  map[string]int64 // of each group, which may have two
	sharing   []string         // the share groups that read the log
	known     keys.Losses      // its earlier losses
}

func newLostLog(topic registry.KV, rec registry.TopicRecord, p registry.Partition) *lostLog {
	return &lostLog{partition: p, topic: registry.CreatedAt(topic.Key, topic.CreateRevision), topicID: rec.ID(), topicText: rec.TopicID, offsets: map[string]int64{}, smallest: map[string]int64{}}
}

func (l *lostLog) id() keys.LogID { return keys.LogID{Topic: l.topicID, Number: l.partition.Number} }

func (l *lostLog) add(group string, offset int64) {
	l.offsets[group] = max(l.offsets[group], offset)
	l.all = append(l.all, offset)
	if other, ok := l.smallest[group]; !ok || offset < other {
		l.smallest[group] = offset
	}
}

// getsGap reports whether the log is missing, and no other has taken its place yet.
func (l *lostLog) getsGap() bool {
	return l.entry != nil && !errors.Is(l.entry.Err, storage.ErrReplaced)
}

// neverExisted reports whether the daemon has never opened the missing log, and no group's offset says otherwise.
func (l *lostLog) neverExisted() bool { return l.getsGap() && l.entry.Unopened && len(l.offsets) == 0 }

// firstOffset returns the offset for the first record of the log that replaces l. It also exceeds the
// first offsets of earlier replacements, for the readers that commit nothing.
func (l *lostLog) firstOffset() int64 {
	var largest int64
	for _, loss := range l.known.Losses {
		largest = max(largest, loss.End)
	}
	for _, offset := range l.all {
		if offset < maxPlausibleOffset {
			largest = max(largest, offset)
		}
	}
	return (largest/gapUnit + 2) * gapUnit
}

// groupsAtRisk returns the groups that may skip records, in order. After a gap, only share groups may.
func (l *lostLog) groupsAtRisk() []string {
	if l.getsGap() {
		return slices.Sorted(slices.Values(l.sharing))
	}
	return slices.Sorted(maps.Keys(l.offsets))
}

// losses has the lost logs of one attempt.
type losses map[registry.TopicPartition]*lostLog

// add notes an offset if its log is lost. An offset of 0 skips nothing.
func (l losses) add(group string, p registry.TopicPartition, offset int64) {
	if log := l[p]; log != nil && offset > 0 {
		log.add(group, offset)
	} else if log != nil && offset == 0 {
		log.smallest[group] = 0
	}
}

// addUnknown is like add for an offset that may be anything.
func (l losses) addUnknown(group string, p registry.TopicPartition) {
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
	var marked []logs.Replacement
	for _, p := range slices.SortedFunc(maps.Keys(lost), groupapi.ComparePartitions) {
		log := lost[p]
		if log.neverExisted() {
			marked = append(marked, logs.Replacement{TopicPartition: p, TopicID: log.topicID})
			continue
		}
		var err error
		if log.known, err = m.readLosses(ctx, log.id()); err != nil {
			return fmt.Errorf("read the earlier losses of %s: %w", safetext.Partition(p.Topic, p.Number), err)
		}
		if log.getsGap() {
			log.end = log.firstOffset()
		}
		groups, err := m.writeMarks(ctx, log)
		if err != nil {
			return fmt.Errorf("mark the groups of %s: %w", safetext.Partition(p.Topic, p.Number), err)
		}
		if groups > 0 {
			m.Logger.Warn("groups have offsets in a log that is missing, and may skip new records; see muster status",
				"topic", p.Topic, "partition", p.Number, "groups", groups)
		}
		if log.getsGap() {
			m.Logger.Error("a log is missing, and an empty one takes its place; if its disk is only unmounted, stop the daemon and mount it",
				"topic", p.Topic, "partition", p.Number, "first_offset", log.end, "groups", len(log.offsets))
		}
		marked = append(marked, logs.Replacement{TopicPartition: log.entry.TopicPartition, TopicID: log.topicID, FirstOffset: log.end})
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
		byTopic[e.Topic][e.Number] = e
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
				log := newLostLog(*kv, rec, p)
				log.entry = e
				lost[registry.TopicPartition{Topic: topic, Number: p.Number}] = log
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

func (m *Marker) searchRegistry(ctx context.Context, lost losses) error {
	return m.eachOffsetKey(ctx, func(at registry.Location, kv registry.KV) {
		p := registry.TopicPartition{Topic: at.Topic, Number: at.Partition.Number}
		if offset, err := registry.ParseOffset(kv); err != nil {
			lost.addUnknown(at.Group, p)
		} else {
			lost.add(at.Group, p, offset)
		}
	})
}

// eachOffsetKey reads each page at its own revision, so that a compaction cannot make it start again.
func (m *Marker) eachOffsetKey(ctx context.Context, visit func(registry.Location, registry.KV)) error {
	for req := (registry.RangeRequest{Key: m.Root.Groups(), Prefix: true, Limit: keysPerCall}); ; {
		limited, cancel := context.WithTimeout(ctx, callLimit)
		res, err := m.Store.Range(limited, req)
		cancel()
		if err != nil {
			return err
		}
		for _, kv := range res.KVs {
			req.After = kv.Key
			if at := m.Root.Locate(kv.Key); at.Kind == registry.KindOffset && at.Problem == nil && !registry.IsEmptyOffset(kv) {
				visit(at, kv)
			}
		}
		if !res.More {
			return nil
		}
	}
}

// connect returns a client of the coordinators. It is nil after an error, and if nothing was ever committed to them.
func (m *Marker) connect(ctx context.Context) (*groupapi.Client, error) {
	if kv, err := m.get(ctx, m.Root.Topic(registry.OffsetsTopic)); err != nil || kv == nil { // a question would create the topic
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	brokers, _, err := registry.LiveBrokers(ctx, m.Store, m.Root)
	if err != nil {
		return nil, err
	}
	return kafkagroup.Connect(m.Dialer, brokers)
}

// searchCoordinators fails unless all coordinators answer.
func (m *Marker) searchCoordinators(ctx context.Context, lost losses) error {
	client, err := m.connect(ctx)
	if client == nil {
		return err
	}
	defer client.Close()
	limited, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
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
			return fmt.Errorf("share group %s: %w", group, shares.Err)
		}
		for p := range shares.Partitions {
			if log := lost[p]; log != nil {
				lost.addUnknown(group, p)
				log.sharing = append(log.sharing, group)
			}
		}
	}
	return nil
}

// loss returns the loss of a log that has the given end at this start.
func (m *Marker) loss(end int64) keys.Loss {
	return keys.Loss{End: end, Revision: m.Start.Revision, Time: m.Start.Time.UnixMilli()}
}

func (m *Marker) readLosses(ctx context.Context, log keys.LogID) (keys.Losses, error) {
	kv, err := m.get(ctx, keys.LossesKey(m.Root, log))
	if kv == nil {
		return keys.Losses{}, err
	}
	return keys.ParseLosses(*kv), nil
}

// writeMarks returns how many groups it has marked. It writes the loss last, because a later start
// marks nobody for a loss that is known.
func (m *Marker) writeMarks(ctx context.Context, log *lostLog) (groups int, _ error) {
	var puts []registry.Op
	for _, group := range log.groupsAtRisk() {
		put, err := m.markOf(ctx, group, log)
		if err != nil {
			return 0, err
		}
		puts = append(puts, put...)
	}
	groups = len(puts)
	var losses keys.Losses
	if len(log.all) > 0 || log.getsGap() {
		loss := m.loss(log.end)
		if log.getsGap() {
			loss = loss.GapLoss(log.smallest)
		} else {
			loss.Offsets = log.all
		}
		losses = log.known.With(loss)
		value, err := registry.Encode(losses)
		if err != nil {
			return 0, err
		}
		puts = append(puts, registry.Put(keys.LossesKey(m.Root, log.id()), value, 0))
	}
	for rest := puts; len(rest) > 0; {
		n := fitting(rest)
		limited, cancel := context.WithTimeout(ctx, callLimit)
		res, err := m.Store.Txn(limited, registry.Txn{If: []registry.Cond{log.topic}, Then: rest[:n]})
		cancel()
		if err != nil {
			return 0, err
		}
		if !res.Succeeded {
			return 0, errTopicChanged
		}
		rest = rest[n:]
	}
	if isShorter := log.entry == nil; isShorter && len(losses.Losses) > 0 {
		m.saveLosses(log.partition.TopicPartition(), log.id(), losses)
	}
	return groups, nil
}

// markOf returns the write of a group's mark, if it can have one. An earlier mark's end stays if it is smaller,
// because the group has not read the records from there either.
func (m *Marker) markOf(ctx context.Context, group string, log *lostLog) ([]registry.Op, error) {
	if registry.ValidateGroupName(group) != nil { // Kafka allows names that no key can have
		m.Logger.Warn("a group has an offset in a log that is lost, and its name cannot be marked; reset it",
			"topic", log.partition.Topic, "partition", log.partition.Number, "group", fmt.Sprintf("%.256q", group))
		return nil, nil
	}
	key := m.Root.Group(group).LostLog(log.partition)
	mark := keys.LostLog{Version: 1, TopicID: log.topicText, Offset: log.offsets[group], Time: strconv.FormatInt(time.Now().UnixMilli(), 10)}
	if log.entry == nil {
		mark.End = log.known.Resume(group, mark.Offset, log.end)
	}
	if mark.End > 0 {
		kv, err := m.get(ctx, key)
		if err != nil {
			return nil, err
		}
		if kv != nil {
			if earlier, _ := keys.ParseLostLog(*kv); earlier.IsOf(mark.TopicID) {
				mark.End = min(mark.End, earlier.End)
			}
		}
	}
	value, err := registry.Encode(mark)
	return []registry.Op{registry.Put(key, value, 0)}, err
}

// fitting returns how many of the first puts fit into a transaction. A group's name may be very long.
func fitting(puts []registry.Op) (n int) {
	for size := 0; n < min(len(puts), registry.MaxNested) && size < registry.MaxTxnBytes/2; n++ {
		size += len(puts[n].Key) + len(puts[n].Value)
	}
	return n
}
