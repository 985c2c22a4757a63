package groupapi

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/registry"
)

// A probe fetches from a reader's offset to learn whether any record is left for it. Kafka has no
// other way to tell that. A daemon tells it, except for aborted records before an open transaction.
const (
	// probeAfter is how long an offset must stand before a poll probes it. Most readers commit sooner.
	probeAfter = 7 * time.Second
	// nearEnd is how far from the end an offset may be for a single look to probe it in Kafka.
	nearEnd = 1000
	// The limits of one call: offsets, and bytes of each fetch.
	maxProbes  = 200
	probeBytes = 256 << 10
	// probeWait lets a daemon fetch from Kafka.
	probeWait = 500 * time.Millisecond
)

// Probes remembers what [Client.Ends] has read of logs, so that it reads nothing twice. The zero
// value is ready. It is not safe for concurrent use.
type Probes struct {
	recent, older map[position]*probed
}

// Sweep forgets the offsets that no reader has had since the last Sweep. Call it after each poll
// of all readers.
func (m *Probes) Sweep() { m.recent, m.older = nil, m.recent }

type position struct {
	registry.TopicPartition
	offset int64
}

// probed is what is known to follow a position.
type probed struct {
	position
	first     time.Time // when a reader first had it
	tried     time.Time
	next      int64 // only markers and aborted records precede it
	hasRecord bool  // at next
	stable    int64
	open      *OpenTransaction // in Kafka, at next
}

// probe completes e for the readers that may have nothing to read although they seem behind.
// It fails with client.ErrUnprobed if its share of the caller's time runs out.
func (c *Client) probe(ctx context.Context, e Ends, inKafka bool, readers func(registry.TopicPartition) []int64, memory *Probes) (err error) {
	doubtful := map[position]bool{}
	logs := maps.Keys(e.tails)
	if inKafka {
		logs = maps.Keys(e.Offsets)
	}
	for p := range logs {
		for _, offset := range readers(p) {
			lag := e.Lag(p, offset)
			open, first := e.Open(p)
			beforeOpen := open != nil && open.Age >= probeAfter && offset < first && !e.Waits(p, offset)
			if beforeOpen || inKafka && lag > 0 && (memory != nil || lag <= nearEnd) {
				doubtful[position{p, offset}] = true
			}
		}
	}
	now, wait := time.Now(), probeAfter
	if memory == nil {
		memory, wait = new(Probes), 0
	}
	list := memory.recall(now, e, doubtful)
	due := slices.DeleteFunc(slices.Clone(list), func(r *probed) bool {
		return r.hasRecord || r.next >= e.Offsets[r.TopicPartition] || now.Sub(r.first) < wait
	})
	slices.SortFunc(due, func(a, b *probed) int {
		return cmp.Or(a.tried.Compare(b.tried), cmp.Compare(e.Offsets[a.TopicPartition]-a.next, e.Offsets[b.TopicPartition]-b.next))
	})
	if len(due) > 0 {
		err = c.advance(ctx, now, e, due[:min(len(due), maxProbes)])
	}
	for _, r := range list {
		e.addProbed(now, r)
	}
	return err
}

// recall returns the entry of each position.
func (m *Probes) recall(now time.Time, e Ends, positions map[position]bool) (list []*probed) {
	for at := range positions {
		r := cmp.Or(m.recent[at], m.older[at])
		if r == nil || r.next > e.Offsets[at.TopicPartition] { // the log may have been replaced
			r = &probed{position: at, first: now, next: at.offset}
		}
		if m.recent == nil {
			m.recent = map[position]*probed{}
		}
		m.recent[at], list = r, append(list, r)
	}
	return list
}

func (e Ends) addProbed(now time.Time, r *probed) {
	t, end := e.tails[r.TopicPartition], e.Offsets[r.TopicPartition]
	if r.next == r.offset && r.open == nil {
		return
	}
	if t == nil {
		t = &tail{stable: end, recordsEnd: end, unread: map[int64]int64{}, drained: map[int64]bool{}}
		e.tails[r.TopicPartition] = t
	}
	if r.open != nil && (t.open == nil || r.open.Since.Before(t.open.Since)) {
		t.stable, t.open = r.next, new(*r.open)
		t.open.Age = now.Sub(t.open.Since)
	}
	t.unread[r.offset], t.drained[r.offset] = max(t.unread[r.offset], r.next-r.offset), r.next >= t.stable
}

