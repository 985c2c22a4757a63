package leaders_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// TestSimulation runs clients against three daemons under random faults. A seed fixes the
// random numbers, but not the order in which goroutines draw them. SEEDS sets the number of runs,
// and LOG=1 shows the daemons' logs.
func TestSimulation(t *testing.T) {
	count := soak.Rounds(2, 300)
	if race.Enabled {
		count /= 6
	}
	for _, seed := range soak.Seeds(t, count) {
		store := []string{registry.StoreEtcd, registry.StoreDisk}[seed%2]
		passed := t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inWorld(t, seed, 4, store, func(w *world) { (&simulation{world: w, seed: seed, store: store, moving: seed%6 != 2}).run() })
		})
		if !passed {
			return
		}
	}
}

type simulation struct {
	*world
	seed   uint64
	store  string // the setting
	moving bool   // whether it changes
	groups []*history
}

// history is what a group's only client has done. The client numbers its operations, and
// commits that number or deletes the group.
type history struct {
	name        string
	partitions  int
	deleteEvery int64 // 0 for never
	sent        atomic.Int64
	known       atomic.Int64 // the latest that was acknowledged, or that a fetch has shown
	acked       atomic.Int64
}

func (h *history) deletes(n int64) bool { return h.deleteEvery > 0 && n%h.deleteEvery == 0 }

func (h *history) raise(n int64) {
	for old := h.known.Load(); old < n && !h.known.CompareAndSwap(old, n); old = h.known.Load() {
	}
}

// allows reports whether a fetch may show an offset if operation known had taken effect before.
func (h *history) allows(offset, known int64) bool {
	if offset != offsets.None {
		return offset >= known && offset <= h.sent.Load()
	}
	for n := known; n <= h.sent.Load(); n++ {
		if n == 0 || h.deletes(n) {
			return true
		}
	}
	return false
}

func (s *simulation) violated(format string, args ...any) {
	s.t.Helper()
	s.t.Errorf("SEED=%d, at %v: %s", s.seed, time.Since(s.began), fmt.Sprintf(format, args...))
}

func (s *simulation) run() {
	ctx, stopClients := context.WithCancel(s.ctx)
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stopClients()
	for p := range s.partitions {
		rising, churning := &history{name: s.groupIn(p, 0), partitions: 2}, &history{name: s.groupIn(p, 1), partitions: 1, deleteEvery: 2 + int64(p)}
		if p == 0 {
			rising.partitions = 150 // more than one list of operations in a transaction
		}
		s.groups = append(s.groups, rising, churning)
		clients.Go(func() { s.follow(ctx, p) })
		clients.Go(func() { s.commitLate(ctx, s.groupIn(p, 2)) })
		dual := s.dualClient(s.groupIn(p, 3), []string{"", "m"}[p%2])
		clients.Go(func() { s.commitDual(ctx, dual) })
	}
	for _, h := range s.groups {
		clients.Go(func() { s.commit(ctx, h) })
		clients.Go(func() { s.fetch(ctx, h) })
	}

	s.faults.Store(true)
	for end := time.Now().Add(40 * time.Second); time.Now().Before(end) && !s.t.Failed(); {
		s.disturb()
	}
	s.faults.Store(false)
	if s.t.Failed() {
		return
	}
	for id := int32(1); id <= 3; id++ { // a rolling restart, which also ends all other faults
		if n := s.node(id); n != nil {
			n.link.cut.Store(false)
		}
		time.Sleep(3 * time.Second)
		s.stop(id)
		s.start(id)
	}
	time.Sleep(10 * time.Second)
	before := make([]int64, len(s.groups))
	for i, h := range s.groups {
		before[i] = h.acked.Load()
	}
	time.Sleep(3 * time.Second)
	stopClients()
	clients.Wait()
	for i, h := range s.groups {
		if h.acked.Load() == before[i] {
			s.violated("group %s makes no progress after the faults", h.name)
		}
	}
	time.Sleep(time.Minute)
	s.checkQuiet()
}

// disturb causes or ends one fault, and lets some time pass.
func (s *simulation) disturb() {
	id := s.anyID()
	switch n, fault := s.node(id), s.intN(12); {
	case n == nil:
		s.start(id)
	case n.link.cut.Load() || n.link.deaf.Load() || n.link.full.Load():
		n.link.cut.Store(false)
		n.link.deaf.Store(false)
		n.link.full.Store(false)
	case fault < 1:
		s.kill(id)
	case fault < 2:
		s.stop(id)
	case fault < 3:
		s.kill(id)
		s.start(id)
	case fault < 4:
		n.link.cut.Store(true)
	case fault < 5:
		n.link.full.Store(true)
	case fault < 8: // taken for dead, and slow to hear of it
		n.link.deaf.Store(fault < 7)
		s.slander(n)
	case s.moving:
		s.changeStore()
	}
	time.Sleep(s.upTo(1500 * time.Millisecond))
}

// slander makes the other daemons take a live one for dead.
func (s *simulation) slander(n *node) {
	s.refuse(n, true)
	time.Sleep(50 * time.Millisecond)
	s.refuse(n, false)
}

// changeStore starts a move, and may hit a daemon in the middle of it.
func (s *simulation) changeStore() {
	s.store = map[string]string{registry.StoreEtcd: registry.StoreDisk, registry.StoreDisk: registry.StoreEtcd}[s.store]
	s.configure(registry.SettingStore, s.store)
	for id := int32(1); id <= 3; id++ {
		if n := s.node(id); n != nil {
			n.link.lateSwitch.Store(false)
		}
	}
	for range 300 {
		time.Sleep(latency / 2)
		n := s.node(s.anyID())
		if n == nil || !n.link.lateSwitch.Swap(false) {
			continue
		}
		switch s.intN(4) {
		case 0:
			s.slander(n)
		case 1, 2:
			s.kill(n.id)
			s.start(n.id)
			s.node(n.id).link.full.Store(true) // so that no new move refuses the switch
			return
		}
	}
}

