package storage

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
)

// Journal makes what many logs append durable with one sync. A log that is opened with it
// writes to its own segment as ever, but does not sync it; the bytes go to the journal
// too, whose goroutine gathers what waits, writes it as one frame, syncs once, and then
// moves the durable offset of every log in it. While a sync runs the next frame gathers:
// the disk sets the pace.
//
//	journal.go        gathering, frames, failures
//	journal_frame.go  the format
//	journal_files.go  files: begun, read at open, checkpointed, removed
//	journal_log.go    the log's side
//	buffer.go         small appends that reach their segment later
//
// Its invariant: what is acknowledged of a log and not synced in its own file is in the
// journal, back to back from the log's own durable end on. So when the journal's disk is
// full the logs are synced themselves, and go on. After any other error nothing is known
// of the journal, and all its logs take no more appends.
//
// Locks: a log's mu and viewMu come before mu; nothing is done under mu but look and take.
type Journal struct {
	dir  string
	opts JournalOptions

	mu      sync.Mutex
	idle    sync.Cond // a frame is done
	queue   []journalEntry
	touched []*Log // those with entries in the queue, once each
	waiting int64  // bytes in the queue
	logs    map[journalKey]*Log
	files   []*journalFile // in order; the last one is written if writing is set
	writing bool
	busy    bool  // files that were left are being checkpointed
	err     error // the disk failed
	closed  bool

	// buffering is BufferAppends while the latest frame found room. Without room, an append
	// must find out at once whether its segment has any.
	buffering atomic.Bool

	kick   chan struct{} // something waits
	done   chan struct{} // the writer has ended
	tidy   chan struct{} // files are to be checkpointed
	tidied chan struct{} // the checkpointer has ended

	// The writer's.
	frame  []byte
	zeros  []byte // never anything else
	number int64  // of the next file
}

// JournalOptions of a journal. The zero value of each field means its default.
type JournalOptions struct {
	// FS is where the files are; nil for the machine's own file system.
	FS FS

	// MaxBytes is the size at which a file is left for a new one, 64 MiB by default.
	// A smaller one makes logs be synced themselves more often, a larger one takes
	// more of the disk and longer at the next start.
	MaxBytes int64

	// BufferAppends lets busy logs keep up to 4 KiB of appends in memory for up to 100 ms,
	// which saves a system call for each. They are as durable and readable as others, but the
	// logs then need the journal even after a crash of only the process.
	BufferAppends bool

	Listener JournalListener
}

// JournalID says whose entries they are.
type JournalID struct {
	Topic     TopicID
	Partition int32
}

func (id JournalID) String() string { return fmt.Sprintf("%s-%d", id.Topic, id.Partition) }

const (
	defaultJournalBytes = 64 << 20

	// maxWaiting bounds what waits for the next frame, and so a frame. An append beyond
	// it costs a sync of its own log instead.
	maxWaiting = 16 << 20

	// journalAhead is how far a file is filled with zeros before frames come there: a
	// sync that does not change a file's length is twice as fast.
	journalAhead = 1 << 20
)

// journalEntry is an append that waits for its frame.
type journalEntry struct {
	log        *Log
	base, next int64
	bytes      []byte // nil: the log is to be synced itself
}

// OpenJournal opens the journal in dir, which is made if it is not there, and checks what
// it has. A frame that a crash has torn at the end is cut off: it was never acknowledged.
// Damage before that is a *JournalDamagedError. Logs are opened with it after that, and
// closed before it.
func OpenJournal(dir string, opts JournalOptions) (*Journal, error) {
	if opts.FS == nil {
		opts.FS = OS{}
	}
	if opts.MaxBytes == 0 {
		opts.MaxBytes = defaultJournalBytes
	}
	if opts.MaxBytes < 0 || opts.MaxBytes > maxSegmentBytes {
		return nil, fmt.Errorf("open journal %s: a file has %d bytes: it must be 1 to %d", dir, opts.MaxBytes, maxSegmentBytes)
	}
	if err := opts.FS.MkdirAll(dir); err != nil {
		return nil, fmt.Errorf("make journal directory %s: %w", dir, err)
	}
	j := &Journal{
		dir: dir, opts: opts, logs: map[journalKey]*Log{},
		kick: make(chan struct{}, 1), done: make(chan struct{}), tidy: make(chan struct{}, 1), tidied: make(chan struct{}),
	}
	j.idle.L = &j.mu
	if err := j.readFiles(); err != nil {
		return nil, errors.Join(err, j.closeFiles())
	}
	go j.writeLoop()
	go j.tidyLoop()
	return j, nil
}

