package storage

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
)

// Log is the log of one partition. It is safe for concurrent use.
//
// Locks, in the order in which they are taken:
//
//	mu      appends, one at a time; held while bytes go to the system
//	diskMu  syncs of the active segment, one at a time: of two at once, only one
//	        would be told of an error, and the other would believe that all is well
//	viewMu  storing the view
//
// Readers take neither: they work on the view, which is replaced as a whole.
type Log struct {
	dir     string
	opts    Options                 // as opened: of those that can change only the first values
	current atomic.Pointer[Options] // written under mu

	mu        sync.Mutex // guards what follows
	active    *segment
	position  int64 // where the next byte goes in the active segment
	tail      tail
	aborts    []Aborted // whose markers are in the active segment; views share it
	producers *producers
	epochs    epochs
	minEpoch  minEpoch
	gapEnd    int64 // see GapEnd
	closed    bool
	announced int64 // all below is synced, being synced, or covered by WillAwait

	end     atomic.Int64 // written under mu
	diskMu  sync.Mutex
	synced  atomic.Int64 // all below is durable in the log's own files; written under diskMu
	settled atomic.Int64 // base of a segment; all before it is durable, and its name; likewise
	// Where the synced offset is in the settled segment; and the segments from there on after
	// a sync has failed, until they are cut. Both under diskMu.
	syncedAt int64
	unsynced []*segment
	viewMu   sync.Mutex
	view     atomic.Pointer[view]
	durable  *watermark

	kick     chan struct{} // something is there to be synced
	nextSync chan struct{} // closed after the next sync, or nil if nobody has asked; under mu
	delays   atomic.Int32  // callers of DelaySyncs that have not resumed
	syncDone chan struct{} // the syncer has ended

	compaction compaction
	full       atomic.Pointer[error] // why the last append found no room; nil if it did
	refused    atomic.Int64          // bytes of the last append that found no room
	began      atomic.Int64          // milliseconds: when the first batch came into the active segment
	written    atomic.Int64          // milliseconds: when the last one came

	bookmarks bookmarks // of regions

	startMu sync.Mutex   // one DeleteRecords at a time
	start   atomic.Int64 // the first offset that can be read; written under startMu

	flushTimer *time.Timer // for a flush policy or buffered appends; with flushDue under mu
	flushDue   bool        // the timer is running
	in         inJournal   // only with a journal
}

// view is what readers may see: all below the durable offset.
type view struct {
	readers  *readerGate // who uses the files of the segments
	segments []*segment  // in order; the last is the active one
	durable  int64
	position int64 // of the durable offset in the active segment
	index    memoryEntries[indexEntry]
	times    memoryEntries[timeEntry]
	latest   timeEntry

	transactions *transactionView // nil if the log has had none
}

// Options of a log. The zero value of each field means its default.
type Options struct {
	// FS is where the files are; nil for the machine's own file system.
	FS FS

	// SegmentBytes is segment.bytes: a segment that would grow beyond it is sealed.
	// Small segments waste files, large ones make the scan after a crash long (about
	// one second for each GiB). At most 1 GiB, which is also the default.
	SegmentBytes int64

	// IndexIntervalBytes is index.interval.bytes: how many bytes of batches lie
	// between two entries of the indexes. 4096 by default.
	IndexIntervalBytes int64

	// MaxBatchBytes is max.message.bytes: a larger batch is refused.
	MaxBatchBytes int

	// FlushMessages and FlushAfter are a flush policy, flush.messages and flush.ms: with
	// FlushMessages above 1 records are acknowledged before they are synced, which happens
	// after so many records, and so long after the first of them. Zero means at once, and
	// FlushAfter never. With a Journal there is none.
	FlushMessages int64
	FlushAfter    time.Duration

	// Compression is nil where batches stay as their producers compressed them.
	Compression *Compression
	Times       Times

	// ProducerExpiry is how long a silent producer is remembered; 7 days by default.
	ProducerExpiry time.Duration

	// MaxProducers is how many producers are remembered, and how many transactions can be
	// open; 100,000 by default.
	MaxProducers int

	// VerifyAll checks every byte of every segment at open. Without it segments
	// before the newest are checked at their ends, as they were synced as a whole;
	// damage inside one is then found by whoever reads it.
	VerifyAll bool

	// Compacted is cleanup.policy=compact: records without a key are refused.
	Compacted bool

	// Journal, if it is set, makes appends durable in place of a sync of the log's own.
	// It must be open as long as the log is. JournalID is whose log it is: no two of
	// those open may have the same.
	Journal   *Journal
	JournalID JournalID

	// Decompress replaces the package's own, which see.
	Decompress Decompressor

	// Decoders should be shared by the logs of a process; nil gives the log its own.
	Decoders *Decoders

	// LeaderEpoch is the latest epoch that clients know; see Log.LeaderEpoch. Existed says
	// that they may have read the log, so that a missing log counts as a loss.
	LeaderEpoch int32
	Existed     bool
	// MustExist makes Open fail with ErrMissing instead of beginning a new log, or of opening one
	// that has replaced a missing log after LeaderEpoch.
	MustExist bool
	// FirstOffset is the offset of the first record, if Open begins a new log. The log starts at 0 all the
	// same, with a gap like one of compaction. So a fetch from any smaller offset gets that record.
	FirstOffset int64

	// After is the failed log, closed, in whose place this one is opened: what that one
	// refused or lost of a producer has to come first.
	After *Log

	Listener Listener
}

