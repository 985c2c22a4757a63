package storage

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
)

// gatherTime is how long appends are left to gather while nobody waits for them to be
// durable: producers that do not ask for it (acks=0) would have the disk sync without a
// pause, and pay for it. It bounds what such a producer loses with the machine's power.
const gatherTime = 10 * time.Millisecond

// maxGatherTime applies instead during DelaySyncs.
const maxGatherTime = 10 * gatherTime

// WillAwait announces that the records from base up to next are acknowledged only after
// AwaitDurable, so that DelaySyncs applies to them.
func (l *Log) WillAwait(base, next int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if base <= max(l.announced, l.Durable()) {
		l.announced = max(l.announced, next)
	}
}

// DelaySyncs is for a caller that waits for several logs, which a second sync of this one would
// slow down. Until resume is called, records announced by WillAwait gather for up to 100 ms,
// unless somebody waits for them.
func (l *Log) DelaySyncs() (resume func()) {
	l.delays.Add(1)
	return func() { l.delays.Add(-1) }
}

// allAnnounced reports whether records are waiting for a sync, all covered by WillAwait.
func (l *Log) allAnnounced() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.Durable() < l.End() && l.End() <= l.announced
}

// syncLoop makes durable what was appended. Appends that arrive while a sync runs
// gather for the next one, so the disk sets the pace: one sync at a time, each
// for all that is there. It ends when kick is closed.
func (l *Log) syncLoop() {
	defer close(l.syncDone)
	for range l.kick {
		l.gather()
		l.mu.Lock()
		requested := l.nextSync
		l.nextSync, l.announced = nil, l.End()
		if !l.closed && l.delays.Load() > 0 {
			select {
			case <-l.durable.wanted: // this sync serves it, so it must not hurry the next
			default:
			}
		}
		if l.durable.failure() == nil {
			l.syncGathered()
		} else {
			l.mu.Unlock()
		}
		if requested != nil {
			close(requested)
		}
	}
}

// gather returns when somebody waits for what was appended, the log is being closed, or
// the time is over.
func (l *Log) gather() {
	if l.durable.awaited() {
		return
	}
	ticker := time.NewTicker(gatherTime)
	defer ticker.Stop()
	for range maxGatherTime / gatherTime {
		select {
		case <-l.durable.wanted:
			return
		case <-ticker.C:
		}
		if l.delays.Load() == 0 || !l.allAnnounced() {
			return
		}
	}
}

// syncGathered syncs what is appended by now. It is called with mu held, and lets it go.
func (l *Log) syncGathered() {
	next := l.snapshot()
	l.diskMu.Lock() // before mu is let go: a roll must not come in between
	defer l.diskMu.Unlock()
	l.mu.Unlock()
	l.syncTo(&next)
}

// syncActive syncs with mu held: when a segment is sealed and at Close.
func (l *Log) syncActive() error {
	l.diskMu.Lock()
	defer l.diskMu.Unlock()
	if err := l.durable.failure(); err != nil {
		return err // of the sync that this one waited for
	}
	next := l.snapshot()
	l.syncTo(&next)
	return l.durable.failure()
}

// snapshot is the view of readers once all that is appended now is durable. It is
// called with mu held.
func (l *Log) snapshot() view {
	current := l.view.Load()
	return view{
		readers:  current.readers,
		segments: current.segments,
		durable:  l.end.Load(),
		position: l.position,
		index:    slices.Clip(l.tail.index),
		times:    slices.Clip(l.tail.times),
		latest:   l.tail.latest,

		transactions: l.viewTransactions(),
	}
}

// syncTo makes the active segment of a view durable, and shows it to readers. It
// is called with diskMu held.
func (l *Log) syncTo(next *view) {
	before := l.synced.Load()
	if next.durable <= before && next.segments[len(next.segments)-1].base <= l.settled.Load() {
		return // an earlier sync has taken it along
	}
	began := time.Now()
	if err := l.syncFiles(next); err != nil {
		l.failSync(next, err)
		return
	}
	took := time.Since(began)
	l.synced.Store(next.durable)
	l.syncedAt = next.position
	l.show(next)
	tell(l.opts.Listener.Synced, Synced{Dir: l.dir, From: before, To: next.durable, Took: took})
}