// Failure is the *FailedError by which the journal takes nothing more, or nil.
func (j *Journal) Failure() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.err
}

// usable is called with mu held.
func (j *Journal) usable() error {
	if j.closed {
		return errJournalClosed
	}
	return j.err
}

// push queues what was appended to a log. It is called with the log's mu held, after the
// bytes went to its own file.
func (j *Journal) push(l *Log, base, next int64, b []byte) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if err := j.usable(); err != nil {
		return err
	}
	if j.waiting+int64(len(b)) > maxWaiting {
		b = nil
	}
	j.waiting += int64(len(b))
	j.queue = append(j.queue, journalEntry{log: l, base: base, next: next, bytes: b})
	l.in.next = l.snapshot()
	l.in.direct = l.in.direct || b == nil
	if !l.in.queued {
		l.in.queued = true
		j.touched = append(j.touched, l)
	}
	pause.Signal(j.kick) // under mu: Close closes it
	return nil
}

// round is one turn of the writer: what it took from the queue.
type round struct {
	entries []journalEntry
	logs    []roundLog
}

type roundLog struct {
	log    *Log
	next   view // once the frame is durable
	direct bool
}

// take empties the queue. The slices of the round before are used again.
func (j *Journal) take(r *round) {
	clear(r.entries)
	clear(r.logs)
	r.logs = r.logs[:0]
	j.mu.Lock()
	defer j.mu.Unlock()
	r.entries, j.queue = j.queue, r.entries[:0]
	j.waiting = 0
	for _, l := range j.touched {
		r.logs = append(r.logs, roundLog{log: l, next: l.in.next, direct: l.in.direct})
		l.in.next = view{}
		l.in.queued, l.in.direct, l.in.flying = false, false, true
	}
	j.touched = j.touched[:0]
}

// landed lets go those who wait for a round to be over.
func (j *Journal) landed(r *round) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for i := range r.logs {
		r.logs[i].log.in.flying = false
	}
	j.idle.Broadcast()
}

// writeLoop writes frames until kick is closed; what waits then is still written.
func (j *Journal) writeLoop() {
	defer close(j.done)
	var r round
	for more := true; more; {
		_, more = <-j.kick
		j.take(&r)
		if len(r.entries) > 0 {
			j.write(&r)
			j.landed(&r)
		}
	}
}

// write makes a round durable.
func (j *Journal) write(r *round) {
	if j.Failure() != nil {
		return // its logs have failed
	}
	// A log that has failed has nothing more in the journal: what would come is not
	// back to back with what it has.
	for i := range r.logs {
		t := &r.logs[i]
		if t.direct {
			// Before the frame: what comes in it of this log follows what does not. A
			// sync that fails has failed the log, which tells whoever waits on it.
			_ = t.log.syncOwn()
		}
		t.log.in.dead = t.log.durable.failure() != nil
	}
	j.frame = beginFrame(j.frame)
	for _, e := range r.entries {
		if !e.log.in.dead && e.bytes != nil {
			j.frame = appendEntry(j.frame, entryHeader{key: e.log.in.key, base: e.base, next: e.next}, e.bytes)
		}
	}
	wrote := len(j.frame) > frameHeaderSize
	if wrote && !j.writeFrame(r) {
		if j.Failure() != nil {
			return
		}
		for i := range r.logs {
			_ = r.logs[i].log.syncOwn() // fails the log if it cannot
		}
		return
	}
	for i := range r.logs {
		t := &r.logs[i]
		if next := t.next; !t.log.in.dead {
			t.log.show(&next)
		}
	}
	if wrote {
		j.rotate()
	}
}

