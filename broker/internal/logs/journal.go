package logs

import (
	"errors"
	"path/filepath"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/registry"
)

// sharedJournal lets the partitions of internal topics share their syncs, because
// coordinators make small writes to many of them.
type sharedJournal struct {
	opts      *Options
	syncTimes prometheus.Observer

	mu      sync.Mutex
	journal *storage.Journal // nil while it cannot be opened
	fullAt  time.Time        // time of the last warning about a full disk
}

// forTopic returns the journal for a topic's partitions, or nil if they use none. It
// opens the journal on first use and after a failure.
func (s *sharedJournal) forTopic(name string, id uuid.UUID) (*storage.Journal, error) {
	if !registry.IsInternal(name, id) {
		return nil, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.journal != nil && s.journal.Failure() == nil {
		return s.journal, nil
	}
	log := s.opts.Logger
	if s.journal != nil {
		// Its logs have failed with it, and are opened again one by one.
		if err := s.journal.Close(); !errors.As(err, new(*storage.FailedError)) {
			log.Error("journal was not closed cleanly", "error", err)
		}
		s.journal = nil
	}
	files := s.opts.Disk.FS(s.opts.FS, true)
	journal, err := storage.OpenJournal(filepath.Join(s.opts.DataDir, "journal"), storage.JournalOptions{FS: files, BufferAppends: true, Listener: storage.JournalListener{
		Synced: func(i storage.JournalSynced) { s.syncTimes.Observe(i.Took.Seconds()) },
		Torn: func(i storage.JournalTorn) {
			log.Warn("journal was cut to its last whole frame", "file", i.File, "position", i.Position, "bytes_cut", i.BytesCut, "reason", i.Reason)
		},
		Full: s.warnFull,
		FileKept: func(i storage.JournalKept) {
			log.Error("file of the journal cannot be removed", "file", i.File, "error", i.Err)
		},
		Failed: func(e *storage.FailedError) { log.Error("journal failed; its partitions are read-only", "error", e) },
	}})
	s.journal = journal
	return journal, err
}

// warnFull is called by the journal's goroutine only.
func (s *sharedJournal) warnFull(i storage.JournalFull) {
	if !s.opts.Disk.Full() && time.Since(s.fullAt) > warnInterval {
		s.fullAt = time.Now()
		s.opts.Logger.Warn("no room for the journal, partitions are synced one by one", "error", i.Err)
	}
}

// warnOrphans logs the partitions that have records in the journal but are not open.
func (s *sharedJournal) warnOrphans() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.journal == nil {
		return
	}
	for _, id := range s.journal.Orphans() {
		s.opts.Logger.Warn("journal keeps records of a partition that is not open here", "topic_id", id.Topic, "partition", id.Partition)
	}
}

// forget drops the records of a partition whose log was removed.
func (s *sharedJournal) forget(gone storage.JournalID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.journal != nil {
		s.journal.Forget(func(id storage.JournalID) bool { return id == gone })
	}
}

// close must be called after the logs are closed.
func (s *sharedJournal) close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.journal == nil {
		return nil
	}
	err := s.journal.Close()
	s.journal = nil
	return err
}
