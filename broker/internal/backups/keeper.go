package backups

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

const (
	turnPath = "/cluster/backup_turn"
	// turnLimit bounds the wait for a turn, because the daemon that has it may hang on its disk.
	turnLimit = 5 * time.Minute
	// leaveLimit bounds the end of a turn, which a stop waits for. The lease expires anyway.
	leaveLimit = time.Second
	// writeLimit allows for a registry of 8 GiB.
	writeLimit = 30 * time.Minute
	// The delay after a failure doubles from firstRetry up to the interval.
	firstRetry = 10 * time.Second
)

// Options configure a Keeper. All fields are required.
type Options struct {
	BrokerID int32
	Root     registry.Root
	Dir      string
	Interval time.Duration // zero turns backups off
	Keep     int
	// FirstUsed is when the daemon's data directory was first used.
	FirstUsed time.Time
	// Stat measures a file system; see diskspace.Stat.
	Stat    func(path string) (total, free int64)
	Metrics prometheus.Registerer
	Logger  *slog.Logger
}

// A Source is a registry to back up.
type Source struct {
	Store     registry.Store
	ClusterID string // a registry with another id has lost its keys, and is not backed up
}

// A Keeper writes the backups of one daemon.
type Keeper struct {
	opts     Options
	failures prometheus.Counter

	// A scrape reads these, and must not wait for a disk.
	newest       atomic.Pointer[time.Time] // nil until Run has looked at the directory
	count, bytes atomic.Int64
	failure      atomic.Pointer[string] // nil unless the last attempt has failed
}

// New returns a Keeper, and registers its metrics. It writes nothing; call Run.
func New(o Options) *Keeper {
	k := &Keeper{opts: o}
	k.failures = metric.Counter(o.Metrics, "backup_failures_total", "Attempts to back up the registry that failed.")
	metric.GaugeFunc(o.Metrics, "backup_age_seconds", "Age of this daemon's newest backup, or of its data directory if it has none; -1 if backups are off or the daemon is starting.", k.age)
	metric.GaugeFunc(o.Metrics, "backup_interval_seconds", "Time between backups; 0 if they are off.", o.Interval.Seconds)
	metric.GaugeFunc(o.Metrics, "backup_files", "Backups that this daemon keeps.", k.count.Load)
	metric.GaugeFunc(o.Metrics, "backup_size_bytes", "Total size of the backups that this daemon keeps.", k.bytes.Load)
	return k
}

func (k *Keeper) age() float64 {
	if newest := k.newest.Load(); newest != nil {
		return time.Since(*newest).Seconds()
	}
	return -1
}

// Failure says why the last attempt has failed and when the next is due, or returns "".
func (k *Keeper) Failure() string {
	if text := k.failure.Load(); text != nil {
		return *text
	}
	return ""
}

// Run writes backups until ctx ends.
func (k *Keeper) Run(ctx context.Context, src Source) {
	if k.opts.Interval == 0 {
		return
	}
	retry := pause.Backoff{Min: min(firstRetry, k.opts.Interval), Max: k.opts.Interval}
	for delay := k.resume(src); pause.Sleep(ctx, delay); {
		err := k.backUp(ctx, src)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			delay = retry.Next()
			k.failure.Store(new(fmt.Sprintf("%.500s; it tries again at %s", err, time.Now().Add(delay).UTC().Format(time.RFC3339))))
			k.failures.Inc()
			k.opts.Logger.Error("cannot back up the registry, trying again", "dir", k.opts.Dir, "pause", delay, "error", err)
		default:
			k.failure.Store(nil)
			retry.Reset()
			delay = k.opts.Interval - time.Since(*k.newest.Load())
		}
	}
}

// resume finds the newest backup of earlier runs, and returns the time until the next is due.
func (k *Keeper) resume(src Source) time.Duration {
	files, err := k.prepareDir()
	last := k.opts.FirstUsed
	for _, f := range files {
		if f.cluster == checksum(src.ClusterID) {
			last = f.time
		}
	}
	age := time.Since(last)
	unknown := age < 0 || last.IsZero()
	if unknown {
		age = k.opts.Interval
	}
	newest := time.Now().Add(-age) // unlike last, it follows the monotonic clock
	k.newest.Store(&newest)
	if err != nil { // a failed attempt tells the operator now, and not in an hour
		return 0
	}
	return k.opts.Interval - age
}

// backUp writes one backup in this daemon's turn.
func (k *Keeper) backUp(ctx context.Context, src Source) error {
	leave, err := k.awaitTurn(ctx, src.Store)
	defer leave()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		k.opts.Logger.Warn("backing up the registry out of turn", "error", err)
	}
	ctx, cancel := context.WithTimeout(ctx, writeLimit)
	defer cancel()
	err = k.write(ctx, src, true)
	if errors.Is(err, registry.ErrCompacted) { // a busy etcd keeps less than a minute of history
		err = k.write(ctx, src, false)
	}
	return err
}

// awaitTurn waits until no other daemon writes a backup. Call leave even after an error.
func (k *Keeper) awaitTurn(ctx context.Context, st registry.Store) (leave func(), err error) {
	limited, cancel := context.WithTimeout(ctx, turnLimit)
	defer cancel()
	session, err := registry.OpenSession(limited, st, registry.SessionOptions{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return func() {}, err
	}
	_, err = registry.Own(limited, session, k.opts.Root.Key(turnPath), []byte(strconv.Itoa(int(k.opts.BrokerID))))
	return func() {
		limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveLimit)
		defer cancel()
		_ = session.Close(limited)
	}, err
}