const (
	// Positions in Kafka's index are 32 bits, and its tools read them as signed:
	// 1 GiB leaves room for the batch that makes a segment full.
	maxSegmentBytes = 1 << 30

	// tryBytes is what a disk has to take before it passes for one that has room again.
	tryBytes = 64 << 10

	defaultIndexInterval  = 4096
	defaultProducerExpiry = 7 * 24 * time.Hour
)

func (o Options) withDefaults() (Options, error) {
	if o.FS == nil {
		o.FS = OS{}
	}
	if o.SegmentBytes == 0 {
		o.SegmentBytes = maxSegmentBytes
	}
	if o.IndexIntervalBytes == 0 {
		o.IndexIntervalBytes = defaultIndexInterval
	}
	if o.MaxBatchBytes == 0 {
		o.MaxBatchBytes = DefaultMaxBatchBytes
	}
	if o.ProducerExpiry == 0 {
		o.ProducerExpiry = defaultProducerExpiry
	}
	if o.MaxProducers == 0 {
		o.MaxProducers = maxProducers
	}
	if o.Decoders == nil {
		o.Decoders = new(Decoders)
	}
	switch {
	case o.SegmentBytes < headerSize || o.SegmentBytes > maxSegmentBytes:
		return o, fmt.Errorf("segment.bytes is %d: it must be %d to %d", o.SegmentBytes, headerSize, maxSegmentBytes)
	case o.IndexIntervalBytes < 0:
		return o, fmt.Errorf("index.interval.bytes is %d: it cannot be negative", o.IndexIntervalBytes)
	case o.MaxBatchBytes < headerSize || o.MaxBatchBytes > maxSegmentBytes:
		return o, fmt.Errorf("max.message.bytes is %d: it must be %d to %d", o.MaxBatchBytes, headerSize, maxSegmentBytes)
	case o.FlushMessages < 0 || o.FlushAfter < 0:
		return o, fmt.Errorf("flush.messages is %d, flush.ms %s: they cannot be negative", o.FlushMessages, o.FlushAfter)
	case o.ProducerExpiry < 0 || o.MaxProducers < 0 || o.MaxProducers > maxProducers:
		return o, fmt.Errorf("producers expire after %s, at most %d: it must be positive, at most %d",
			o.ProducerExpiry, o.MaxProducers, maxProducers)
	}
	return o, nil
}

