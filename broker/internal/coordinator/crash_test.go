package coordinator

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// faults are those of a disk: each is on or off.
type faults struct {
	full      atomic.Bool // writes find no room
	badWrites atomic.Bool
	badSyncs  atomic.Bool
}

func (f *faults) before(op storage.Op, name string) error {
	switch {
	case !strings.HasSuffix(name, ".log"):
	case op == storage.OpWrite && f.full.Load():
		return &storage.ShortWrite{Bytes: 30, Err: syscall.ENOSPC}
	case op == storage.OpWrite && f.badWrites.Load(), op == storage.OpSync && f.badSyncs.Load():
		return syscall.EIO
	}
	return nil
}

// stateOf folds what a log holds, decoded with franz-go.
func stateOf(t *testing.T, log partition.Partition) map[string]string {
	t.Helper()
	state := map[string]string{}
	for at := log.Start(); at < log.HighWatermark(); {
		b, err := log.Read(at, 1<<20)
		if err != nil || len(b) == 0 {
			t.Fatalf("read at %d: %d bytes, %v", at, len(b), err)
		}
		for ; len(b) > 0; b = b[sizeOf(b):] {
			var batch kmsg.RecordBatch
			if err := batch.ReadFrom(b[:sizeOf(b)]); err != nil {
				t.Fatal(err)
			}
			records := batch.Records
			for range batch.NumRecords {
				var r kmsg.Record
				if err := r.ReadFrom(records); err != nil {
					t.Fatal(err)
				}
				records = records[int(r.Length)+varintSize(r.Length):]
				if r.Value == nil {
					delete(state, string(r.Key))
				} else {
					state[string(r.Key)] = string(r.Value)
				}
			}
			at = nextOf(b)
		}
	}
	return state
}

// counter is a submitter that writes 1, 2, 3... under a key of its own.
type counter struct {
	mu          sync.Mutex
	acked, sent int
}

