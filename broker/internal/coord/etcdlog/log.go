package etcdlog

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

const (
	// maxTailBytes of stored records stay in memory for readers at the end, in addition to the
	// latest write.
	maxTailBytes = 512 << 10
	// maxUnstoredBytes bounds the records of a partition that wait for etcd.
	maxUnstoredBytes = 64 << 20
	// recordOverhead is the memory that a record takes besides its key and value.
	recordOverhead = 64
)

var (
	errClosed  = fmt.Errorf("this daemon no longer leads the partition: %w", kerr.NotLeaderForPartition)
	errBacklog = fmt.Errorf("earlier records still wait for etcd: %w", kerr.NotEnoughReplicas)
)

// Log is a partition in etcd, as its leader sees it during one lead. Its high watermark is what
// etcd has acknowledged.
type Log struct {
	w        *Writer
	lead     Lead // its Revision is guarded by mu
	maxBatch atomic.Int64

	lister chan struct{} // holds a token while a reader lists the records

	mu  sync.Mutex
	err error // why the log is closed

	// tail has a record for each offset from first to the end. Its elements never change.
	tail                     []coordkeys.Record
	first, watermark         int64
	tailBytes, unstoredBytes int
	progress                 time.Time // of the unstored records
	denied                   error     // of their latest write
	listing                  *listing  // of the records before the tail, or nil

	grown     map[int64]chan struct{} // by the offset that the watermark must pass
	followers map[*func()]bool

	confirmed    round
	confirmation chan struct{} // closed by the next one; may be nil
}

var _ partition.Partition = (*Log)(nil)

// Open reads a partition whose lead the caller has taken, and returns it for the caller to Close.
// It is closed already if the lead has ended, since it may then have the successor's records.
func (w *Writer) Open(ctx context.Context, lead Lead) (*Log, error) {
	l := &Log{w: w, lead: lead, lister: make(chan struct{}, 1), grown: map[int64]chan struct{}{}, followers: map[*func()]bool{}}
	found, err := l.list(ctx)
	if err != nil {
		return nil, err
	}
	l.listing, l.first, l.watermark = found, found.end, found.end
	l.SetMaxBatchBytes(MaxRecordBytes)
	w.mu.Lock()
	w.logs[l] = false
	w.mu.Unlock()
	if err := l.Confirm(ctx, l.Ticket()); err != nil && !l.Closed() {
		l.shut()
		return nil, err
	}
	return l, nil
}

// Append implements partition.Partition for a coordinator's batches. It does not wait for etcd.
// The records are stored in order, but many may take several transactions.
func (l *Log) Append(batches []byte) (partition.Appended, error) {
	records, err := decode(batches)
	if err != nil {
		return partition.Appended{}, fmt.Errorf("%w: %w", kerr.CorruptMessage, err)
	}
	l.mu.Lock()
	base, idle := l.end(), l.end() == l.watermark
	switch {
	case l.err != nil:
		err = l.err
	case idle:
		l.progress = time.Now()
	case l.unstoredBytes > maxUnstoredBytes || time.Since(l.progress) > l.w.opts.Patience:
		err = errBacklog
	}
	if err != nil {
		l.mu.Unlock()
		return partition.Appended{}, err
	}
	for i, r := range records {
		r.Offset, r.Epoch = base+int64(i), l.lead.Epoch
		l.tail = append(l.tail, r)
	}
	l.unstoredBytes += memory(records)
	l.mu.Unlock()
	if idle && len(records) > 0 { // otherwise stored does it
		l.w.schedule(l)
	}
	return partition.Appended{Base: base, Next: base + int64(len(records)), LogAppendTime: -1}, nil
}

// decode returns the records that a coordinator would load from batches. They share its memory.
func decode(batches []byte) (records []coordkeys.Record, err error) {
	for len(batches) > 0 {
		var b recordbatch.Batch
		if b, batches, err = recordbatch.Cut(batches); err != nil {
			return nil, err
		}
		if b.Attributes&(recordbatch.Control|recordbatch.Transactional) != 0 {
			continue
		}
		body, err := b.Records(recordbatch.MaxDecompressed)
		for r := (recordbatch.Record{}); err == nil && len(body) > 0; {
			body, err = r.Parse(body)
			records = append(records, coordkeys.Record{Offset: b.BaseOffset + int64(r.OffsetDelta), Epoch: b.LeaderEpoch,
				Time: b.FirstTimestamp + r.TimestampDelta, Key: r.Key, Value: r.Value})
		}
		if err != nil {
			return nil, fmt.Errorf("batch at offset %d: %w", b.BaseOffset, err)
		}
	}
	return records, nil
}