// Open opens the log in dir, which is made if it is not there, and repairs what a
// crash has left. now (milliseconds since 1970) is when producers found in the log
// count as seen. A *CorruptionError means that acknowledged records are damaged.
func Open(dir string, opts Options, now int64) (*Log, Recovery, error) {
	opts, err := opts.withDefaults()
	if err != nil {
		return nil, Recovery{}, fmt.Errorf("open log %s: %w", dir, err)
	}
	if err := opts.FS.MkdirAll(dir); err != nil {
		return nil, Recovery{}, fmt.Errorf("make log directory %s: %w", dir, err)
	}
	o := opener{fs: opts.FS, dir: dir, opts: opts, now: now}
	l, err := o.open()
	if err != nil {
		return nil, o.recovery, errors.Join(err, o.abandon())
	}
	if err := l.joinJournal(o.incarnation); err != nil {
		return nil, o.recovery, errors.Join(fmt.Errorf("open log %s: %w", dir, err), o.abandon())
	}
	if opts.After != nil {
		l.opts.After = nil // it is done with
		opts.After.mu.Lock()
		l.producers.succeed(opts.After.producers, l.End(), opts.After.Durable())
		opts.After.mu.Unlock()
	}
	if o.loss != "" {
		tell(opts.Listener.Lost, o.loss)
	}
	tell(opts.Listener.Recovered, o.recovery)
	if opts.Journal == nil {
		go l.syncLoop()
	} else {
		close(l.syncDone)
	}
	return l, o.recovery, nil
}

// Change changes options of a log that is in use: those that are settings of topics. FS,
// Journal, Decompress and Listener stay what they are.
func (l *Log) Change(change func(*Options)) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return ErrClosed
	}
	before := l.current.Load()
	next := *before
	change(&next)
	next, err := next.withDefaults()
	switch {
	case err != nil:
	case next.flushesLater() && !before.flushesLater():
		err = writeRecoveryPoint(l.opts.FS, l.dir, l.settled.Load())
	case !next.flushesLater() && before.flushesLater():
		if err = l.syncActive(); err == nil {
			err = removeRecoveryPoint(l.opts.FS, l.dir)
		}
	}
	if err != nil {
		return fmt.Errorf("change the settings of log %s: %w", l.dir, err)
	}
	l.current.Store(&next)
	if before.flushesLater() { // what waits to be synced does so by the old policy
		if l.flushDue {
			l.flushTimer.Stop()
			l.flushDue = false
		}
		l.wakeSyncer()
	}
	return nil
}

// Start is the first offset that can be read.
func (l *Log) Start() int64 { return l.start.Load() }

// End is one past the last record stored, durable or not.
func (l *Log) End() int64 { return l.end.Load() }

// LatestEpoch is the leader epoch that was written last, -1 if there is none. Appends
// with an older one are refused.
func (l *Log) LatestEpoch() int32 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.epochs.latest()
}

// Durable is one past the last record that a crash cannot take away. It is never below
// what a read has returned.
func (l *Log) Durable() int64 { return l.view.Load().durable }

// Size is how many bytes of the log are durable, indexes left out.
func (l *Log) Size() int64 {
	v := l.view.Load()
	size := v.position
	for _, s := range v.segments[:len(v.segments)-1] {
		size += s.size
	}
	return size
}

// MaxBatchBytes is the size of the largest batch that the log takes.
func (l *Log) MaxBatchBytes() int {
	o := l.current.Load()
	return int(min(int64(o.MaxBatchBytes), o.SegmentBytes))
}

// Failure is why the log does not take appends any more: a *FailedError,
// ErrClosed, or nil.
func (l *Log) Failure() error { return l.durable.failure() }

// Trouble is why the disk takes no appends at this moment: an ErrDiskFull, or the
// *FailedError after which the log takes none until it is opened again. It is nil while
// it does.
func (l *Log) Trouble() error {
	if failed, ok := errors.AsType[*FailedError](l.durable.failure()); ok {
		return failed
	}
	if full := l.full.Load(); full != nil {
		return *full
	}
	return nil
}

// MustReopen is why the log has to be closed and opened again to do all that it should: it
// has failed, or an ErrCompactionBroken. It is nil while it need not be.
func (l *Log) MustReopen() error {
	if err := l.durable.failure(); err != nil {
		return err
	}
	return l.compaction.why()
}

