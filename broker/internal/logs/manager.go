package logs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/disk"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/base/diskspace"
	"github.com/muster-io/muster/internal/base/monitor"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

const (
	// maxParallel is how many logs are opened or closed at once. Recovery reads the disk,
	// and more readers only make it seek.
	maxParallel = 4
	// warnInterval is the least time between repetitions of a warning.
	warnInterval = time.Minute
)

// Options configure a Manager. FS, Disk, SetClosed and the counts of internal logs are optional.
type Options struct {
	DataDir string
	FS      storage.FS // nil for the machine's file system
	MaxOpen int        // logs; each keeps a file open
	// ExtraInternal is how many logs of internal topics may be open beyond MaxOpen.
	// ExpectedInternal is how many to leave room for before they exist.
	ExtraInternal, ExpectedInternal int
	// Borrowed, if set, returns how many of the SpareFiles are in use. It must not block.
	Borrowed       func() int
	Disk           *disk.Budget
	RetentionCheck time.Duration
	// SetClosed is told when a log cannot be opened, and when that is over. It must not block.
	SetClosed func(topic uuid.UUID, number int32, closed bool)
	// ClusterID returns the id of the daemon's cluster, once logs are opened.
	ClusterID func() string
	// VerifyCluster must succeed before logs unknown to the registry are removed.
	VerifyCluster func(context.Context) error
	Pulse         *monitor.Pulse // beats for each log of a long operation
	Metrics       prometheus.Registerer
	Logger        *slog.Logger
	// Failures, if set, gets the work that keeps failing.
	Failures *retrylog.Tracker
}

// Spec says how a log is opened. Only Settings can change while it is open.
type Spec struct {
	TopicID  uuid.UUID
	Epoch    int32
	Settings Settings
}

// Entry is the state of a partition on this node: open, failed to open, or pending.
type Entry struct {
	registry.TopicPartition
	Spec
	Log *partition.Local // set if it is open
	Err error            // set if the last attempt to open it failed
	// Unopened is set if the daemon is known never to have served the log.
	Unopened bool

	backoff time.Duration // the last delay after a failure
	opened  time.Time
	// returned is set from the log's return from stray/ until it is open.
	returned bool
	// previous is the closed log that this one replaces. It knows which batches it has
	// refused, which later batches of the same producers must not overtake.
	previous *partition.Local
}

// Pending reports whether no attempt has been made to open the log.
func (e Entry) Pending() bool { return e.Log == nil && e.Err == nil }

// Failure returns why the log is not open or takes no appends, or nil.
func (e Entry) Failure() error {
	if e.Log != nil {
		return e.Log.Trouble()
	}
	return e.Err
}

// Successor returns the pending entry that replaces e once e is closed.
func (e Entry) Successor(spec Spec) Entry {
	next := Entry{TopicPartition: e.TopicPartition, Spec: spec, backoff: e.backoff}
	if spec.TopicID == e.TopicID {
		next.previous = cmp.Or(e.Log, e.previous)
	}
	return next
}

// Manager owns the logs of this node. Get, Usage, Failures, CheckCapacity, Import and Run
// may be called from any goroutine; all other methods belong to a single one.
type Manager struct {
	opts    Options
	dirs    *directories
	journal *sharedJournal
	metrics *metrics

	decoders storage.Decoders
	expected map[registry.TopicPartition]Past // see Expect
	newEpoch chan struct{}
	newLoss  chan struct{}
	newFound chan struct{}

	open        logCount
	limitWarned time.Time
	backlog     []registry.TopicPartition // in order; those no longer in queued are skipped
	queued      map[registry.TopicPartition]bool
	retries     map[registry.TopicPartition]time.Time // logs that failed to open, with their next attempt
	probes      map[registry.TopicPartition]probe     // open logs whose disk refuses writes

	hasFailed  atomic.Bool // set at the first failure of any log, and never cleared
	diskError  chan struct{}
	mu         sync.RWMutex                            // never held while calling a log
	entries    map[registry.TopicPartition]*Entry      // replaced, never modified
	retiring   map[registry.TopicPartition]bool        // between Withdraw and the end of Retire
	known      logCount                                // of entries
	reported   []registry.TopicPartition               // disk errors that have no probe yet
	marked     map[registry.TopicPartition]Replacement // of the lost logs that may be replaced
	replacedAt time.Time                               // when marked last grew
	found      []Found                                 // until TakeFound
}

// New returns a Manager without logs. It does not touch the disk.
func New(o Options) *Manager {
	o.Failures = cmp.Or(o.Failures, retrylog.NewTracker(o.Logger))
	m := &Manager{opts: o, dirs: newDirectories(o.DataDir, o.Logger, o.ClusterID, o.VerifyCluster), diskError: make(chan struct{}, 1),
		queued: map[registry.TopicPartition]bool{}, retries: map[registry.TopicPartition]time.Time{}, probes: map[registry.TopicPartition]probe{}, entries: map[registry.TopicPartition]*Entry{}}
	m.expected, m.retiring, m.newEpoch = map[registry.TopicPartition]Past{}, map[registry.TopicPartition]bool{}, make(chan struct{}, 1)
	m.marked, m.newLoss = map[registry.TopicPartition]Replacement{}, make(chan struct{}, 1)
	m.newFound = make(chan struct{}, 1)
	m.metrics = newMetrics(o.Metrics, m.allEntries)
	m.journal = &sharedJournal{opts: &m.opts, syncTimes: m.metrics.syncTimes}
	m.dirs.forget, m.dirs.disk = m.journal.forget, o.Disk
	m.dirs.failures = o.Failures
	return m
}

