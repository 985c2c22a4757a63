package main

import (
	"context"
	"log/slog"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

const (
	gcLook = time.Second
	// gcBusy is how many collections in gcLook are too many: each marks all that lives,
	// and under a load of commits they took a third of the processors.
	gcBusy = 4
	// gcRoom is what may be allocated between two collections of a busy daemon, unless
	// that is less than lives.
	gcRoom = 128 << 20
	// gcPercent is Go's own.
	gcPercent = 100

	// A large heap that changes little need not double between collections. It may grow by
	// the most of gcLeanPercent, gcLeanRoom, and what it allocates in gcLeanLooks.
	gcLeanPercent = 15
	gcLeanRoom    = 32 << 20
	gcLeanLooks   = 2

	// After a burst has grown such a heap by gcBurst and by a third, the memory is returned
	// at once. The runtime would take minutes. This happens at most once in gcReleasePause.
	gcBurst        = 64 << 20
	gcReleasePause = 10 * time.Second
)

// heapShare is how much of the memory there is the heap may grow to. The rest is for the
// page cache, which counts as the container's: without it the disk is read for each page of
// the program and of etcd's database again and again.
const heapShare = 0.5

// limitMemory has garbage collected in time where the container, or else the machine, has
// less memory than the heap would grow to. GOMEMLIMIT in the environment wins.
func limitMemory(log *slog.Logger) {
	available := memlimit.ApplyFallback(memlimit.FromCgroup, memlimit.FromSystem)
	if _, err := memlimit.Set(memlimit.WithProvider(available), memlimit.WithRatio(heapShare)); err != nil {
		log.Warn("how much memory there is cannot be told; GOMEMLIMIT can tell it", "error", err)
	}
}

// paceGC lets the heap of a daemon that is busy grow further between two collections,
// until ctx ends. It keeps that of a calm one small. It does nothing if GOGC is set.
func paceGC(ctx context.Context) {
	if _, set := os.LookupEnv("GOGC"); set {
		return
	}
	defer debug.SetGCPercent(gcPercent)
	tick := time.NewTicker(gcLook)
	defer tick.Stop()
	paced, percent, before := gcPercent, gcPercent, readHeap()
	least := before.held // since the last release
	var released time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		now := readHeap()
		paced = pacedPercent(paced, now.cycles-before.cycles, now.live)
		next := paced
		if paced == gcPercent {
			next = leanPercent(now.allocated-before.allocated, now.live)
		}
		if next != percent {
			percent = next
			debug.SetGCPercent(percent)
		}
		if percent <= 2*gcLeanPercent && now.held > least+max(gcBurst, least/3) && time.Since(released) >= gcReleasePause {
			debug.FreeOSMemory()
			least, released = readHeap().held, time.Now()
		}
		before, least = now, min(least, now.held)
	}
}

type heapStats struct {
	cycles, allocated uint64 // since the start
	live, held        uint64 // held is what the process has from the system
}

func readHeap() heapStats {
	s := []metrics.Sample{{Name: "/gc/cycles/automatic:gc-cycles"}, {Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/heap/live:bytes"},
		{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(s)
	return heapStats{s[0].Value.Uint64(), s[1].Value.Uint64(), s[2].Value.Uint64(), s[3].Value.Uint64() - s[4].Value.Uint64()}
}

// leanPercent is the GC percent for a heap that has allocated so many bytes in gcLook.
func leanPercent(allocated, live uint64) int {
	room := max(gcLeanRoom, gcLeanLooks*allocated)
	return int(min(max(room*100/max(live, 1), gcLeanPercent), gcPercent))
}

// pacedPercent is the GC percent after a second with so many collections, for so many
// bytes that live.
func pacedPercent(percent int, cycles, live uint64) int {
	room := int(max(gcPercent, gcRoom*100/max(live, 1<<20)))
	switch {
	case cycles >= gcBusy:
		return room
	case cycles == 0:
		return gcPercent
	}
	return min(percent, room)
}
