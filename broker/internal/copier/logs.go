package copier

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

const (
	// logsLimit bounds a request for the logs' bounds. A consumer waits in Rescue for at most consumerLimit.
	logsLimit, consumerLimit = 5 * time.Second, 2 * time.Second
	// logsLast is how long Rescue and Audit reuse the bounds of a log. After Kafka has not answered
	// in time, Rescue does not ask again for silenceLasts.
	logsLast, silenceLasts = time.Second, 10 * time.Second
)

// bounds are the start and the end of a log. Both are none if Kafka has not told them.
type bounds struct{ start, end int64 }

func (b bounds) known() bool               { return b.start != none }
func (b bounds) has(offset int64) bool     { return b.known() && b.start <= offset && offset <= b.end }
func (b bounds) dropped(offset int64) bool { return offset < b.start }

// logs knows the bounds of Kafka's logs. Callers share the answers, so thousands of groups need only a few requests.
type logs struct {
	kafka  *upstream.Cluster
	client *upstream.Client
	asking chan struct{} // has a token while a request is under way

	mu     sync.Mutex
	topics map[string]topicLogs
}

type topicLogs struct {
	asked      time.Time
	partitions []bounds
}

// read returns the bounds of each partition of the served topics. It asks Kafka again for bounds that are older than since.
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
			p := client.Partition{Topic: topic, Number: int32(number)}
			start, hasStart := starts[p]
			if end, hasEnd := ends[p]; hasStart && hasEnd {
				found[topic][number] = bounds{start, end}
			}
		}
		l.topics[topic] = topicLogs{asked, found[topic]}
	}
	return found
}

// lookUp returns the bounds that were read after since. The other topics are stale, and get unknown bounds.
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

// Rescue is called before a consumer starts at an offset from the registry. Retention may have passed that
// offset while the group ran at Kafka. Rescue then calls Audit, and reports true, so that the caller
// reads the key again. It waits for at most consumerLimit.
func (c *Copier) Rescue(ctx context.Context, group string, p registry.Partition, offset int64) bool {
	if silent := c.silent.Load(); silent != nil && time.Since(*silent) < silenceLasts {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, consumerLimit)
	defer cancel()
	logs := c.logs.read(ctx, []string{p.Topic}, time.Now().Add(-logsLast))[p.Topic]
	dropped := int(p.Number) < len(logs) && logs[p.Number].dropped(offset)
	if dropped {
		c.Audit(ctx, group)
	}
	if ctx.Err() == context.DeadlineExceeded {
		c.silent.Store(new(time.Now()))
	}
	return dropped
}

// Audit compares a group's offset keys with the logs, before consumers start at those keys. If the log has
// dropped a key's offset and still has Kafka's, the key gets Kafka's offset. Audit returns the partitions
// that are not known to be intact.
func (c *Copier) Audit(ctx context.Context, group string) (found cutover.Findings) {
	f := &facts{name: group}
	err := c.readKeys(ctx, []*facts{f})
	c.addRows(ctx, []*facts{f}, time.Now().Add(-logsLast))
	if slices.ContainsFunc(f.rows, func(r row) bool { return r.here != none && r.log.known() && !r.log.has(r.here) }) {
		f.Upstream = c.opts.Holds.Inspect(ctx, []string{group})[0]
		c.addRows(ctx, []*facts{f}, time.Now())
	}
	if err != nil {
		found.Add(cutover.Range{Cause: cutover.Unseen})
	}
	for _, r := range f.rows {
		switch {
		case !r.log.known():
			found.Add(r.span(max(r.here, 0), none, cutover.Unseen))
		case r.here == none && r.log.start < r.log.end:
			found.Add(r.span(r.log.start, r.log.end, cutover.NoOffset))
		case r.here == none || r.log.has(r.here):
		case r.needsRescue() && c.raiseKeys(ctx, group, r) == nil:
			found.Add(r.span(r.here, r.there(), cutover.Unseen))
		default:
			found.Add(r.span(r.here, r.log.start, cutover.OutsideLog))
		}
	}
	return found
}

// raiseKeys writes Kafka's offsets into the keys of rows. It leaves out a key that has changed since it was read.
func (c *Copier) raiseKeys(ctx context.Context, group string, rows ...row) error {
	var ops []registry.Op
	for _, r := range rows {
		key := c.opts.Root.Group(group).Offset(registry.Partition{Topic: r.Topic, Number: r.Number})
		ops = append(ops, cutover.IfUnchanged(registry.Put(key, registry.FormatOffset(r.there()), 0), r.key.ModRevision))
		c.opts.Logger.Info("offset taken from Kafka, because the registry's is missing or has left the log",
			"group", group, "topic", r.Topic, "partition", r.Number, "from", r.here, "to", r.there())
	}
	return cutover.WriteAll(ctx, c.opts.Store, ops)
}

// Taken reports whether Kafka says that its own clients have a group.
func (c *Copier) Taken(ctx context.Context, group string) bool {
	hold := c.opts.Holds.Describe(ctx, []string{group})[0]
	return !hold.Held && len(hold.Others) > 0
}