func memory(records []coordkeys.Record) (n int) {
	for i := range records {
		n += recordOverhead + records[i].Size()
	}
	return n
}

// end is End for callers that hold l.mu.
func (l *Log) end() int64 { return l.first + int64(len(l.tail)) }

// unstored returns the lead and the records above the watermark; none if the log is closed.
func (l *Log) unstored() (Lead, []coordkeys.Record) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return l.lead, nil
	}
	return l.lead, l.tail[l.watermark-l.first:]
}

// stored raises the watermark after a write that has left the state at a revision.
func (l *Log) stored(end, revision int64, sent round) {
	l.mu.Lock()
	if l.err != nil {
		l.mu.Unlock()
		return
	}
	for l.tailBytes > maxTailBytes {
		l.tailBytes -= memory(l.tail[:1])
		l.tail, l.first = l.tail[1:], l.first+1
	}
	size := memory(l.tail[l.watermark-l.first : end-l.first])
	l.tailBytes, l.unstoredBytes = l.tailBytes+size, l.unstoredBytes-size
	l.watermark, l.lead.Revision, l.progress = end, revision, time.Now()
	l.confirm(sent)
	l.notify()
	more := l.end() > end
	l.mu.Unlock()
	if more {
		l.w.schedule(l)
	}
}

// notify tells those who wait for the watermark. The caller holds l.mu.
func (l *Log) notify() {
	for offset, c := range l.grown {
		if offset < l.watermark || l.err != nil {
			close(c)
			delete(l.grown, offset)
		}
	}
	for f := range l.followers {
		(*f)()
	}
}

// depose closes a log whose lead has ended.
func (l *Log) depose() {
	l.shut()
	l.w.opts.Deposed()
}

// Close implements partition.Partition. Records above the watermark may or may not be stored.
func (l *Log) Close() error {
	l.shut()
	return nil
}

func (l *Log) shut() {
	l.w.mu.Lock()
	delete(l.w.logs, l)
	l.w.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.err, l.listing = errClosed, nil
	l.confirm(round{})
	l.notify()
}

// Closed reports whether the log was closed, or has found that its lead has ended.
func (l *Log) Closed() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err != nil
}

// Lead returns the log's lead, with the latest known revision.
func (l *Log) Lead() Lead {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lead
}

// Grown implements partition.Partition.
func (l *Log) Grown(offset int64) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.grown[offset]
	if c == nil {
		c = make(chan struct{})
		if offset < l.watermark || l.err != nil {
			close(c)
		} else {
			l.grown[offset] = c
		}
	}
	return c
}

// AwaitHighWatermark implements partition.Partition.
func (l *Log) AwaitHighWatermark(ctx context.Context, offset int64) error {
	if l.HighWatermark() < offset {
		select {
		case <-l.Grown(offset - 1):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if l.HighWatermark() < offset {
		return errClosed
	}
	return nil
}

// Follow implements partition.Partition.
func (l *Log) Follow(f func()) (stop func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.followers[&f] = true
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.followers, &f)
	}
}

// End implements partition.Partition.
func (l *Log) End() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.end()
}

// HighWatermark implements partition.Partition.
func (l *Log) HighWatermark() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.watermark
}

// SetMaxBatchBytes applies the topic's max.message.bytes, up to what etcd takes.
func (l *Log) SetMaxBatchBytes(n int) { l.maxBatch.Store(int64(n)) }

// MaxBatchBytes implements partition.Partition.
func (l *Log) MaxBatchBytes() int { return min(int(l.maxBatch.Load()), l.w.maxRecordBytes()) }

// LeaderEpoch implements partition.Partition.
func (l *Log) LeaderEpoch() int32 { return l.lead.Epoch }

// LatestEpoch implements partition.Partition. The records are in the registry, so none is newer than its epoch.
func (l *Log) LatestEpoch() int32 { return l.LeaderEpoch() }

// EpochEnd implements partition.Partition. No leader ever truncates the log, so a reader of
// any epoch may go on where it is.
func (l *Log) EpochEnd(epoch int32) (known int32, end int64) {
	if epoch < 0 || epoch > l.lead.Epoch {
		return -1, -1
	}
	return epoch, l.End()
}

// Start implements partition.Partition.
func (l *Log) Start() int64 { return 0 }

// Producers implements partition.Partition.
func (l *Log) Producers() []partition.Producer { return nil }

// DeleteRecords implements partition.Partition.
func (l *Log) DeleteRecords(int64) (int64, error) { return 0, kerr.PolicyViolation }
