package api

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream/fetchcache"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/base/pause"
)

// What Fetch does differently in front of Kafka. Records may exist, but not be here yet, so the
// request can wait longer than its client has asked for. If they do not come, the partition gets an
// error: Spark and Camus take an empty answer below the end of a log for lost records.

// A KafkaFetcher reads records from Kafka. Package fetchcache describes the methods.
type KafkaFetcher interface {
	Read(*fetchcache.Query) fetchcache.Result
	Stop(*fetchcache.Waiter)
	MaxResponse() int
	Trimmed(topic string, partition int32, start int64)
	Listed(topic string, partition int32, end int64)
}

const (
	// silentWait is how long a request waits for a broker that stands still, if its client would not
	// survive a few errors. It is just below the socket timeout of the SimpleConsumer's users.
	silentWait = 29 * time.Second
	// minPollWait is the least wait of a client that polls. See kafkaFetch.exact.
	minPollWait = 50 * time.Millisecond
	// comingWait is how long an empty response waits for what Kafka has been asked for. Other
	// requests on the connection wait with it, also those for Kafka's other brokers.
	comingWait = 5 * time.Second
	// gatherWait is how long a response with records waits for those of its other partitions.
	gatherWait = 250 * time.Millisecond
	// headWait is the same for the head of a request. See kafkaFetch.
	headWait = 2 * time.Second
	// leastWait is the least wait at the end of a log. The SimpleConsumer of 0.8 asks for no wait at
	// all, and would spin.
	leastWait = 10 * time.Millisecond
	// maxRegions bounds the regions of one partition in a response. A window may have thousands.
	maxRegions = 256
)

// kafkaFetch is what a request in front of Kafka has beside its parts.
type kafkaFetch struct {
	request *wire.Request
	unfound map[string]error // see findUnknown
	// watch hears of the partitions. Without a session it is one that lasts for this request.
	watch   *fetchSession
	own     []sessionPart // of that one
	hurried atomic.Bool
	states  [fetchcache.Late + 1]int // of the parts
	began   time.Time
	// exact says that the client does not poll, but asks what the log has now. The end of a window may
	// be a moment old, so Kafka must confirm it.
	exact bool

	// Kafka gives the first partition that has records at least one batch, and clients rotate their
	// partitions to get on with each. Here records arrive in any order. heads lists the partitions
	// that were coming while the response was empty, and the first of them keeps that right.
	heads []*kafkaPart
}

// Hurry implements fetchcache.Holder.
func (k *kafkaFetch) Hurry() {
	k.hurried.Store(true)
	pause.Signal(k.watch.wake.signal)
}

// Drop implements fetchcache.Holder.
func (k *kafkaFetch) Drop() { k.request.Drop() }

// kafkaPart is what a partition in Kafka has beside its fetchPart.
type kafkaPart struct {
	id       uuid.UUID
	watched  *sessionPart
	regions  []*fetchcache.Region
	aborted  []fetchcache.Transaction
	bounds   fetchcache.Bounds
	state    fetchcache.State
	withheld bool // Kafka itself has answered without records
	listed   bool // it has been among the heads
}

// findFetched looks in Kafka for the topics of a request that the daemon does not show.
func (f *fetching) findFetched(ctx context.Context, req *kmsg.FetchRequest) {
	f.kafka.unfound = f.resolve.findUnknown(ctx, len(req.Topics), func(i int) string { return req.Topics[i].Topic })
}

// inKafka returns nil unless a partition is in Kafka.
func (f *fetching) inKafka(ref topicRef, number int32) *kafkaPart {
	topic, _ := f.resolve.snap.Topics.Get(ref.name)
	if _, exists := topic.Partition(number); !exists || !topic.InKafka {
		return nil
	}
	f.kafka.states[fetchcache.More]++
	return &kafkaPart{id: topic.ID}
}

// runKafka is run for a daemon in front of Kafka.
func (f *fetching) runKafka(ctx context.Context, wait time.Duration, draining <-chan struct{}) error {
	k := f.kafka
	f.maxBytes = min(f.maxBytes, f.h.opts.Kafka.Fetcher.MaxResponse())
	if f.minBytes <= 0 {
		f.minBytes, wait = 1, 0
	}
	k.began = time.Now()
	k.exact = wait < minPollWait
	k.watch = f.session
	if f.session != nil {
		f.readWatched(f.session)
	} else if len(f.parts) == 0 {
		return nil
	} else {
		f.readWithoutSession()
	}
	defer f.stopWaiting()
	defer f.failMissing()
	var answerable time.Time
	var timer *time.Timer
	for !k.hurried.Load() {
		f.readHead()
		if answerable.IsZero() && (f.bytes > 0 || f.failed) {
			answerable = time.Now()
		}
		left := time.Until(f.deadline(k.began, answerable, wait))
		if left <= 0 {
			break
		}
		if timer == nil {
			timer = time.NewTimer(left)
			defer timer.Stop()
		}
		timer.Reset(left)
		switch k.watch.wake.await(ctx, timer.C, draining) {
		case wokenByContext:
			return context.Cause(ctx)
		case wokenByTimer, wokenByDraining:
			return nil
		}
		f.readWatched(k.watch)
	}
	return nil
}

