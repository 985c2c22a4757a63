package logs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/base/diskspace"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// BatchSize is the most logs to open before attending to other changes.
const BatchSize = 64

// The delay before another attempt to open a log doubles within these bounds.
const minBackoff, maxBackoff = time.Second, time.Minute

func nextBackoff(last time.Duration) time.Duration {
	return pause.Backoff{Min: minBackoff, Max: maxBackoff}.After(last)
}

// Enqueue adds entries to the backlog of logs to open.
func (m *Manager) Enqueue(list ...Entry) {
	for _, e := range list {
		e.Unopened = e.previous == nil && m.expected[e.TopicPartition] != MayHaveExisted
		m.put(e)
		m.queued[e.TopicPartition] = true
		m.backlog = append(m.backlog, e.TopicPartition)
	}
}

// Backlog returns the number of logs that wait for OpenBatch.
func (m *Manager) Backlog() int { return len(m.queued) }

// OpenBatch opens up to BatchSize logs of the backlog.
func (m *Manager) OpenBatch(ctx context.Context, record Recorder) {
	var batch []Entry
	for ; len(m.backlog) > 0 && len(batch) < BatchSize; m.backlog = m.backlog[1:] {
		if id := m.backlog[0]; m.queued[id] {
			delete(m.queued, id)
			batch = append(batch, *m.Get(id))
		}
	}
	m.openAll(batch)
	m.recordNew(ctx, record, batch)
	m.serveAll(batch)
}

// openAll opens logs, and puts the outcomes into list.
func (m *Manager) openAll(list []Entry) {
	fits, limit := m.fitting(list)
	if i := slices.Index(fits, false); i >= 0 && time.Since(m.limitWarned) > warnInterval {
		m.limitWarned = time.Now()
		m.opts.Logger.Error("some partitions cannot be opened, trying again", "error", ErrOpenFiles, "limit", limit,
			"partitions", m.known.user, "topic", list[i].Topic)
	}
	m.parallel(len(list), func(i int) {
		e := &list[i]
		if fits[i] {
			e.Log, e.Err = m.openAndReport(e)
		} else {
			e.Err = fmt.Errorf("%w: %w", kerr.KafkaStorageError, ErrOpenFiles)
		}
	})
}

// serveAll lets requests find the outcomes of openAll, and schedules retries.
func (m *Manager) serveAll(list []Entry) {
	m.parallel(len(list), func(i int) {
		e := &list[i]
		switch {
		case m.diskFull(e.Err):
			e.backoff = min(nextBackoff(e.backoff), maxProbeBackoff)
		case e.Err != nil:
			e.backoff = nextBackoff(e.backoff)
		default:
			e.opened, e.previous = time.Now(), nil
			m.dirs.markOwn(e.Topic, e.Number)
		}
		m.put(*e)
	})
	for _, e := range list {
		if e.Err != nil {
			m.retries[e.TopicPartition] = time.Now().Add(e.backoff)
			if e.isLost() {
				pause.Signal(m.newLoss)
			}
		} else {
			m.open.add(e.Topic, 1)
			m.noteOpened(&e)
		}
	}
}

// diskFull reports whether err is due to a full disk, which the guard logs once for all logs.
func (m *Manager) diskFull(err error) bool { return m.opts.Disk.Full() && diskspace.IsFull(err) }

// openAndReport opens one log and logs the outcome. Its error carries a Kafka error code.
func (m *Manager) openAndReport(e *Entry) (*partition.Local, error) {
	log := m.logger(e.TopicPartition)
	if err := registry.ValidateTopicName(e.Topic); err != nil {
		log.Error("partition cannot be opened", "error", err)
		return nil, fmt.Errorf("%w: %w", kerr.InvalidTopicException, err)
	}
	p, recovery, err := m.openLog(e, log)
	if wrong, ok := errors.AsType[*storage.IdentityError](err); ok && wrong.Reason == "" {
		// The topic was deleted and recreated while this daemon was not watching.
		if err = m.dirs.setAside(e.Topic, e.Number, Vanished); err == nil {
			p, recovery, err = m.openLog(e, log)
		}
	}
	if errors.Is(err, storage.ErrMissing) { // package lostlogs logs all of them at once
		return nil, errLost(err)
	}
	if err != nil {
		if !m.diskFull(err) && (e.Err == nil || !strings.HasSuffix(e.Err.Error(), err.Error())) { // once per cause
			log.Error("partition cannot be opened, trying again", "error", err)
		}
		return nil, fmt.Errorf("%w: %w", kerr.KafkaStorageError, err)
	}
	if m.mustExist(e) || e.returned {
		m.noteFound(e, p.End())
		e.returned = false
	}
	if e.Err != nil {
		log.Info("partition that could not be opened is served again")
	}
	if recovery.BytesCut > 0 {
		log.Warn("log was cut to its last whole batch", "bytes_cut", recovery.BytesCut, "end_offset", recovery.ValidOffset, "reason", recovery.Reason)
	} else if !recovery.Clean {
		log.Info("log recovered", "end_offset", recovery.ValidOffset, "bytes_from_journal", recovery.FromJournal)
	}
	if latest := p.LatestEpoch(); latest > p.LeaderEpoch() {
		log.Error("leader epoch in the registry is older than the log's: nothing can be appended until the state of the partition is corrected",
			"leader_epoch", e.Epoch, "log_epoch", latest)
	}
	return p, nil
}

func (m *Manager) openLog(e *Entry, log *slog.Logger) (*partition.Local, storage.Recovery, error) {
	id := e.TopicPartition
	returned, err := m.dirs.restoreStray(id.Topic, id.Number, e.TopicID)
	if err != nil {
		return nil, storage.Recovery{}, err
	}
	if returned && !registry.IsInternal(id.Topic, e.TopicID) {
		e.returned = true
	}
	journal, err := m.journal.forTopic(id.Topic, e.TopicID)
	if err != nil {
		return nil, storage.Recovery{}, err
	}
	var saidFull atomic.Bool
	return partition.OpenLocal(partition.LocalOptions{
		Dir:         m.dirs.partition(id.Topic, id.Number),
		Number:      id.Number,
		Journal:     journal,
		TopicID:     storage.TopicID(e.TopicID),
		LeaderEpoch: e.Epoch,
		Existed:     m.expected[id] == MayHaveExisted || m.replacement(e).FirstOffset > 0,
		MustExist:   m.mustExist(e),
		FirstOffset: m.replacement(e).FirstOffset,
		Decoders:    &m.decoders,
		FS:          m.opts.Disk.FS(m.opts.FS, registry.IsInternal(id.Topic, e.TopicID)),
		After:       e.previous,
		Settings:    e.Settings.forPartition(),
		Damaged: func(err *storage.CorruptionError) {
			log.Error("partition has a damaged part that cannot be read", "error", err)
		},
		Listener: m.metrics.instrument(storage.Listener{
			Lost: func(why string) { log.Warn("records may be lost, a new leader epoch begins", "reason", why) },
			Failed: func(err *storage.FailedError) {
				log.Error("partition failed and is read-only until its disk takes writes again", "error", err)
				m.reportDiskError(id)
			},
			Full: func(i storage.DiskFull) {
				if !m.diskFull(i.Err) {
					saidFull.Store(true)
					log.Error("partition has no room and is read-only until space is freed", "error", i.Err)
				}
				m.reportDiskError(id)
			},
			RoomAgain: func(string) {
				if saidFull.Swap(false) {
					log.Info("partition takes records again")
				}
			},
		}),
	})
}
