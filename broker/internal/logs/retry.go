package logs

import (
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// A log whose disk is full or has failed is read-only, and its disk is probed with
// backoff. Once the disk takes writes, a log that was full continues. A failed log is
// reopened, because only recovery can tell what is on disk after a failed sync; no
// acknowledged record is lost. Reopening also finishes an interrupted compaction.

// maxProbeBackoff is the longest delay between probes of a disk. A log that fails again
// soon after each reopening waits up to maxBackoff.
const maxProbeBackoff = 10 * time.Second

// probe is the next test of a log's disk.
type probe struct {
	due     time.Time
	backoff time.Duration
}

// reportDiskError may be called by a log with its locks held.
func (m *Manager) reportDiskError(id registry.TopicPartition) {
	m.hasFailed.Store(true)
	m.mu.Lock()
	m.reported = append(m.reported, id)
	m.mu.Unlock()
	pause.Signal(m.diskError)
}

// DiskError receives a value when a log has a new disk error, and after Marked. Call Retry then.
func (m *Manager) DiskError() <-chan struct{} { return m.diskError }

// NextRetry returns when Retry next has work, if ever.
func (m *Manager) NextRetry() (due time.Time, ok bool) {
	times := slices.Collect(maps.Values(m.retries))
	for _, p := range m.probes {
		times = append(times, p.due)
	}
	if len(times) == 0 {
		return time.Time{}, false
	}
	return slices.MinFunc(times, time.Time.Compare), true
}

// Retry does the work that is due: it enqueues logs that failed to open, and probes
// disks. It returns the entries to pass to Reopen.
func (m *Manager) Retry(now time.Time) (reopen []Entry) {
	for id, due := range m.retries {
		if !now.Before(due) || m.awaitsNewLog(id) {
			delete(m.retries, id)
			m.Enqueue(*m.Get(id))
		}
	}
	m.scheduleProbes(now)
	for id, p := range m.probes {
		if now.Before(p.due) {
			continue
		}
		m.opts.Pulse.Beat()
		switch e := m.Get(id); {
		case e == nil || e.Log == nil || e.Log.Trouble() == nil && e.Log.MustReopen() == nil:
		case e.Log.MustReopen() == nil && m.opts.Disk.Refuses(registry.IsInternal(id.Topic, e.TopicID)):
			m.probes[id] = probe{now.Add(minBackoff), p.backoff}
			continue
		case e.Log.TryDisk() != nil:
			p.backoff = max(p.backoff, min(nextBackoff(p.backoff), maxProbeBackoff))
			m.probes[id] = probe{time.Now().Add(p.backoff), p.backoff} // the probe may have been slow
			continue
		case e.Log.MustReopen() != nil:
			failed := *e
			failed.backoff = p.backoff
			reopen = append(reopen, failed)
		}
		delete(m.probes, id)
	}
	return reopen
}

func (m *Manager) scheduleProbes(now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, id := range m.reported {
		if _, ok := m.probes[id]; ok {
			continue
		}
		backoff := minBackoff
		if e := m.entries[id]; e != nil && now.Sub(e.opened) < maxBackoff {
			backoff = nextBackoff(e.backoff)
		}
		m.probes[id] = probe{now.Add(backoff), backoff}
	}
	m.reported = nil
}

// Reopen closes open logs and opens them again. Requests find the old log until the new
// one is open, so that the new one learns which batches were refused in between.
func (m *Manager) Reopen(list []Entry) {
	old, next := make([]Removal, len(list)), make([]Entry, len(list))
	for i, e := range list {
		old[i], next[i] = Removal{e.TopicPartition, e.Log, LeaderChanged}, e.Successor(e.Spec)
	}
	m.Retire(old)
	m.openAll(next)
	m.serveAll(next)
	for i, e := range list {
		if next[i].Err == nil && e.Log.Trouble() != nil {
			m.logger(e.TopicPartition).Info("partition takes records again")
		}
	}
}