// commit is a group's client. It stays with its coordinator until that fails.
func (s *simulation) commit(ctx context.Context, h *history) {
	var at *node
	for pause.Sleep(ctx, s.pace(h)) {
		if at == nil {
			if at = s.coordinator(h.name); at == nil {
				continue
			}
		}
		var err error
		n := h.sent.Add(1)
		if h.deletes(n) {
			err = at.deleteGroup(h.name)
		} else {
			err = at.commit(h.name, h.partitions, n, "")
		}
		if err != nil || at.link.dead.Load() {
			at = nil
			continue
		}
		h.acked.Store(n)
		h.raise(n)
	}
}

// pace has bursts, so that requests meet the short steps of a handover.
func (s *simulation) pace(h *history) time.Duration {
	if h.partitions < 10 && s.intN(3) > 0 {
		return s.upTo(5 * latency)
	}
	return s.upTo(time.Duration(200+10*h.partitions) * time.Millisecond)
}

// fetch asks all daemons for a group's offset, whether they lead or only believe so.
func (s *simulation) fetch(ctx context.Context, h *history) {
	for pause.Sleep(ctx, s.upTo(100*time.Millisecond)) {
		n, known := s.node(s.anyID()), h.known.Load()
		offset, err := n.fetch(h.name, 0)
		code, _ := errors.AsType[*kerr.Error](err)
		switch {
		case n == nil || n.link.dead.Load():
		case err == nil && !h.allows(offset, known):
			s.violated("daemon %d shows offset %d of group %s after operation %d", n.id, offset, h.name, known)
			return
		case err == nil && h.partitions < 10: // a larger commit may show in parts
			h.raise(offset)
		case err != nil && code != kerr.NotCoordinator && code != kerr.CoordinatorLoadInProgress:
			s.violated("a fetch fails with an error that ends clients: %v", err)
			return
		}
	}
}

// follow reads a partition from any daemon that serves it.
func (s *simulation) follow(ctx context.Context, p int32) {
	var position, end int64
	var epoch int32
	seen := map[int64]string{}
	for pause.Sleep(ctx, s.upTo(100*time.Millisecond)) {
		log := s.node(s.anyID()).log(p)
		if log == nil {
			continue
		}
		if watermark := log.HighWatermark(); log.LeaderEpoch() >= epoch && watermark < end {
			s.violated("partition %d ends at %d in epoch %d, and ended at %d in epoch %d", p, watermark, log.LeaderEpoch(), end, epoch)
			return
		} else if watermark > end {
			epoch, end = log.LeaderEpoch(), watermark
		}
		if s.intN(20) == 0 {
			position = max(position-200, 0)
		}
		records, next, err := read(log, position, 1<<16)
		if errors.Is(err, errBadBatch) {
			s.violated("partition %d: %v", p, err)
			return
		}
		for _, r := range records {
			content := string(r.key) + string(r.value)
			if old, ok := seen[r.offset]; ok && old != content {
				s.violated("partition %d has two records at offset %d", p, r.offset)
				return
			}
			seen[r.offset] = content
		}
		if err == nil {
			position = next
		}
	}
}

// checkQuiet checks a cluster that has been left alone.
func (s *simulation) checkQuiet() {
	inTopic := map[offsets.Key]int64{}
	for p := range s.partitions {
		state := s.state(p)
		if state.InEtcd() != (s.store == registry.StoreEtcd) {
			s.violated("partition %d is not in the store %s: %+v", p, s.store, state)
		}
		for id := int32(1); id <= 3; id++ {
			if serves := s.node(id).log(p) != nil; serves != (id == state.Leader) {
				s.violated("daemon %d serves partition %d: %v; its state is %+v", id, p, serves, state)
				return
			}
		}
		maps.Copy(inTopic, s.readAll(p))
	}
	for _, h := range s.groups {
		for p := range int32(h.partitions) {
			offset, err := s.coordinator(h.name).fetch(h.name, p)
			read, ok := inTopic[offsets.Key{Group: h.name, Topic: "t", Partition: p}]
			if err != nil || !h.allows(offset, h.known.Load()) || ok != (offset != offsets.None) || ok && read != offset {
				s.violated("group %s has offset %d (%v) after operation %d; the topic has %d (%v)", h.name, offset, err, h.known.Load(), read, ok)
				return
			}
		}
	}
	s.checkLeftovers()
	revision := s.etcd.Revision()
	if time.Sleep(time.Minute); s.etcd.Revision() != revision {
		s.violated("an idle cluster writes: %+v", s.etcd.History(revision)[0].Key)
	}
}

func (s *simulation) checkLeftovers() {
	directories := 0
	if s.store == registry.StoreEtcd {
		if counts := slices.Collect(maps.Values(s.counts())); len(counts) < 3 || slices.Max(counts) > slices.Min(counts)+1 {
			s.violated("the leads are not balanced: %v", s.counts())
		}
	} else if left := s.keys(root.Coordination()); len(left) > 0 {
		s.violated("%d keys are left in etcd, such as %s", len(left), left[0].Key)
	}
	for id := int32(1); id <= 3; id++ {
		found, _ := filepath.Glob(filepath.Join(s.dataDir(id), "logs", "*"))
		directories += len(found)
	}
	if s.store == registry.StoreEtcd && directories > 0 {
		s.violated("%d logs are left on disk", directories)
	}
}
