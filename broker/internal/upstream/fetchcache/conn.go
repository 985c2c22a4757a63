package fetchcache

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
	"github.com/muster-io/muster/registry"
)

const (
	// Kafka 2.8 serves Fetch up to minVersion. From maxVersion on, topics are named by their ids.
	// Later versions add nothing for consumers that the routes do not tell.
	minVersion, maxVersion = upstreaminfo.MinFetch, 13
	// idleTime is how long a connection stays open without a request. It is below Kafka's default.
	idleTime = time.Minute
	// boundsTime bounds the wait for the offsets that go with OFFSET_OUT_OF_RANGE.
	boundsTime = 2 * time.Second
)

// A conn sends the requests of one kind to a source, one at a time.
type conn struct {
	windows *Cache
	source  *source
	kind    requestKind
	work    <-chan struct{}

	raw     *client.Raw // nil while it is closed
	unwatch func() bool
	warned  bool         // of requests by name
	failed  *atomic.Bool // the source's last request has; it limits the log to one line
}

func (c *conn) run(ctx context.Context) {
	defer c.close()
	idle := time.NewTimer(idleTime)
	defer idle.Stop()
	for ctx.Err() == nil {
		var r *request
		c.windows.do(func(m *machine, now time.Time) { r = m.next(c.source, c.kind, now) })
		if r != nil {
			c.fetch(ctx, r)
			idle.Reset(idleTime)
			continue
		}
		select {
		case <-ctx.Done():
		case <-c.work:
		case <-idle.C:
			c.close()
		}
	}
}

func (c *conn) close() {
	if c.raw != nil {
		c.unwatch()
		c.raw.Close()
		c.raw = nil
	}
}

func (c *conn) fetch(ctx context.Context, r *request) {
	began, reused := time.Now(), c.raw != nil
	head, err := c.exchange(ctx, r)
	if reused && errors.Is(err, client.ErrClosed) && r.epoch <= newSessionEpoch { // perhaps long ago
		c.close()
		head, err = c.exchange(ctx, r)
	}
	c.windows.kafka.Observe(ctx, c.source.broker, kmsg.Fetch.Request(), began, head.throttle, err)
	r.throttle = head.throttle
	known := c.failed.Swap(err != nil)
	if err != nil {
		c.close()
		if !known && ctx.Err() == nil {
			c.windows.log.Warn("cannot fetch from Kafka", "kafka_broker", c.source.broker, "error", err)
		}
	}
	if err == nil {
		err = kerr.ErrorForCode(head.code)
	}
	c.windows.do(func(m *machine, now time.Time) { m.finish(r, head.session, err, now) })
	if head.throttle > 0 {
		pause.Sleep(ctx, head.throttle)
	}
}

func (c *conn) open(ctx context.Context) error {
	if c.raw != nil && !c.raw.Expired() {
		return nil
	}
	c.close()
	raw, err := c.windows.kafka.Dial(ctx, c.source.broker)
	if err != nil {
		return err
	}
	c.raw, c.unwatch = raw, context.AfterFunc(ctx, raw.Close)
	if err := upstreaminfo.CheckVersions(raw.Supports, kmsg.Fetch); err != nil {
		return fmt.Errorf("broker %d: %w", c.source.broker, err)
	}
	return nil
}