// advance reads on for each entry, until it finds a record or the last stable offset. A failure
// leaves the rest of the entry's log counted as lag.
func (c *Client) advance(ctx context.Context, now time.Time, e Ends, list []*probed) error {
	ctx, cancel := context.WithTimeout(ctx, client.Patience(ctx))
	defer cancel()
	byLog := map[registry.TopicPartition][]*probed{}
	for _, r := range list {
		byLog[r.TopicPartition] = append(byLog[r.TopicPartition], r)
	}
	partitions := slices.Collect(maps.Keys(byLog))
	stable, errStable := c.StableEnds(ctx, partitions)
	var silent atomic.Bool
	noteSilence := func(err error) {
		if _, answered := errors.AsType[*kerr.Error](err); err != nil && !answered && !errors.Is(err, errors.ErrUnsupported) {
			silent.Store(true)
		}
	}
	noteSilence(errStable)
	work, m := c.leaders(ctx, partitions, map[registry.TopicPartition]error{})
	askEach(ctx, c, work, func(b *client.Broker, led []registry.TopicPartition) (bool, error) {
		slices.SortFunc(led, func(p, q registry.TopicPartition) int { return byLog[p][0].tried.Compare(byLog[q][0].tried) })
		for _, p := range led {
			end, known := stable[p]
			for _, r := range byLog[p] {
				if ctx.Err() != nil { // the next call begins with the rest
					return false, ctx.Err()
				}
				r.tried = now
				for moved := true; moved && !r.hasRecord && r.next < end; {
					var err error
					moved, err = r.fetch(ctx, b, m.Topics[p.Topic].TopicID)
					noteSilence(err)
				}
				switch {
				case !known:
				case r.next != end || end >= e.Offsets[p] || e.tails[p] != nil:
					r.open = nil
				case r.open == nil || r.stable != end:
					r.stable, r.open = end, &OpenTransaction{ProducerID: producerAt(ctx, b, p, end), Since: now, InKafka: true}
				}
			}
		}
		return true, nil
	}, func(_ []registry.TopicPartition, _ bool, err error) { noteSilence(err) })
	if silent.Load() {
		return client.ErrUnprobed
	}
	return nil
}

// fetch moves next past the markers and aborted batches of one fetch, and reports whether it has moved.
func (r *probed) fetch(ctx context.Context, b *client.Broker, topicID [16]byte) (bool, error) {
	from := r.next
	res, err := probeRequest(r.TopicPartition, topicID, from).RequestWith(ctx, b)
	if err != nil || len(res.Topics) != 1 || len(res.Topics[0].Partitions) != 1 {
		return false, err
	}
	got := &res.Topics[0].Partitions[0]
	// An offset outside the log, or a missing right, is not worth another attempt.
	r.hasRecord = got.ErrorCode != 0 && !kerr.IsRetriable(kerr.ErrorForCode(got.ErrorCode))
	aborts := client.NewAborts(got.AbortedTransactions)
	var h recordbatch.Header
	for data := got.RecordBatches; !r.hasRecord && h.Parse(data) == nil; data = data[min(h.Size(), int64(len(data))):] {
		aborted := aborts.Step(&h)
		r.hasRecord = !aborted && h.Attributes&recordbatch.Control == 0 && h.NumRecords > 0
		if !r.hasRecord {
			r.next = max(r.next, h.Next())
		}
	}
	return r.next > from, nil
}

// producerAt returns the producer whose open transaction holds a log at an offset.
func producerAt(ctx context.Context, b *client.Broker, p registry.TopicPartition, offset int64) int64 {
	req := &kmsg.DescribeProducersRequest{Topics: []kmsg.DescribeProducersRequestTopic{{Topic: p.Topic, Partitions: []int32{p.Number}}}}
	res, err := req.RequestWith(ctx, b)
	if err != nil || len(res.Topics) != 1 || len(res.Topics[0].Partitions) != 1 {
		return noProducer
	}
	for _, producer := range res.Topics[0].Partitions[0].ActiveProducers {
		if first := producer.CurrentTxnStartOffset; first >= 0 && first <= offset { // retention may have passed it
			return producer.ProducerID
		}
	}
	return noProducer
}
