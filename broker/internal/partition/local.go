package partition

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/storage"
)

// Local is a partition whose only replica is a log on this machine: the high
// watermark is what is on disk.
type Local struct {
	log     *storage.Log
	epoch   int32
	now     func() time.Time
	journal bool // it keeps what is appended until it has written it
	retired atomic.Pointer[kerr.Error]
	damaged func(*storage.CorruptionError)
	told    sync.Map // damage, by where it is
}

var _ Partition = (*Local)(nil)

// LocalOptions say where a Local is kept. Limits that are zero have the defaults
// of storage.Options, which explains them.
type LocalOptions struct {
	// Dir is the directory of this partition and nothing else. It is made if it is
	// not there. Two processes must not use it at once: the daemon locks the data
	// directory as a whole.
	Dir string

	// TopicID is whose partition it is. A directory made for another topic is
	// refused with a *storage.IdentityError. It cannot be zero.
	TopicID storage.TopicID

	// Journal, if it is set, makes appends durable in place of a sync of this
	// partition's log alone: see storage.Options. Number is that of the partition in
	// its topic, for the journal to know it by.
	Journal *storage.Journal
	Number  int32

	// LeaderEpoch is written into the batches that are appended. It must not be less
	// than that of any batch in the log. A log that may have lost records uses a later one.
	LeaderEpoch int32

	// Existed, MustExist, FirstOffset and Decoders are those of storage.Options.
	Existed     bool
	FirstOffset int64
	MustExist   bool
	Decoders    *storage.Decoders

	// FS is nil for the machine's own file system.
	FS storage.FS

	SegmentBytes   int64         // segment.bytes
	MaxBatchBytes  int           // max.message.bytes
	ProducerExpiry time.Duration // producer.id.expiration.ms
	VerifyAll      bool          // check every byte of the log at open

	// Settings are those of the topic, which Change can change.
	Settings Settings

	// After is the partition whose disk had failed, closed, in whose place this one is
	// opened; nil if there is none.
	After *Local

	// Decompress is nil for storage.Decompress.
	Decompress storage.Decompressor

	// Now is nil for the machine's clock. It dates appends and markers, and expires producers.
	Now func() time.Time

	Listener storage.Listener

	// Damaged is told of damage that a client met, once for each place; it may be nil.
	Damaged func(*storage.CorruptionError)
}

// Settings are those of a topic, as its partitions take them.
type Settings struct {
	Log func(*storage.Options) // sets those that Log.Change can change; nil for none
}

// OpenLocal opens the partition in a directory and repairs what a crash has left;
// what was done is in the Recovery, for the caller to log. Damage that cannot be
// repaired without losing acknowledged records is a *storage.CorruptionError.
func OpenLocal(opts LocalOptions) (*Local, storage.Recovery, error) {
	if opts.TopicID == (storage.TopicID{}) {
		return nil, storage.Recovery{}, fmt.Errorf("open partition %s: a topic id is required", opts.Dir)
	}
	if opts.LeaderEpoch < 0 {
		return nil, storage.Recovery{}, fmt.Errorf("open partition %s: leader epoch %d is negative", opts.Dir, opts.LeaderEpoch)
	}
	if opts.FS == nil {
		opts.FS = storage.OS{}
	}
	if opts.Now == nil {
		opts.Now = time.Now
	}
	if err := storage.EnsureIdentity(opts.FS, opts.Dir, opts.TopicID); err != nil {
		return nil, storage.Recovery{}, err
	}
	options := storage.Options{
		FS:             opts.FS,
		SegmentBytes:   opts.SegmentBytes,
		MaxBatchBytes:  opts.MaxBatchBytes,
		ProducerExpiry: opts.ProducerExpiry,
		VerifyAll:      opts.VerifyAll,
		Journal:        opts.Journal,
		JournalID:      storage.JournalID{Topic: opts.TopicID, Partition: opts.Number},
		Decompress:     opts.Decompress,
		Decoders:       opts.Decoders,
		LeaderEpoch:    opts.LeaderEpoch,
		Existed:        opts.Existed,
		MustExist:      opts.MustExist,
		FirstOffset:    opts.FirstOffset,
		Listener:       opts.Listener,
	}
	if opts.Settings.Log != nil {
		opts.Settings.Log(&options)
	}
	if opts.After != nil {
		options.After = opts.After.log
	}
	log, recovery, err := storage.Open(opts.Dir, options, opts.Now().UnixMilli())
	if err != nil {
		return nil, recovery, err
	}
	p := &Local{log: log, epoch: log.LeaderEpoch(), now: opts.Now, journal: opts.Journal != nil, damaged: opts.Damaged}
	return p, recovery, nil
}

// Change takes in other settings of the topic while the partition is used.
func (p *Local) Change(s Settings) error {
	if s.Log == nil {
		return nil
	}
	return p.log.Change(s.Log)
}

// Append implements Partition.
func (p *Local) Append(batches []byte) (Appended, error) {
	return p.appended(p.log.Append(batches, p.epoch, p.now().UnixMilli()))
}

func (p *Local) appended(stored storage.Appended, err error) (Appended, error) {
	if err != nil {
		return Appended{}, p.forClient(err)
	}
	at := Appended{Base: stored.Base, Next: stored.Next, LogAppendTime: -1, Duplicate: stored.Duplicate, Free: !p.journal}
	if stored.LogAppendTime > 0 {
		at.LogAppendTime = stored.LogAppendTime
	}
	return at, nil
}