// writeFrame writes and syncs the frame; false if it could not.
func (j *Journal) writeFrame(r *round) bool {
	file, err := j.current()
	if err != nil {
		return j.full("beginning a file of the journal", err)
	}
	j.fillAhead(file)
	at := file.end
	endFrame(j.frame, file.nonce, at)
	n, err := file.f.WriteAt(j.frame, at)
	if err == nil && n < len(j.frame) {
		err = fmt.Errorf("%d of %d bytes written", n, len(j.frame))
	}
	if err != nil {
		if truncateErr := file.f.Truncate(at); truncateErr != nil {
			j.fail("taking back a write to the journal that failed", errors.Join(err, truncateErr))
			return false
		}
		file.filled = at
		return j.full("writing to the journal", err)
	}
	began := time.Now()
	if err := file.f.Sync(); err != nil {
		// The system may go on to show what is not on the disk: see cutUnsynced.
		j.fail("syncing the journal", errors.Join(err, file.f.Truncate(at)))
		return false
	}
	took := time.Since(began)
	j.buffering.Store(j.opts.BufferAppends)
	j.note(file, at+int64(len(j.frame)), r.entries)
	tell(j.opts.Listener.Synced, JournalSynced{Dir: j.dir, Logs: len(r.logs), Appends: len(r.entries), Bytes: len(j.frame), Took: took})
	return true
}

// fillAhead puts zeros where the next frame goes. If it cannot the frame will tell.
func (j *Journal) fillAhead(file *journalFile) {
	end := file.end + int64(len(j.frame))
	if end <= file.filled {
		return
	}
	ahead := min(journalAhead, j.opts.MaxBytes)
	zeros := j.zeros
	if n := end + ahead - file.filled; n <= int64(len(zeros)) {
		zeros = zeros[:n]
	} else if zeros = make([]byte, n); n <= 2*journalAhead {
		j.zeros = zeros
	}
	if n, err := file.f.WriteAt(zeros, file.filled); err == nil && n == len(zeros) {
		file.filled += int64(n)
	} else if err := file.f.Truncate(file.filled); err != nil {
		file.filled = file.end // unknown; the frame is written over it in any case
	}
}

// full tells that the journal's disk has no room, and fails the journal for any other
// error. It returns false.
func (j *Journal) full(op string, err error) bool {
	j.buffering.Store(false)
	if !isDiskFull(err) {
		j.fail(op, err)
		return false
	}
	tell(j.opts.Listener.Full, JournalFull{Dir: j.dir, Op: op, Err: err})
	return false
}

// fail ends the journal, and makes its logs read-only.
func (j *Journal) fail(op string, err error) {
	failed := &FailedError{Dir: j.dir, Op: op, Err: err}
	j.mu.Lock()
	if j.err != nil {
		j.mu.Unlock()
		return
	}
	j.err = failed
	logs := make([]*Log, 0, len(j.logs))
	for _, l := range j.logs {
		logs = append(logs, l)
	}
	j.mu.Unlock()
	tell(j.opts.Listener.Failed, failed)
	for _, l := range logs {
		l.fail(op, err)
	}
}

// Close writes what waits, makes its logs durable in their own files, and removes what
// then is not needed: a journal whose logs were all closed before leaves nothing.
func (j *Journal) Close() error {
	j.mu.Lock()
	if j.closed {
		j.mu.Unlock()
		return errJournalClosed
	}
	j.closed = true // nobody signals any more
	j.mu.Unlock()
	close(j.kick)
	<-j.done
	close(j.tidy)
	<-j.tidied
	j.mu.Lock()
	j.writing = false // the last file is like the others now
	err := j.err
	j.mu.Unlock()
	if err == nil {
		err = j.checkpoint()
	}
	return errors.Join(err, j.closeFiles())
}