// failSync is called with diskMu held. What nobody was shown is cut at once; what readers
// have, since there is a flush policy, when the log is closed.
func (l *Log) failSync(next *view, err error) {
	settled := l.settled.Load()
	l.unsynced = next.segments[slices.IndexFunc(next.segments, func(s *segment) bool { return s.base >= settled }):]
	if l.view.Load().durable <= l.synced.Load() {
		err = errors.Join(err, l.cutUnsynced(func(s *segment, at int64) error { return s.log.Truncate(at) }))
	}
	l.fail("sync", err)
}

// cutUnsynced takes from the segments what a sync has failed to make durable. The
// system may go on to show it, though it is not on the disk, and not try again: whoever
// opened the log next would take it for good, and a crash would take it away. It is called
// with diskMu held.
func (l *Log) cutUnsynced(cut func(s *segment, at int64) error) error {
	for len(l.unsynced) > 0 {
		last := len(l.unsynced) - 1 // the newest first: no hole is left
		at := int64(0)
		if last == 0 {
			at = l.syncedAt
		}
		s := l.unsynced[last]
		if err := cut(s, at); err != nil {
			return fmt.Errorf("cut segment %d of %s at %d, where its unsynced data begins: %w", s.base, l.dir, at, err)
		}
		l.unsynced = l.unsynced[:last]
	}
	return nil
}

// cutSeen cuts a segment of which more may have been read, when nobody can begin to read it
// any more. If a Region of it is still being sent, that keeps the old file: in the same one
// its bytes would become those of other records.
func (l *Log) cutSeen(s *segment, at int64) error {
	if s.log.users.Load() > 1 && l.copyStart(s, at) == nil {
		return nil
	}
	return s.log.Truncate(at)
}

// copyStart puts a copy of the first bytes of a segment in the place of its file.
func (l *Log) copyStart(s *segment, size int64) error {
	fs, name := l.opts.FS, fileName(l.dir, s.base, logSuffix)
	w := &cleanedFile{fs: fs, name: name + tempSuffix, base: s.base, position: size}
	err := w.begin(s)
	if w.file != nil {
		err = errors.Join(err, w.file.Sync(), w.file.Close())
	}
	if err == nil {
		err = fs.Rename(w.name, name)
	}
	if err == nil {
		err = fs.SyncDir(l.dir)
	}
	return err
}

// show lets readers see what has become durable, unless they see more by now.
func (l *Log) show(next *view) {
	l.viewMu.Lock()
	defer l.viewMu.Unlock()
	now := l.view.Load()
	if next.durable <= now.durable {
		return
	}
	// No roll came in between, it would have made more durable; a compaction may have.
	next.segments, next.readers = now.segments, now.readers
	// First the view, then the watermark: who was woken finds what it waited for.
	l.view.Store(next)
	l.durable.advance(next.durable)
}

// fail makes the log read-only for good. Who finds it failed finds that it was told.
func (l *Log) fail(op string, err error) *FailedError {
	failed := &FailedError{Dir: l.dir, Op: op, Err: err}
	l.durable.stop(failed, func() { tell(l.opts.Listener.Failed, failed) })
	return failed
}

// wakeSyncer asks for a sync. One request that waits is enough: the sync takes all
// that is there when it begins. It is called with mu held, and the log open.
func (l *Log) wakeSyncer() {
	pause.Signal(l.kick)
}

// hurrySyncer is wakeSyncer without the time to gather.
func (l *Log) hurrySyncer() {
	pause.Signal(l.durable.wanted)
	l.wakeSyncer()
}

// requestSync returns a channel that is closed when all that was appended is synced, or the
// log has failed. The log must not have a journal.
func (l *Log) requestSync() (<-chan struct{}, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.writable(); err != nil {
		return nil, err
	}
	if l.nextSync == nil {
		l.nextSync = make(chan struct{})
		l.hurrySyncer()
	}
	return l.nextSync, nil
}
