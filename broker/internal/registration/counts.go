package registration

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/muster-io/muster/internal/base/monitor"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/registry"
)

// countsRetry is the delay after a failed write of counts.
const countsRetry = 2 * time.Second

// count is the number of a topic's partitions on this broker. The create revision of the
// topic's record tells topics of the same name apart.
type count struct {
	partitions int32
	topic      int64
}

// SetCount sets the number of a topic's partitions on this broker; 0 deletes the count.
// record is the create revision of the topic's record.
func (r *Registration) SetCount(topic string, partitions int32, record int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := count{partitions, record}
	if partitions == 0 {
		c = count{}
	}
	if r.counts[topic] == c {
		return
	}
	r.counts[topic] = c
	if partitions == 0 {
		delete(r.counts, topic)
	}
	r.dirty[topic] = true
	r.wake()
}

func (r *Registration) wake() {
	pause.Signal(r.kick)
}

// Run writes changed partition counts and closed logs until ctx ends. Call it after Register.
func (r *Registration) Run(ctx context.Context) {
	retry := time.NewTimer(time.Hour)
	defer retry.Stop()
	beat := time.NewTicker(monitor.BeatInterval)
	defer beat.Stop()
	for {
		r.Pulse.Beat()
		select {
		case <-ctx.Done():
			return
		case <-beat.C:
			continue
		case <-r.kick:
		case <-retry.C:
		}
		errClosed := r.writeClosed(ctx, r.announced().Session())
		r.opts.Failures.Note(retrylog.Work("telling the other daemons which logs are closed"), errClosed, time.Now())
		errCounts := r.writeCounts(ctx, r.announced().Session())
		r.opts.Failures.Note(retrylog.Work("writing the counts of partitions"), errCounts, time.Now())
		if errClosed != nil || errCounts != nil {
			retry.Reset(countsRetry)
		}
	}
}

// writeCounts updates /brokers/topics/<topic>/<id>. Each write is conditional on the
// topic's record, so that a deletion leaves no count behind.
func (r *Registration) writeCounts(ctx context.Context, s *registry.Session) error {
	r.mu.Lock()
	topics := slices.Collect(maps.Keys(r.dirty))
	keys := len(r.counts)
	r.mu.Unlock()
	batch := registry.MaxNested
	limited, cancel := context.WithTimeout(ctx, CallTimeout)
	defer cancel()
	if registry.NeedsShortTxns(limited, r.opts.Store, keys) {
		batch = min(batch, registry.MaxLeasePuts(keys))
	}
	for part := range slices.Chunk(topics, batch) {
		if !s.Alive() {
			return nil // the next session writes them
		}
		r.Pulse.Beat() // all batches together may take minutes
		if err := r.writeCountBatch(ctx, s, part); err != nil {
			return err
		}
	}
	return nil
}

func (r *Registration) writeCountBatch(ctx context.Context, s *registry.Session, topics []string) error {
	ctx, cancel := context.WithTimeout(ctx, CallTimeout)
	defer cancel()
	root, id := r.opts.Root, r.opts.BrokerID
	var t registry.Txn
	wrote := make(map[string]count, len(topics))
	r.mu.Lock()
	for _, topic := range topics {
		c, there := r.counts[topic]
		wrote[topic] = c
		op := registry.Delete(root.TopicBroker(topic, id))
		if there {
			op = registry.Nested(registry.Txn{
				If:   []registry.Cond{registry.CreatedAt(root.Topic(topic), c.topic)},
				Then: []registry.Op{registry.Put(root.TopicBroker(topic, id), strconv.AppendInt(nil, int64(c.partitions), 10), s.Lease())},
			})
		}
		t.Then = append(t.Then, op)
	}
	r.mu.Unlock()
	if _, err := r.opts.Store.Txn(ctx, t); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for topic, c := range wrote {
		if s.Alive() && r.counts[topic] == c {
			delete(r.dirty, topic)
		}
	}
	return nil
}