// deadline returns when the response leaves if nothing more happens. answerable is since when it
// has had records or an error, or zero.
func (f *fetching) deadline(began, answerable time.Time, wait time.Duration) time.Time {
	coming, late := f.kafka.states[fetchcache.Coming] > 0, f.kafka.states[fetchcache.Late] > 0
	switch {
	case f.stuffed:
		wait, coming = 0, false
	case answerable.IsZero() && f.kafka.exact && f.lacksRecords():
		return began.Add(silentWait)
	case answerable.IsZero() && (coming || late):
		return began.Add(max(wait, comingWait))
	case answerable.IsZero():
		return began.Add(max(wait, leastWait))
	case f.ready():
		wait = 0
	}
	if coming {
		wait = max(wait, answerable.Sub(began)+gatherWait)
	}
	if len(f.kafka.heads) > 0 || coming && f.kafka.exact && f.lacksRecords() {
		wait = max(wait, headWait)
	}
	return began.Add(wait)
}

// missing reports whether a partition has no records in the response although Kafka may have some.
func (part *fetchPart) missing() bool {
	return part.kafka != nil && part.bytes == 0 && part.kafka.state >= fetchcache.Coming && !part.kafka.withheld
}

func (f *fetching) lacksRecords() bool {
	for i := range f.parts {
		if f.parts[i].missing() {
			return true
		}
	}
	return false
}

// failMissing gives an error to the partitions whose records have not come. A client that polls and
// gets other records is spared that, because it would pause and look for new leaders.
func (f *fetching) failMissing() {
	if f.stuffed || f.bytes > 0 && !f.kafka.exact {
		return
	}
	for i := range f.parts {
		if part := &f.parts[i]; part.missing() {
			part.kafka.watched.unfollow()
			f.failKafka(part, &fetchcache.Result{Err: fetchcache.ErrSilent})
		}
	}
}

// readHead passes the right of the first partition on, until one has records or is still coming.
func (f *fetching) readHead() {
	for k := f.kafka; len(k.heads) > 0; k.heads = k.heads[1:] {
		head := k.heads[0]
		part := &f.parts[head.watched.follow.place-1]
		if part.kafka != nil && part.bytes == 0 && head.state <= fetchcache.Full { // it has had no room
			f.setState(head, fetchcache.More)
			f.readKafka(part)
		}
		if part.bytes > 0 {
			k.heads = nil
			return
		}
		if head.state == fetchcache.Coming {
			return
		}
	}
}

func (f *fetching) readWithoutSession() {
	watch := &fetchSession{wake: sessionWaker{signal: make(chan struct{}, 1)}}
	watched, first := make([]sessionPart, len(f.parts)), 0
	f.kafka.watch, f.kafka.own = watch, watched
	if f.version < fetchWholeMessages {
		// These clients expect no limit on a response, so they always ask in the same order.
		first = rand.IntN(len(f.parts))
	}
	for n := range f.parts {
		i := (first + n) % len(f.parts)
		watched[i].follow.place = i + 1
		f.followAndRead(watch, &watched[i], &f.parts[i])
	}
}

// followKafka has a partition in Kafka wake a session.
func (f *fetching) followKafka(s *fetchSession, of *sessionPart, part *fetchPart) {
	part.kafka.watched = of
	if of.follow.waiter != nil {
		return
	}
	of.unfollow()
	fetcher, waiter := f.h.opts.Kafka.Fetcher, &fetchcache.Waiter{Wake: func() { s.wake.tell(of) }}
	of.follow.waiter, of.follow.stop = waiter, func() { fetcher.Stop(waiter) }
}

// stopWaiting leaves only a session's partitions at their end waiting. For the others Kafka would
// fetch far more than the next response can take.
func (f *fetching) stopWaiting() {
	for i := range f.kafka.own {
		f.kafka.own[i].unfollow()
	}
	for i := range f.parts {
		if part := &f.parts[i]; part.of != nil && part.kafka != nil && part.kafka.state != fetchcache.AtEnd {
			part.of.unfollow()
		}
	}
}