// Read implements Partition.
func (p *Local) Read(offset int64, maxBytes int) ([]byte, error) {
	b, err := p.log.Read(offset, p.log.Durable(), maxBytes)
	return b, p.forClient(err)
}

// Region implements Partition.
func (p *Local) Region(offset int64, maxBytes int) (Region, error) {
	r, err := p.log.Region(offset, maxBytes)
	if r == nil {
		return nil, p.forClient(err)
	}
	return r, nil
}

// AwaitHighWatermark implements Partition.
func (p *Local) AwaitHighWatermark(ctx context.Context, offset int64) error {
	return p.forClient(p.log.AwaitDurable(ctx, offset))
}

// WillAwait tells p that an append is acknowledged only after AwaitHighWatermark, which
// saves a Local syncs; see [storage.Log.WillAwait].
func WillAwait(p Partition, a Appended) {
	if local, ok := p.(*Local); ok {
		local.log.WillAwait(a.Base, a.Next)
	}
}

// DelaySyncs is [storage.Log.DelaySyncs] for a Local, and does nothing for other partitions.
func DelaySyncs(p Partition) (resume func()) {
	if local, ok := p.(*Local); ok {
		return local.log.DelaySyncs()
	}
	return func() {}
}

// Grown implements Partition. All that wait for the same offset share a channel.
func (p *Local) Grown(offset int64) <-chan struct{} { return p.log.DurablePast(offset) }

// Follow implements Partition.
func (p *Local) Follow(f func()) (stop func()) { return p.log.Follow(f) }

// OffsetForTime implements Partition.
func (p *Local) OffsetForTime(ts int64) (TimedOffset, bool, error) {
	at, ok, err := p.log.OffsetForTime(ts)
	return TimedOffset(at), ok, p.forClient(err)
}

// MaxTimestamp implements Partition. Records without a timestamp (-1) do not count.
func (p *Local) MaxTimestamp() (TimedOffset, bool, error) {
	at, ok, err := p.log.MaxTimestamp()
	return TimedOffset(at), ok, p.forClient(err)
}

// DeleteRecords implements Partition.
func (p *Local) DeleteRecords(offset int64) (int64, error) {
	if offset == -1 {
		offset = p.log.Durable()
	}
	start, err := p.log.DeleteRecords(offset)
	return start, p.forClient(err)
}

// Start implements Partition.
func (p *Local) Start() int64 { return p.log.Start() }

// End implements Partition.
func (p *Local) End() int64 { return p.log.End() }

// HighWatermark implements Partition.
func (p *Local) HighWatermark() int64 { return p.log.Durable() }

// Size is how many bytes of the log are on disk, indexes left out.
func (p *Local) Size() int64 { return p.log.Size() }

// Failure is why the partition does not take appends any more; nil while it does.
func (p *Local) Failure() error { return p.log.Failure() }

// Trouble is why the disk takes no appends at this moment; nil while it does.
func (p *Local) Trouble() error { return p.log.Trouble() }

// MustReopen is why the partition has to be closed and opened again: its disk has failed, or
// has cut off a compaction, without which nothing can be removed. It is nil while it need not be.
func (p *Local) MustReopen() error { return p.log.MustReopen() }

// TryDisk looks whether a disk in trouble takes writes again. After nil a partition whose
// disk was full goes on; one that has failed is to be closed and opened again.
func (p *Local) TryDisk() error { return p.log.TryDisk() }

// LeaderEpoch implements Partition.
func (p *Local) LeaderEpoch() int32 { return p.epoch }

// MaxBatchBytes implements Partition.
func (p *Local) MaxBatchBytes() int { return p.log.MaxBatchBytes() }

// LatestEpoch is the leader epoch that was written last, -1 if there is none. Where
// it is above LeaderEpoch nothing can be appended.
func (p *Local) LatestEpoch() int32 { return p.log.LatestEpoch() }

// Close implements Partition.
func (p *Local) Close() error { return p.log.Close() }

// Retire closes the partition because the broker is not to serve it any more.
// Whoever still uses it or waits for it is told why: it moved, or its topic is gone.
// With drop nothing is made durable, since the log is about to be removed.
func (p *Local) Retire(why *kerr.Error, drop bool) error {
	p.retired.Store(why)
	if drop {
		return p.log.Drop()
	}
	return p.log.Close()
}

// forClient puts into an error of the log the Kafka error that a client is told,
// unless one is there. The end of a context stays what it is: only the caller
// knows which of its time limits that was.
func (p *Local) forClient(err error) error {
	if err == nil || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	if _, ok := errors.AsType[*kerr.Error](err); ok {
		return err
	}
	if damage, ok := errors.AsType[*storage.CorruptionError](err); ok {
		place := [2]int64{damage.Segment, damage.Position}
		if _, told := p.told.LoadOrStore(place, nil); !told && p.damaged != nil {
			p.damaged(damage)
		}
		return fmt.Errorf("%w: %w", kerr.CorruptMessage, err)
	}
	if errors.Is(err, storage.ErrClosed) {
		if why := p.retired.Load(); why != nil {
			return fmt.Errorf("%w: %w", why, err)
		}
		// The broker stops: clients look for it anew.
		return fmt.Errorf("%w: %w", kerr.NotLeaderForPartition, err)
	}
	return fmt.Errorf("%w: %w", kerr.KafkaStorageError, err)
}