// TestCrashes has submitters write while the disk is full at times, fails, and the
// machine crashes. What was acknowledged is there afterwards, and nothing that was
// never sent; and the state is what the log holds.
func TestCrashes(t *testing.T) {
	rounds := 60
	if testing.Short() || !soak.Enabled() {
		rounds = 15
	}
	seed := soak.Seed(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	mem := storage.NewMemFS()
	counters := make([]*counter, 8)
	for i := range counters {
		counters[i] = &counter{}
	}
	fullSeen := false
	for round := range rounds {
		f := &faults{}
		log, _, err := partition.OpenLocal(partition.LocalOptions{
			Dir: dir, FS: &storage.FaultFS{FS: mem, Before: f.before}, TopicID: storage.TopicID{1}, LeaderEpoch: int32(round), SegmentBytes: 20_000,
		})
		if err != nil {
			t.Fatal(err)
		}
		var full atomic.Bool
		r := New(Options[*toy]{New: newToy, CommitTimeout: deadline, MaxBatchBytes: 500, Listener: Listener{Failed: func(f Failed) {
			if errors.Is(f.Err, storage.ErrDiskFull) {
				full.Store(true)
			}
		}}})
		r.Lead(0, log)
		checkRecovered(t, r, log, counters)

		stop := make(chan struct{})
		var wg sync.WaitGroup
		for i, c := range counters {
			wg.Go(func() { c.count(t, r, fmt.Sprint("c", i), stop) })
		}
		total := func() (n int) {
			for _, c := range counters {
				c.mu.Lock()
				n += c.sent
				c.mu.Unlock()
			}
			return n
		}
		more := func(n int) {
			from := total()
			wait.Until(t, "more operations", func() bool { return total() >= from+n })
		}
		more(20 + rng.IntN(100))
		f.full.Store(true)
		more(20)
		f.full.Store(false)
		more(20 + rng.IntN(100))
		switch rng.IntN(3) {
		case 0:
			f.badWrites.Store(true)
			more(20)
		case 1:
			f.badSyncs.Store(true)
			more(20)
		}
		// What is acknowledged by now must survive; what comes later may.
		acked := make([]int, len(counters))
		for i, c := range counters {
			c.mu.Lock()
			acked[i] = c.acked
			c.mu.Unlock()
		}
		clone := mem.CrashClone(rng.Uint64())
		close(stop)
		wg.Wait()
		r.Close()
		if err := log.Close(); err != nil && !f.badWrites.Load() && !f.badSyncs.Load() {
			t.Fatal(err)
		}
		fullSeen = fullSeen || full.Load()
		mem = clone
		for i, c := range counters {
			c.acked = acked[i]
		}
	}
	if !fullSeen {
		t.Error("the disk was never full")
	}
}

// count writes until it is stopped. What has become of a write that has failed is not
// known: it goes on with the next number.
func (c *counter) count(t *testing.T, r *Runtime[*toy], key string, stop <-chan struct{}) {
	for {
		select {
		case <-stop:
			return
		default:
		}
		c.mu.Lock()
		c.sent++
		n := c.sent
		c.mu.Unlock()
		ctx, cancel := context.WithTimeout(t.Context(), deadline)
		submit := r.Submit
		if n%2 == 0 {
			submit = r.Run
		}
		err := submit(0, func(m *toy, now time.Time) Result {
			if newest, _ := strconv.Atoi(m.state[key]); newest >= n {
				t.Errorf("%s is %d before %d is written", key, newest, n)
			}
			return put(key, strconv.Itoa(n))(m, now)
		}).Wait(ctx)
		cancel()
		if err == nil {
			c.mu.Lock()
			c.acked = n
			c.mu.Unlock()
		} else if !errors.Is(err, kerr.NotCoordinator) {
			t.Errorf("%s: %v", key, err)
			return
		}
	}
}

func checkRecovered(t *testing.T, r *Runtime[*toy], log partition.Partition, counters []*counter) {
	t.Helper()
	var state, shown map[string]string
	if err := do(t, r, look(&state, &shown)); err != nil {
		t.Fatal(err)
	}
	if want := stateOf(t, log); !maps.Equal(state, want) || !maps.Equal(shown, want) {
		t.Errorf("newest %v, shown %v, the log holds %v", state, shown, want)
	}
	for i, c := range counters {
		key := fmt.Sprint("c", i)
		n, _ := strconv.Atoi(state[key])
		if n < c.acked || n > c.sent {
			t.Errorf("%s is %d: %d was acknowledged, %d sent", key, n, c.acked, c.sent)
		}
	}
}

// The partition is closed under the runtime, because it moves or its topic goes.
func TestRetiredUnderneath(t *testing.T) {
	for why, want := range map[*kerr.Error]*kerr.Error{
		kerr.NotLeaderForPartition:   kerr.NotCoordinator,
		kerr.UnknownTopicOrPartition: kerr.CoordinatorNotAvailable,
	} {
		log := openLog(t, storage.NewMemFS(), 0)
		failed := make(chan Failed, 1)
		r := New(Options[*toy]{New: newToy, CommitTimeout: deadline, Listener: Listener{Failed: func(f Failed) { failed <- f }}})
		r.Lead(0, log)
		if err := do(t, r, put("a", "1")); err != nil {
			t.Fatal(err)
		}
		if err := log.Retire(why, true); err != nil {
			t.Fatal(err)
		}
		if f := <-failed; !errors.Is(f.Err, want) {
			t.Errorf("told %v, want %v", f.Err, want)
		}
		if err := awaitCall(t, r.Submit(0, put("a", "2"))); !errors.Is(err, want) {
			t.Errorf("a call: %v, want %v", err, want)
		}
		r.Close()
	}
}

// An answer is given only when the disk has what it tells of.
func TestAnswersWaitForTheDisk(t *testing.T) {
	proceed := make(chan struct{})
	var block atomic.Bool
	fs := &storage.FaultFS{FS: storage.NewMemFS(), Before: func(op storage.Op, name string) error {
		if block.Load() && op == storage.OpSync && strings.HasSuffix(name, ".log") {
			<-proceed
			return syscall.EIO
		}
		return nil
	}}
	log := openLog(t, fs, 0)
	r := New(Options[*toy]{New: newToy, CommitTimeout: deadline})
	defer r.Close()
	r.Lead(0, log)
	if err := do(t, r, put("a", "1")); err != nil {
		t.Fatal(err)
	}
	block.Store(true)
	call := r.Submit(0, put("a", "2"))
	var state, shown map[string]string
	for state["a"] != "2" {
		if err := awaitCall(t, r.Submit(0, look(&state, &shown))); err != nil {
			t.Fatal(err)
		}
	}
	if shown["a"] != "1" {
		t.Errorf("%q is shown before it is on the disk", shown["a"])
	}
	select {
	case <-call.Done():
		t.Error("answered before it is on the disk")
	default:
	}
	close(proceed)
	if err := awaitCall(t, call); !errors.Is(err, kerr.NotCoordinator) {
		t.Errorf("after a failed sync: %v", err)
	}
	if err := log.Close(); err == nil {
		t.Error("the failure is hidden")
	}
}