// readKafka is read for a partition in Kafka.
func (f *fetching) readKafka(part *fetchPart) {
	k := part.kafka
	for k.state != fetchcache.Full {
		q := f.query(part)
		r := f.h.opts.Kafka.Fetcher.Read(q)
		if r.Err == fetchcache.ErrSilent && f.kafka.exact && f.h.opts.Kafka.Topics.Leads() {
			continue // the next Read waits again
		}
		if r.Err != nil {
			f.failKafka(part, &r)
			return
		}
		f.stuffed = f.stuffed || r.State == fetchcache.Full && q.MaxBytes < int(part.maxBytes)-part.bytes
		part.next, k.bounds = r.Next, r.Bounds
		k.withheld = r.Barren || r.Throttled && !f.kafka.exact
		if r.Region != nil {
			k.regions = append(k.regions, r.Region)
			part.bytes += r.Region.Size()
			f.bytes += r.Region.Size()
		}
		for _, t := range r.Aborted {
			if len(k.regions) == 1 || !slices.Contains(k.aborted, t) { // it may span two chunks
				k.aborted = append(k.aborted, t)
			}
		}
		if len(k.regions) == maxRegions || part.bytes > 0 && part.bytes >= int(part.maxBytes) {
			r.State = fetchcache.Full
		}
		f.setState(k, r.State)
		if r.State == fetchcache.Coming && f.bytes == 0 && !k.listed {
			f.kafka.heads, k.listed = append(f.kafka.heads, k), true
		}
		f.stuffed = f.stuffed || f.bytes > 0 && f.bytes >= f.maxBytes
		if r.Region == nil || r.State != fetchcache.More {
			return
		}
	}
}

func (f *fetching) setState(k *kafkaPart, state fetchcache.State) {
	f.kafka.states[k.state]--
	f.kafka.states[state]++
	k.state, f.full = state, f.full || state == fetchcache.Full
}

func (f *fetching) query(part *fetchPart) *fetchcache.Query {
	k := part.kafka
	q := &fetchcache.Query{Topic: part.ref.name, ID: k.id, Partition: part.number, Epoch: part.epoch, Committed: f.committed, Offset: part.next,
		Magic: f.magic(), Zstd: f.version >= fetchZstd, Content: part.bytes > 0 && f.ready(), Waiter: k.watched.follow.waiter, Holder: f.kafka}
	if f.kafka.exact && part.bytes == 0 {
		q.Since = f.kafka.began
	}
	own, left := int(part.maxBytes)-part.bytes, f.maxBytes-f.bytes
	first := f.bytes == 0 || part.bytes == 0 && len(f.kafka.heads) > 0 && f.kafka.heads[0] == k
	switch {
	case f.stuffed && !first:
	case f.version >= fetchWholeMessages:
		q.MaxBytes, q.Whole = min(own, left), first
	default:
		// Such a client takes a lone piece for a message that is too large for it, so only its own
		// limit may cut one.
		q.MaxBytes, q.Pieces = own, part.bytes == 0
	}
	return q
}

func (f *fetching) failKafka(part *fetchPart, r *fetchcache.Result) {
	f.setState(part.kafka, fetchcache.Full)
	if part.bytes > 0 {
		return // the client is told when it comes back for what follows
	}
	err := r.Err
	if errors.Is(err, kerr.UnknownTopicID) && f.version < fetchTopicID {
		err = kerr.UnknownTopicOrPartition
	}
	f.fail(part, err)
	if f.version >= fetchRecordBatches && errors.Is(err, kerr.OffsetOutOfRange) {
		part.out.LogStartOffset, part.out.LastStableOffset, part.out.HighWatermark = r.Start, r.Stable, r.End
	}
}

// tellKafka fills in what the response says of a partition in Kafka.
func (f *fetching) tellKafka(part *fetchPart) {
	k, out := part.kafka, &part.out
	out.LogStartOffset, out.LastStableOffset, out.HighWatermark = k.bounds.Start, k.bounds.Stable, k.bounds.End
	if part.bytes == 0 && k.state != fetchcache.AtEnd {
		// These may be old. librdkafka takes its own offset for the end of the log.
		if out.HighWatermark <= part.next {
			out.HighWatermark = -1
		}
		if out.LastStableOffset <= part.next {
			out.LastStableOffset = -1
		}
	}
	if part.bytes == 0 && k.state == fetchcache.AtEnd && part.next > part.offset && f.version < fetchRecordBatches {
		out.HighWatermark = part.offset // only control batches follow, which this client cannot get past
	}
	for _, t := range k.aborted {
		out.AbortedTransactions = append(out.AbortedTransactions, kmsg.FetchResponseTopicPartitionAbortedTransaction{ProducerID: t.Producer, FirstOffset: t.First})
	}
}