// TryDisk looks whether the disk of a log in trouble takes writes again. If it does, a log
// that had no room goes on; one that has failed can be closed and opened again.
func (l *Log) TryDisk() error {
	name := filepath.Join(l.dir, "try"+tempSuffix)
	err := writeAll(l.opts.FS, name, make([]byte, max(tryBytes, l.refused.Load())))
	if err = errors.Join(err, removeIfThere(l.opts.FS, name)); err != nil {
		return fmt.Errorf("try the disk of %s: %w", l.dir, err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hasRoom()
	return nil
}

// AwaitDurable returns nil once Durable is at least offset.
func (l *Log) AwaitDurable(ctx context.Context, offset int64) error {
	return l.durable.await(ctx, offset)
}

// DurablePast returns a channel that is closed once Durable is past offset, or
// will not grow any more because the log was closed or has failed.
func (l *Log) DurablePast(offset int64) <-chan struct{} { return l.durable.passed(offset) }

// Follow has f called whenever Durable or Start has grown, when Durable will not any more,
// and when the log is closed, until stop is called. f must be quick and not use the log.
func (l *Log) Follow(f func()) (stop func()) { return l.durable.follow(f) }

// Close makes what was appended durable, leaves the mark by which the next Open
// knows that it need not scan, and releases the files. A log that has failed
// returns its error and leaves no mark.
func (l *Log) Close() error {
	err := l.shut(l.closeCleanly)
	if err == nil {
		l.settleJournal()
	}
	return err
}

// Drop closes a log whose directory is about to be removed: it makes nothing
// durable and leaves no mark.
func (l *Log) Drop() error {
	err := l.shut(func() error { return nil })
	if !errors.Is(err, ErrClosed) {
		l.settleJournal()
	}
	return err
}

// shut ends all use of the log. finish is called, unless the log has failed, when
// nothing is appended any more.
func (l *Log) shut(finish func() error) error {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return ErrClosed
	}
	l.closed = true
	if l.flushTimer != nil {
		l.flushTimer.Stop()
	}
	l.mu.Unlock()
	l.compaction.end()

	pause.Signal(l.durable.wanted) // nothing is left to gather
	close(l.kick)
	<-l.syncDone
	l.awaitJournal()
	err := l.durable.failure()
	if err == nil {
		err = finish()
	} else {
		_ = l.active.log.flush() // the journal has what was acknowledged, but a shorter log costs a leader epoch
	}
	l.durable.stop(ErrClosed, func() {})
	last := l.view.Load()
	last.readers.close()
	l.durable.remind() // who has looked before, or when the log failed, has seen nothing wrong
	l.diskMu.Lock()    // now that nobody reads what is cut, nor has anything synced
	err = errors.Join(err, l.cutUnsynced(l.cutSeen))
	l.diskMu.Unlock()
	l.leaveJournal()
	for _, s := range last.segments {
		err = errors.Join(err, s.close())
	}
	return err
}

// closeCleanly writes what the next open will want. The mark comes last, and the names of
// all of it are synced at once: without an index or a snapshot the mark does no harm.
func (l *Log) closeCleanly() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.syncActive(); err != nil {
		return err
	}
	fs := l.opts.FS
	if err := l.minEpoch.save(fs, l.dir); err != nil {
		return fmt.Errorf("close log %s: %w", l.dir, err)
	}
	if err := writeIndexes(fs, l.dir, l.active.base, &l.tail); err != nil {
		return fmt.Errorf("close log %s: %w", l.dir, err)
	}
	if _, err := l.saveProducers(fs); err != nil {
		return fmt.Errorf("close log %s: %w", l.dir, err)
	}
	mark := cleanMark{segment: l.active.base, size: l.position, end: l.end.Load()}
	if err := writeSmallFile(fs, l.dir, cleanName, mark.encode()); err != nil {
		return fmt.Errorf("close log %s: %w", l.dir, err)
	}
	return nil
}

// readerGate counts the reads under way, so that Close and Compact can wait for them.
type readerGate struct {
	mu     sync.Mutex
	closed bool
	group  sync.WaitGroup
}

// enter reports false once the gate is closed.
func (g *readerGate) enter() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return false
	}
	g.group.Add(1)
	return true
}

func (g *readerGate) leave() { g.group.Done() }

func (g *readerGate) close() {
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	g.group.Wait()
}
