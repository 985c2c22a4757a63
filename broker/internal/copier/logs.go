package copier

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

const (
	// logsLimit is the timeout for asking Kafka for the start and end offsets of logs. consumerLimit is
	// the longest time for which Rescue delays a starting consumer.
	logsLimit, consumerLimit = 5 * time.Second, 2 * time.Second
	// logsLast is how long Rescue and Audit reuse the start and end offsets of a log. After Kafka has not
	// answered in time, Rescue skips its check of the groups that last ran at Muster for the duration silenceLasts.
	logsLast, silenceLasts = time.Second, 10 * time.Second
)

// bounds holds the start and end offsets of a partition's log. Both are the constant none if Kafka has not reported them.
type bounds struct{ start, end int64 }

func (b bounds) known() bool               { return b.start != none }
func (b bounds) empty() bool               { return b.known() && b.start == b.end }
func (b bounds) has(offset int64) bool     { return b.known() && b.start <= offset && offset <= b.end }
func (b bounds) dropped(offset int64) bool { return offset < b.start }

func (b bounds) endsBefore(offset int64) bool { return b.known() && b.end < offset }

// logs caches the start and end offsets of Kafka's partitions. All groups share the cache, so
// thousands of groups need only a few requests to Kafka.
type logs struct {
	kafka  *upstream.Cluster
	client *upstream.Client
	asking chan struct{} // holds a value while a request to Kafka is under way, so that only one caller asks at a time

	mu     sync.Mutex
	topics map[string]topicLogs
}

type topicLogs struct {
	asked      time.Time
	partitions []bounds
}

// read returns the start and end offsets of each partition of the given topics, leaving out topics that
// the daemons do not serve. It asks Kafka again for a topic whose cached offsets are older than since.
func (l *logs) read(ctx context.Context, topics []string, since time.Time) map[string][]bounds {
	found, stale := l.lookUp(topics, since)
	if len(stale) == 0 || l.kafka.Up() != nil {
		return found
	}
	ctx, cancel := context.WithTimeout(ctx, logsLimit)
	defer cancel()
	select {
	case l.asking <- struct{}{}:
		defer func() { <-l.asking }()
	case <-ctx.Done():
		return found
	}
	found, stale = l.lookUp(topics, since)
	asked := time.Now()
	starts, ends := l.client.ListOffsets(ctx, stale, groupapi.Earliest), l.client.ListOffsets(ctx, stale, groupapi.Latest)
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.topics, func(_ string, t topicLogs) bool { return asked.Sub(t.asked) > logsLimit })
	for _, topic := range stale {
		for number := range found[topic] {
			p := registry.TopicPartition{Topic: topic, Number: int32(number)}
			start, hasStart := starts[p]
			if end, hasEnd := ends[p]; hasStart && hasEnd {
				found[topic][number] = bounds{start, end}
			}
		}
		l.topics[topic] = topicLogs{asked, found[topic]}
	}
	return found
}

// lookUp returns the cached start and end offsets of the topics about which Kafka was asked after
// since. It lists the other served topics in stale, and returns unknown offsets for their partitions.
func (l *logs) lookUp(topics []string, since time.Time) (found map[string][]bounds, stale []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	found = make(map[string][]bounds, len(topics))
	for _, topic := range topics {
		switch route, known := l.kafka.Routes().Topics[topic], l.topics[topic]; {
		case route == nil || !l.kafka.Serves(topic) || found[topic] != nil:
		case known.asked.After(since):
			found[topic] = known.partitions
		default:
			found[topic], stale = slices.Repeat([]bounds{{none, none}}, len(route.Partitions)), append(stale, topic)
		}
	}
	return found, stale
}

// Rescue checks an offset from the registry before a consumer starts at it. While the group ran at Kafka,
// retention may have passed that offset, or Kafka's clients may have rewound the group. If either is possible,
// Rescue has Audit correct the group's offset keys, and returns true so that the caller reads the offset key
// again. It waits for at most consumerLimit. If p is the zero Partition, it checks only for a rewind.
//
// Rescue fails if it cannot rule out that the group was rewound at Kafka. The consumer must then not get the offset.
func (c *Copier) Rescue(ctx context.Context, group string, p registry.Partition, offset int64) (readAgain bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, consumerLimit)
	defer cancel()
	atKafka, known := c.checked.get(group)
	if !known {
		copies, err := cutover.ReadCopies(ctx, c.opts.Store, c.opts.Root, group)
		if err != nil {
			return false, err
		}
		atKafka = copies.AtKafka
	}
	if silent := c.silent.Load(); !atKafka && silent != nil && time.Since(*silent) < silenceLasts {
		return false, nil
	}
	logs := c.logs.read(ctx, []string{p.Topic}, time.Now().Add(-logsLast))[p.Topic]
	dropped := int(p.Number) < len(logs) && logs[p.Number].dropped(offset)
	if dropped || (atKafka && !known) {
		_, _, err = c.audit(ctx, group)
	}
	if ctx.Err() == context.DeadlineExceeded {
		c.silent.Store(new(time.Now()))
	}
	if err != nil {
		return false, fmt.Errorf("compare the offsets of group %s with Kafka's: %w", safetext.Name(group), err)
	}
	if !known {
		c.checked.set(group, atKafka)
	}
	return dropped || atKafka, nil
}

// Serves reports whether a group may have copies in Kafka. If so, call Rescue before one of its
// consumers starts at an offset from the registry.
func (c *Copier) Serves(group string) bool { return c.opts.Gate.MayHaveCopies(group) }

// checked is a short-lived cache for Rescue. It remembers, for the duration logsLast, whether a group's consumers last
// ran at Kafka. A starting consumer reads its offsets one by one, and the cache saves a read of etcd for each of them.
type checked struct {
	mu      sync.Mutex
	since   time.Time
	atKafka map[string]bool
}