// Run compacts logs, applies retention and removes directories until ctx ends. Call it
// when the node's logs have been opened.
func (m *Manager) Run(ctx context.Context) {
	m.journal.warnOrphans()
	var wg sync.WaitGroup
	wg.Go(func() { (&cleaner{logs: m, state: map[*partition.Local]cleanerState{}}).compactLoop(ctx) })
	wg.Go(func() { (&retainer{logs: m}).deleteLoop(ctx) })
	m.dirs.sweepLoop(ctx)
	wg.Wait()
}

// Get returns the entry of a partition, or nil. The caller must not modify it.
func (m *Manager) Get(id registry.TopicPartition) *Entry {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.entries[id]
}

func (m *Manager) put(e Entry) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.entries[e.TopicPartition] == nil {
		m.known.add(e.Topic, 1)
	}
	if e.Err != nil {
		m.hasFailed.Store(true)
	}
	m.noteClosed(m.entries[e.TopicPartition], &e)
	m.entries[e.TopicPartition] = &e
}

// noteClosed passes on the change from one entry of a partition to the next. Either may be nil.
func (m *Manager) noteClosed(before, now *Entry) {
	wasClosed, isClosed := before != nil && before.Err != nil, now != nil && now.Err != nil
	switch {
	case m.opts.SetClosed == nil:
	case isClosed && !wasClosed:
		m.opts.SetClosed(now.TopicID, now.Number, true)
	case wasClosed && !isClosed:
		m.opts.SetClosed(before.TopicID, before.Number, false)
	}
}

func (m *Manager) allEntries() []*Entry {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return slices.Collect(maps.Values(m.entries))
}

// Failures says which logs cannot be opened or have failed, and why, or returns "". A full disk does not count.
func (m *Manager) Failures() string {
	if !m.hasFailed.Load() { // each observer asks every second, and there may be thousands of logs
		return ""
	}
	var failed []*Entry
	for _, e := range m.allEntries() {
		if err := e.Failure(); err != nil && !errors.Is(err, storage.ErrDiskFull) {
			failed = append(failed, e)
		}
	}
	if len(failed) == 0 {
		return ""
	}
	e := slices.MinFunc(failed, func(a, b *Entry) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Number, b.Number))
	})
	return fmt.Sprintf("%s: %v", safetext.More(fmt.Sprint(e.Topic, "/", e.Number), len(failed)-1), e.Failure())
}

// Usage returns the sizes of the open logs and of their file system.
func (m *Manager) Usage() api.LogDir {
	dir := api.LogDir{Path: m.dirs.logs(), Total: -1, Usable: m.opts.Disk.Usable()}
	if path, err := filepath.Abs(dir.Path); err == nil {
		dir.Path = path
	}
	for _, path := range []string{m.opts.DataDir, dir.Path} { // the latter may not exist yet
		if total, _ := diskspace.Stat(path); total > 0 {
			dir.Total = total
		}
	}
	for _, e := range m.allEntries() {
		if e.Log != nil && e.Log.Failure() == nil { // Kafka omits offline replicas too
			dir.Logs = append(dir.Logs, api.PartitionLog{Topic: e.Topic, Partition: e.Number, Bytes: e.Log.Size()})
		}
	}
	slices.SortFunc(dir.Logs, func(a, b api.PartitionLog) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	return dir
}

// StoredTopicID returns the topic id in a partition's directory, or "" if there is none.
func (m *Manager) StoredTopicID(id registry.TopicPartition) string {
	return m.dirs.topicID(id.Topic, id.Number)
}

// Reconfigure applies the entries' settings to their open logs. It returns the entries
// for which that failed, to be passed to Reopen.
func (m *Manager) Reconfigure(list []Entry) (failed []Entry) {
	errs := make([]error, len(list))
	m.parallel(len(list), func(i int) { errs[i] = list[i].Log.Change(list[i].Settings.forPartition()) })
	for i, e := range list {
		if errs[i] != nil {
			m.logger(e.TopicPartition).Warn("partition is reopened to apply its settings", "error", errs[i])
			failed = append(failed, e)
			continue
		}
		m.put(e)
	}
	return failed
}

func (m *Manager) logger(id registry.TopicPartition) *slog.Logger {
	return m.opts.Logger.With("topic", id.Topic, "partition", id.Number)
}

// noteUpkeep notes an attempt to compact or trim a log. A full disk is a problem of its own.
func (m *Manager) noteUpkeep(work string, id registry.TopicPartition, err error) {
	if subject := retrylog.Partition(work, id.Topic, id.Number); m.diskFull(err) {
		m.opts.Failures.Forget(subject)
	} else {
		m.opts.Failures.Note(subject, err, time.Now())
	}
}

// parallel calls f for 0 to n-1, maxParallel at a time.
func (m *Manager) parallel(n int, f func(i int)) {
	var wg sync.WaitGroup
	slots := make(chan struct{}, maxParallel)
	for i := range n {
		slots <- struct{}{}
		m.opts.Pulse.Beat()
		wg.Go(func() {
			defer func() { <-slots }()
			f(i)
		})
	}
	wg.Wait()
}
