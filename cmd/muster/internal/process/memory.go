// Package process fits a daemon's process to its host: it paces the garbage collector, and notifies
// systemd.
package process

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/muster-io/muster/internal/base/pause"
)

const (
	gcLook = time.Second
	// gcBusy is how many collections in gcLook are too many: each marks all that lives,
	// and under a load of commits they took a third of the processors.
	gcBusy = 4
	// GCRoom is what may be allocated between two collections of a busy daemon, unless
	// that is less than lives.
	GCRoom = 128 << 20
	// GCKafkaRoom replaces GCRoom in front of Kafka, where the daemon promises to stay within
	// --kafka-buffer and 100 MB.
	GCKafkaRoom = 24 << 20
	// gcPercent is Go's own.
	gcPercent = 100
	// With gcCrowd new goroutines in gcLook, many clients are connecting. They get no GCRoom:
	// their state would be scattered among garbage, and keep all of it in use for good.
	gcCrowd = 200
	// With as many in gcCrowdLooks, the daemon is not calm either. It allocates little only because it lacks
	// processor time, and collections would take a fifth of that. So a small heap gets some room after all.
	gcCrowdLooks   = 20
	gcCrowdRoom    = 64 << 20
	gcCrowdPercent = 400

	// A large heap that changes little need not double between collections. It may grow by
	// the most of gcLeanPercent, gcLeanRoom, and what it allocates in gcLeanLooks.
	gcLeanPercent = 15
	gcLeanRoom    = 20 << 20
	gcLeanLooks   = 2

	// When such a heap calms down after a burst, its free memory is returned at once, which
	// would take the runtime minutes. That happens at most once in gcReleasePause.
	gcReleasePause = 10 * time.Second
)

// heapShare is how much of the memory there is the heap may grow to. The rest is for the
// page cache, which counts as the container's: without it the disk is read for each page of
// the program and of etcd's database again and again.
const heapShare = 0.5

// LimitMemory has garbage collected in time where the container, or else the machine, has
// less memory than the heap would grow to. GOMEMLIMIT in the environment wins.
func LimitMemory(log *slog.Logger) {
	available := memlimit.ApplyFallback(memlimit.FromCgroup, memlimit.FromSystem)
	if _, err := memlimit.Set(memlimit.WithProvider(available), memlimit.WithRatio(heapShare)); err != nil {
		log.Warn("cannot determine the available memory; set GOMEMLIMIT", "error", err)
	}
}

// cautiousGroupMemory is the default of --group-max-memory-bytes in a container of unknown size.
const cautiousGroupMemory = 128 << 20

// DefaultGroupMemory returns what replaces the default of broker.Config.GroupMaxMemoryBytes if the process
// is in a cgroup whose limit it cannot read, and otherwise zero. A sandbox may hide the cgroup's files, as
// "ip netns exec" does.
func DefaultGroupMemory(cgroupLimit memlimit.Provider, log *slog.Logger) int64 {
	_, err := cgroupLimit()
	known := err == nil || errors.Is(err, memlimit.ErrNoLimit) || errors.Is(err, memlimit.ErrNoCgroup) || errors.Is(err, memlimit.ErrCgroupsNotSupported)
	if known || os.Getenv("GOMEMLIMIT") != "" {
		return 0
	}
	log.Info("cannot read the container's memory limit, so groups get little memory; set GOMEMLIMIT to half of it",
		"group_max_memory_bytes", cautiousGroupMemory, "reason", err)
	return cautiousGroupMemory
}

// PaceGC lets the heap of a daemon that is busy grow further between two collections,
// until ctx ends. It keeps that of a calm one small. It does nothing if GOGC is set.
func PaceGC(ctx context.Context, room uint64) {
	if _, set := os.LookupEnv("GOGC"); set {
		return
	}
	defer debug.SetGCPercent(gcPercent)
	paced, percent, before := gcPercent, gcPercent, readHeap()
	burst := true // the start
	var released time.Time
	var arrivals crowd
	for pause.UntilTick(ctx, gcLook) {
		now := readHeap()
		allocated := now.allocated - before.allocated
		paced = pacedPercent(paced, now.cycles-before.cycles, allocated, now.live, room)
		if now.goroutines > before.goroutines+gcCrowd {
			paced = gcPercent
		}
		crowded := arrivals.step(now.goroutines)
		next := paced
		switch {
		case paced != gcPercent:
		case crowded:
			next = crowdPercent(allocated, now.live+now.stacks, room) // the percent applies to both
		default:
			next = leanPercent(allocated, now.live+now.stacks)
		}
		if next != percent {
			percent = next
			debug.SetGCPercent(percent)
		}
		if crowded || allocated > now.live/4 {
			burst = true
		} else if burst && percent <= gcPercent/2 && time.Since(released) >= gcReleasePause {
			debug.FreeOSMemory()
			burst, released = false, time.Now()
		}
		before = now
	}
}

// A crowd has the numbers of goroutines at the latest looks, the oldest first.
type crowd []uint64

// step takes in a look, and reports whether clients keep arriving.
func (c *crowd) step(goroutines uint64) bool {
	*c = append((*c)[max(len(*c)-gcCrowdLooks, 0):], goroutines)
	return goroutines > (*c)[0]+gcCrowd
}

type heapStats struct {
	cycles, allocated uint64 // since the start
	live, stacks      uint64
	goroutines        uint64
}

func readHeap() heapStats {
	s := []metrics.Sample{{Name: "/gc/cycles/automatic:gc-cycles"}, {Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/heap/live:bytes"},
		{Name: "/gc/scan/stack:bytes"}, {Name: "/sched/goroutines:goroutines"}}
	metrics.Read(s)
	return heapStats{s[0].Value.Uint64(), s[1].Value.Uint64(), s[2].Value.Uint64(), s[3].Value.Uint64(), s[4].Value.Uint64()}
}

// leanPercent is the GC percent for a heap that has allocated so many bytes in gcLook.
func leanPercent(allocated, live uint64) int {
	room := max(gcLeanRoom, min(gcLeanLooks*allocated, max(GCRoom, live/2)))
	return int(min(max(room*100/max(live, 1), gcLeanPercent), gcPercent))
}

// crowdPercent is like leanPercent while clients keep arriving. A quick crowd gets no more than Go's own
// percent, because it could outgrow its room several times before the next look.
func crowdPercent(allocated, live, roomBytes uint64) int {
	room := min(roomBytes, gcCrowdRoom)
	if allocated > room/4 {
		return gcPercent
	}
	return int(min(max(room*100/max(live, 1), gcPercent), gcCrowdPercent))
}

// pacedPercent is the GC percent after a second with so many collections and allocated bytes, for
// so many bytes that live. A busy daemon may take several seconds to fill its room.
func pacedPercent(percent int, cycles, allocated, live, roomBytes uint64) int {
	room := int(max(gcPercent, roomBytes*100/max(live, 1<<20)))
	switch {
	case cycles >= gcBusy:
		return room
	case cycles == 0 && allocated <= live:
		return gcPercent
	}
	return min(percent, room)
}
