// Package disk keeps a daemon running on a full disk. It stops the logs before they use
// the last free bytes, and holds a reserve file for when another process uses them.
// docs/guides/operate.md lists the thresholds.
package disk

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/diskspace"
	"github.com/muster-io/muster/internal/pause"
)

// A level is the space that a kind of write must leave, in units. Space means the free
// bytes plus the reserve.
type level int64

const (
	essential  level = 0 // etcd, the daemon's identity, and deletions
	metadata   level = 1 // indexes and other small files of a log
	commits    level = 2 // records of internal topics
	compaction level = 3
	records    level = 5 // also the journal, which is optional
)

const (
	reserveUnits = 3
	// A unit is this large, or less on a small disk. Most of it is for etcd.
	unitWithEtcd, unitWithoutEtcd = 16 << 20, 2 << 20
	checkInterval                 = 500 * time.Millisecond
)

// Options configure a Guard. All fields are required.
type Options struct {
	DataDir string // must exist
	Etcd    bool   // whether DataDir holds an embedded etcd
	// Stat measures a file system; see [diskspace.Stat].
	Stat    func(path string) (total, free int64)
	Metrics prometheus.Registerer
	Logger  *slog.Logger
}

// Guard divides the last space of a disk. It is safe for concurrent use. A nil Guard
// supports FS, Spend, Full, Refuses and Usable, and restricts nothing.
type Guard struct {
	opts          Options
	unit          int64 // 0 if the size of the disk is unknown
	reserve       reserve
	writes, syncs activity

	// Probes read these without a lock, which a hanging disk could hold up.
	space  atomic.Int64 // as last measured
	credit atomic.Int64 // bytes that may be written without measuring again
	full   atomic.Bool

	mu       sync.Mutex
	resumeAt int64 // the space at which a full disk takes records again
}

// New returns a Guard. It writes nothing; call Refill and Run.
func New(o Options) *Guard {
	total, _ := o.Stat(o.DataDir)
	g := &Guard{opts: o, unit: min(unitWithoutEtcd, total/64)}
	if o.Etcd {
		g.unit = min(unitWithEtcd, total/16)
	}
	g.reserve.open(filepath.Join(o.DataDir, "reserve"))
	g.measure(0)
	metric.GaugeFunc(o.Metrics, "disk_usable_bytes", "Space left for records; -1 if it is unknown.", g.Usable)
	metric.GaugeFunc(o.Metrics, "disk_reserve_bytes", "Size of the reserve file.", g.reserve.size.Load)
	metric.BoolFunc(o.Metrics, "disk_full", "1 while records are refused for lack of space, else 0.", g.Full)
	return g
}

// Run measures the disk and refills the reserve until ctx ends.
func (g *Guard) Run(ctx context.Context) {
	for pause.Sleep(ctx, checkInterval) {
		g.Refill()
		g.measure(0)
	}
}

// Refill grows the reserve to its full size, as far as there is room. It leaves a little
// space free, for the writes that the reserve has just been spent on.
func (g *Guard) Refill() {
	_, free := g.opts.Stat(g.opts.DataDir)
	g.reserve.grow(free-g.unit/8, reserveUnits*g.unit)
}

func (g *Guard) bytes(l level) int64 { return int64(l) * g.unit }

// measure updates the state for a write of n bytes of records, and returns the space.
func (g *Guard) measure(n int64) int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.reserve.mu.Lock()                                               // or bytes that move would count twice, or not at all
	total, free := g.opts.Stat(filepath.Join(g.opts.DataDir, "logs")) // it may be a mount point
	if total == 0 {
		total, free = g.opts.Stat(g.opts.DataDir)
	}
	space := free + g.reserve.size.Load()
	g.reserve.mu.Unlock()
	if total == 0 || g.unit == 0 {
		return g.space.Load()
	}
	g.space.Store(space)
	spare := space - n - g.bytes(records)
	switch {
	case !g.Full() && spare < 0:
		// Ask for more than was missing, so that the state does not flap.
		g.resumeAt = g.bytes(records) + n + g.unit/2
		g.opts.Logger.Error("disk is full, partitions are read-only: delete topics or records, lower retention, or free other space",
			"dir", g.opts.DataDir, "bytes_to_free", g.resumeAt-space)
		g.full.Store(true)
	case g.Full() && spare >= 0 && space >= g.resumeAt:
		g.opts.Logger.Info("disk has room again", "dir", g.opts.DataDir)
		g.full.Store(false)
	}
	if g.Full() {
		spare = 0
	}
	g.credit.Store(min(spare, g.unit/4))
	return space
}

// admit reports whether n bytes may be written at a level.
func (g *Guard) admit(l level, n int64) bool {
	switch {
	case l <= metadata || g.unit == 0 || g.credit.Add(-n) > 0:
		return true
	case l == records:
		g.measure(min(n, g.unit)) // one huge write must not block all others for long
		return !g.Full() && g.space.Load()-n >= g.bytes(records)
	}
	return g.measure(0)-n >= g.bytes(l)
}

// Spend calls write, and calls it again with bytes from the reserve if the disk is full.
func (g *Guard) Spend(bytes int64, write func() error) error {
	if g == nil {
		return write()
	}
	return g.spend(essential, bytes, write)
}

func (g *Guard) spend(l level, bytes int64, write func() error) error {
	err := write()
	if diskspace.IsFull(err) {
		g.measure(0)
		err = g.reserve.spend(bytes, g.bytes(l), write, err)
	}
	return err
}

// Full reports whether records are refused.
func (g *Guard) Full() bool { return g != nil && g.full.Load() }

// Refuses reports whether the logs of internal topics, or of others, should stay read-only.
func (g *Guard) Refuses(internal bool) bool {
	return g.Full() && (!internal || g.space.Load() < g.bytes(commits)+g.unit/8)
}

// Low reports whether less than a unit is left besides the reserve.
func (g *Guard) Low() bool { return g.space.Load() < (reserveUnits+1)*g.unit }

// Usable returns the space left for records, or -1 if it is unknown.
func (g *Guard) Usable() int64 {
	switch {
	case g == nil || g.unit == 0:
		return -1
	case g.Full():
		return 0
	}
	return max(0, g.space.Load()-g.bytes(records))
}

// Stalled returns how long the logs' writes or syncs have waited without any completing.
func (g *Guard) Stalled() time.Duration { return max(g.writes.stalled(), g.syncs.stalled()) }
