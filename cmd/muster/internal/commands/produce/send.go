package produce

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/cmd/muster/internal/records"
	"github.com/muster-io/muster/cmd/muster/internal/waits"
	"github.com/muster-io/muster/internal/base/safetext"
)

// anyPartition is the partition of a record for which the client chooses one.
const anyPartition = -1

// A sender writes lines in the rounds of round.go. One goroutine calls its methods.
type sender struct {
	client *kgo.Client
	topic  *topic
	sent   *waits.SentLines
	fail   context.CancelCauseFunc // ends the command at once

	partitioner partitioner
	placing     atomic.Pointer[kgo.Record] // is the record that waits for its partition, or nil
	placed      chan placement             // has the outcome for that record

	mu     sync.Mutex
	rounds *rounds
}

type placement struct {
	partition int32
	err       error
}

func newSender(t *topic) *sender {
	s := &sender{topic: t, sent: waits.NewSentLines(t.name), placed: make(chan placement, 1), rounds: newRounds()}
	// These are the arguments of the client's default.
	s.partitioner.usual = kgo.UniformBytesPartitioner(64<<10, true, true, nil).ForTopic(t.name).(kgo.TopicBackupPartitioner)
	return s
}

// options are those that the sender needs of its client. The rounds limit the batches.
func (s *sender) options() []kgo.Opt {
	return []kgo.Opt{
		kgo.DefaultProduceTopic(s.topic.name),
		kgo.ManualFlushing(),
		kgo.MaxBufferedRecords(maxRoundRecords),
		kgo.ProducerBatchMaxBytes(records.MaxLine + firstBatchBytes),
		kgo.ProducerBatchCompression(kgo.NoCompression()), // a plain install of many clients cannot read the default, snappy
		kgo.RecordPartitioner(&s.partitioner),
		kgo.WithHooks(s.sent, s),
	}
}

// send adds l to a round. It first ends the current round if that is full.
func (s *sender) send(ctx context.Context, l line) error {
	s.mu.Lock()
	hasRoom := s.rounds.hasRoom(l)
	s.mu.Unlock()
	if !hasRoom {
		if err := s.endRound(ctx); err != nil {
			return err
		}
	}
	size, wanted := l.wireBytes(), l.Partition
	s.sent.Add(l.Record, l.number)
	s.placing.Store(l.Record)
	s.client.Produce(ctx, l.Record, func(_ *kgo.Record, err error) { s.noteOutcome(l, err) })
	// Only the first record waits here, while the client looks the topic up.
	var p placement
	select {
	case p = <-s.placed:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if p.err != nil {
		s.sent.Refuse(l.Record)
		if n := s.partitioner.count.Load(); n > 0 && wanted >= n {
			return fmt.Errorf("line %d: partition %d: topic %s has %s", l.number, wanted, s.topic.name, safetext.Count(n, "partition"))
		}
		return s.topic.explain(ctx, l, p.err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rounds.add(p.partition, size)
	return nil
}

// OnProduceRecordPartitioned implements kgo.HookProduceRecordPartitioned.
func (s *sender) OnProduceRecordPartitioned(r *kgo.Record, _ int32) {
	if s.placing.CompareAndSwap(r, nil) {
		s.placed <- placement{partition: r.Partition}
	}
}

func (s *sender) noteOutcome(l line, err error) {
	if s.placing.CompareAndSwap(l.Record, nil) {
		s.placed <- placement{err: err}
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case err == nil:
		s.sent.Acknowledge(l.Record)
		s.rounds.noteWritten(l)
	case isRefusal(err) || errors.Is(err, kgo.ErrAborting):
		s.sent.Refuse(l.Record)
		s.rounds.noteUnwritten(l, err)
	default:
		s.fail(s.topic.explainFailure(l, err))
	}
}

func (s *sender) hasUnwritten() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.rounds.unwritten) > 0
}

// endRound returns when all lines so far are acknowledged, or at the first that cannot be written.
func (s *sender) endRound(ctx context.Context) error {
	for {
		finish := s.client.Flush
		if s.hasUnwritten() { // the client may hold later lines of that partition, which must not overtake
			finish = s.client.AbortBufferedRecords
		}
		if finish(ctx) != nil || ctx.Err() != nil {
			return context.Cause(ctx)
		}
		s.mu.Lock()
		again, refused := s.rounds.end()
		s.mu.Unlock()
		switch {
		case refused != nil && refused.overtaken:
			return fmt.Errorf("line %d: its batch was refused, and a later line is already in its partition: %w", refused.number, refused.err)
		case refused != nil:
			return s.topic.explain(ctx, refused.line, refused.err)
		case len(again) == 0:
			return nil
		}
		for _, l := range again {
			if err := s.send(ctx, l); err != nil {
				return err
			}
		}
	}
}

// tryRound is endRound for a pause in the input. It leaves the round open if a partition is slow, so that
// a daemon that is down does not hold up the lines for the others.
func (s *sender) tryRound(ctx context.Context) (ended bool, _ error) {
	patient, cancel := context.WithTimeout(ctx, slowPartition)
	defer cancel()
	if !s.hasUnwritten() && s.client.Flush(patient) != nil {
		return false, context.Cause(ctx)
	}
	return true, s.endRound(ctx)
}

// A partitioner keeps the partition of a record that has one. The client sets it, so a record that comes
// again stays in its partition.
type partitioner struct {
	usual kgo.TopicBackupPartitioner
	count atomic.Int32 // of the topic's partitions, once a record has named one
}

var _ kgo.TopicBackupPartitioner = (*partitioner)(nil)

func (p *partitioner) ForTopic(string) kgo.TopicPartitioner { return p }

func (p *partitioner) RequiresConsistency(r *kgo.Record) bool {
	return r.Partition != anyPartition || p.usual.RequiresConsistency(r)
}

// Partition is not called, because the client prefers PartitionByBackup.
func (p *partitioner) Partition(r *kgo.Record, _ int) int { return int(r.Partition) }

func (p *partitioner) PartitionByBackup(r *kgo.Record, n int, backup kgo.TopicBackupIter) int {
	if r.Partition == anyPartition {
		return p.usual.PartitionByBackup(r, n, backup)
	}
	p.count.Store(int32(n))
	return int(r.Partition)
}