// exchange sends a request, and passes each partition of the response to the machine as soon as it
// has arrived. So it holds no chunk while it waits for memory.
func (c *conn) exchange(ctx context.Context, r *request) (head responseHead, err error) {
	if err := c.open(ctx); err != nil {
		return head, err
	}
	req := r.encode(min(c.raw.MaxVersion(kmsg.Fetch), maxVersion))
	if r.byName {
		req.Version = minVersion
		if r.kind == forChunks && !c.warned {
			c.warned = true
			c.windows.log.Warn("a log in Kafka has another id than its topic, so topics are fetched by name; put the topic_id "+
				"from its partition.metadata back into ZooKeeper before that broker restarts", "kafka_broker", c.source.broker)
		}
	}
	body, err := c.raw.Send(req, upstream.SilenceLimit)
	if err != nil {
		return head, err
	}
	outOfRange := map[*want]*answer{}
	d := decoder{in: body, byID: req.Version >= maxVersion}
	head, err = d.response(func(a *answer, aborted []Transaction, size int) error {
		w := r.find(a)
		switch {
		case w == nil:
			r.strays = true
			return nil
		case a.err == kerr.OffsetOutOfRange && w.job != nil:
			outOfRange[w] = a
			return nil
		case a.err == kerr.TopicAuthorizationFailed:
			c.windows.denials.Note(c.windows.log, "Read", w.Topic)
		case a.err == nil && size > 0:
			if err := c.receive(ctx, &d, w, a, aborted, size); err != nil {
				return err
			}
		}
		c.windows.do(func(m *machine, now time.Time) { m.answered(r, w, a, now) })
		return nil
	})
	if len(outOfRange) > 0 {
		c.listBounds(ctx, outOfRange)
		c.reviewLeaders(ctx, outOfRange)
	}
	for w, a := range outOfRange {
		c.windows.do(func(m *machine, now time.Time) { m.answered(r, w, a, now) })
	}
	return head, err
}

// receive reads the records of a partition into a new chunk.
func (c *conn) receive(ctx context.Context, d *decoder, w *want, a *answer, aborted []Transaction, size int) error {
	b, err := c.windows.allocate(ctx, size, len(aborted))
	if err != nil {
		return err
	}
	d.read(b.bytes)
	if d.err != nil {
		c.windows.do(func(m *machine, _ time.Time) { m.free(b) })
		return d.err
	}
	c.windows.fromKafka.Add(float64(size))
	a.chunk, a.err = newChunk(b, w.offset, aborted)
	if a.err != nil {
		c.windows.log.Error("cannot read records from Kafka", "topic", w.Topic, "partition", w.Number, "offset", w.offset, "error", a.err)
	}
	return nil
}

// reviewLeaders asks another broker who leads the partitions whose readers seem to be beyond the end.
// A leader that does not know that it was replaced would make them reset their offsets. New routes
// make its answers void.
func (c *conn) reviewLeaders(ctx context.Context, answers map[*want]*answer) {
	ctx, cancel := context.WithTimeout(ctx, boundsTime)
	defer cancel()
	var topics []string
	for w, a := range answers {
		if w.offset > a.End && !slices.Contains(topics, w.Topic) {
			topics = append(topics, w.Topic)
		}
	}
	if len(topics) > 0 {
		c.windows.kafka.Review(ctx, topics...)
	}
}

// listBounds fills in the offsets that Kafka leaves out with OFFSET_OUT_OF_RANGE, by which clients
// see on which side of the log they are. They stay unknown if Kafka does not tell.
func (c *conn) listBounds(ctx context.Context, answers map[*want]*answer) {
	ctx, cancel := context.WithTimeout(ctx, boundsTime)
	defer cancel()
	const latest, earliest = -1, -2
	list := func(timestamp int64, isolation int8) map[registry.TopicPartition]int64 {
		req, offsets := kmsg.NewPtrListOffsetsRequest(), map[registry.TopicPartition]int64{}
		req.IsolationLevel = isolation
		for w := range answers {
			offsets[w.TopicPartition] = -1
			req.Topics = append(req.Topics, kmsg.ListOffsetsRequestTopic{Topic: w.Topic,
				Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Partition: w.Number, CurrentLeaderEpoch: -1, Timestamp: timestamp}}})
		}
		resp, err := c.windows.kafka.Ask(ctx, req)
		if err != nil {
			return offsets
		}
		for _, t := range resp.(*kmsg.ListOffsetsResponse).Topics {
			for _, p := range t.Partitions {
				if p.ErrorCode == 0 {
					offsets[registry.TopicPartition{Topic: t.Topic, Number: p.Partition}] = p.Offset
				}
			}
		}
		return offsets
	}
	starts, stables, ends := list(earliest, 0), list(latest, 1), list(latest, 0)
	for w, a := range answers {
		a.Bounds = Bounds{starts[w.TopicPartition], stables[w.TopicPartition], ends[w.TopicPartition]}
	}
}