func (c *checked) get(group string) (atKafka, known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.since) >= logsLast {
		c.since = time.Now()
		c.atKafka = map[string]bool{}
	}
	atKafka, known = c.atKafka[group]
	return atKafka, known
}

func (c *checked) set(group string, atKafka bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.atKafka[group] = atKafka
}

// Audit checks a group's offset keys against Kafka's logs, before consumers start at these offsets. If retention has
// passed an offset in the registry but not the offset in Kafka, Audit writes Kafka's offset into the offset key. It does
// the same if the group was rewound at Kafka. Audit returns the partitions in which the consumers may skip records.
func (c *Copier) Audit(ctx context.Context, group string) cutover.Findings {
	_, found, err := c.audit(ctx, group)
	if err != nil {
		found.Add(cutover.Range{Cause: cutover.Unseen})
	}
	return found
}

// audit is Audit with two more results. The facts are nil if the registry has not answered. The
// error is not nil if an offset key that needs Kafka's offset may not have got it.
func (c *Copier) audit(ctx context.Context, group string) (_ *facts, found cutover.Findings, failure error) {
	f, err := c.readForAudit(ctx, group)
	if err != nil {
		return nil, found, err
	}
	c.addRows(ctx, []*facts{f}, time.Now().Add(-logsLast))
	outside := func(r row) bool { return r.here != none && r.log.known() && !r.log.has(r.here) }
	if f.before.AtKafka || slices.ContainsFunc(f.rows, outside) {
		f.Upstream = c.opts.Holds.Inspect(ctx, []string{group})[0]
		c.addRows(ctx, []*facts{f}, time.Now())
	}
	if f.before.AtKafka {
		failure = cmp.Or(f.failure(), c.followRewind(ctx, f))
	}
	for _, r := range f.rows {
		switch {
		case !r.log.known():
			found.Add(r.span(max(r.here, 0), none, cutover.Unseen))
		case r.here == none && r.log.start < r.log.end:
			found.Add(r.span(r.log.start, r.log.end, cutover.NoOffset))
		case f.isPastEnd(r, r.here):
			found.Add(r.pastEnd(r.here))
		case r.here == none || r.log.has(r.here):
		case !r.needsRescue():
			found.Add(r.outsideLog(r.here))
		default:
			span := r.span(r.here, r.there(), cutover.Unseen)
			if err := c.adoptOffsets(ctx, group, becauseLost, r); err != nil {
				span, failure = r.outsideLog(r.here), err
			}
			found.Add(span)
		}
	}
	return f, found, failure
}

// readForAudit reads what the registry knows about a group's offsets. It leaves out the group's
// members, because Audit runs for consumers that have not started yet.
func (c *Copier) readForAudit(ctx context.Context, group string) (*facts, error) {
	before, err := cutover.ReadCopies(ctx, c.opts.Store, c.opts.Root, group)
	if err != nil {
		return nil, err
	}
	res, err := c.opts.Store.Range(ctx, registry.RangeRequest{Key: c.opts.Root.Group(group).Migration()})
	if err != nil {
		return nil, fmt.Errorf("read the phase of the migration: %w", err)
	}
	f := &facts{name: group, before: before, phase: phaseOf(keys.Parse(c.opts.Root, group, res.KVs)), idOf: c.topicIDs()}
	return f, c.readKeys(ctx, []*facts{f})
}

// followRewind lowers the group's offset keys to Kafka's offsets where the group was rewound at Kafka.
// It does nothing while Kafka's own clients are still members. The elected copier handles that case,
// because it knows whether consumers at Muster are reading at the same time.
func (c *Copier) followRewind(ctx context.Context, f *facts) error {
	var rows []row
	for i, r := range f.rows {
		if !f.Taken && f.keyLeftBehind(r) && f.mayLowerKey(r) {
			rows = append(rows, r)
			f.rows[i].here = r.there()
		}
	}
	return c.adoptOffsets(ctx, f.name, becauseRewound, rows...)
}

// These texts say in the log why an offset key in the registry was overwritten with Kafka's offset.
const (
	becauseLost    = "the registry's is missing or has left the log"
	becauseRewound = "its clients have left a smaller one than the registry has"
)

// adoptOffsets writes Kafka's offset and its epoch into the keys of each given partition. It skips an offset
// key that has changed since it was read.
func (c *Copier) adoptOffsets(ctx context.Context, group, reason string, rows ...row) error {
	var ops []registry.Op
	for _, r := range rows {
		paths, p := c.opts.Root.Group(group), registry.Partition{Topic: r.Topic, Number: r.Number}
		ops = append(ops, registry.Nested(registry.Txn{
			If: []registry.Cond{registry.ModifiedAt(paths.Offset(p), r.key.ModRevision)},
			Then: []registry.Op{
				registry.Put(paths.Offset(p), registry.FormatOffset(r.there()), 0),
				paths.SetEpoch(p, r.there(), r.inKafka.Epoch, r.inKafka.TopicID),
			},
		}))
		c.opts.Logger.Info("offset taken from Kafka, because "+reason, "group", group, "topic", r.Topic, "partition", r.Number, "from", r.here, "to", r.there())
	}
	return cutover.WriteAll(ctx, c.opts.Store, ops)
}

// Taken asks Kafka whether its own clients are members of a group while no daemon has a hold on the group.
// It reports false if Kafka does not answer. That skips no record, because the member then waits for the hold when it reads its offsets.
func (c *Copier) Taken(ctx context.Context, group string) bool {
	hold := c.opts.Holds.Describe(ctx, []string{group})[0]
	return !hold.Held && len(hold.Others) > 0
}
