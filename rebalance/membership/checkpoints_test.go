package membership_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// checkpointArena has a topic without a log. It is also the member's store, which passes the
// transactions on offset keys through intercept.
type checkpointArena struct {
	*arena
	registry.Store
	intercept atomic.Pointer[func(context.Context, registry.Txn) error]
	requests  atomic.Int64
	begun     chan *membership.Ownership
}

func newCheckpointArena(t *testing.T, partitions int32) *checkpointArena {
	a := &checkpointArena{arena: newArena(t), begun: make(chan *membership.Ownership, 10)}
	a.Store = a.st
	_, err := registry.CreateTopic(t.Context(), a.st, a.root, registry.TopicSpec{Name: "t", Partitions: partitions, ReplicationFactor: 1, NoLog: true}, []int32{1})
	a.must(err)
	return a
}

func (a *checkpointArena) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	ops := t.Then
	if len(ops) > 0 && ops[0].Txn != nil {
		ops = ops[0].Txn.Then
	}
	if len(ops) > 0 && strings.HasPrefix(ops[0].Key, a.group.Offsets()) {
		a.requests.Add(1)
		if f := a.intercept.Swap(nil); f != nil {
			if err := (*f)(ctx, t); err != nil {
				return registry.TxnResult{}, err
			}
		}
	}
	return a.st.Txn(ctx, t)
}

// beforeNext calls f ahead of the next request for checkpoints, which fails if f does.
func (a *checkpointArena) beforeNext(f func(context.Context, registry.Txn) error) {
	fired := a.fault("a disturbed request for checkpoints")
	a.intercept.Store(new(func(ctx context.Context, t registry.Txn) error { fired(); return f(ctx, t) }))
}

func (a *checkpointArena) configure(c *membership.Config) { c.Store, c.Checkpoints = a, true }

// start runs a member whose work only passes its ownerships to the test.
func (a *checkpointArena) start() (stop func() error) {
	return a.runWork(func(_ context.Context, o *membership.Ownership) error { a.begun <- o; return nil }, a.configure)
}

func (a *checkpointArena) key() string {
	return a.group.Offset(registry.Partition{Topic: "t"})
}

func (a *checkpointArena) wantStored(want string) {
	a.t.Helper()
	synctest.Wait()
	got := ""
	for _, kv := range a.list(a.key()) {
		got = string(kv.Value)
	}
	if got != want {
		a.t.Errorf("the stored checkpoint is %q, want %q", got, want)
	}
}

func TestCheckpointIsStoredWithinASecondAndBeforeTheRelease(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newCheckpointArena(t, 1)
		stop := a.start()
		o := <-a.begun
		if n, ok := o.Checkpoint(); n != 0 || ok || o.SetCheckpoint(-1) == nil {
			t.Errorf("a new partition has the checkpoint %d, %t, or takes -1", n, ok)
		}
		a.must(o.SetCheckpoint(0))
		a.wantStored("0")
		a.must(errors.Join(o.SetCheckpoint(5), o.SetCheckpoint(5)))
		if o.SetCheckpoint(4) == nil {
			t.Error("a checkpoint went back")
		}
		time.Sleep(time.Second)
		a.wantStored("5")
		a.must(o.SetCheckpoint(6))
		a.beforeNext(func(context.Context, registry.Txn) error { return errCut })
		a.must(stop())
		a.wantStored("6")
		if o.SetCheckpoint(7) == nil {
			t.Error("a former owner has set a checkpoint")
		}
	})
}

func TestCheckpointThatCannotBeReadDelaysOnlyItsWork(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newCheckpointArena(t, 2)
		a.write(registry.Put(a.key(), []byte("damaged"), 0))
		for _, mend := range []bool{false, true} {
			a.beforeNext(func(context.Context, registry.Txn) error { return errCut })
			stop := a.start()
			time.Sleep(time.Minute)
			if o := <-a.begun; o.Partition.Number != 1 || len(a.begun) > 0 {
				t.Error("work began without its checkpoint")
			}
			if mend {
				a.write(registry.Put(a.key(), []byte("42"), 0))
				if n, ok := (<-a.begun).Checkpoint(); n != 42 || !ok {
					t.Errorf("began at %d, %t", n, ok)
				}
			}
			a.must(stop())
		}
	})
}

func TestCheckpointWritesAreFenced(t *testing.T) {
	for _, deleted := range []string{"/consumers/g/owners/t/0-0", "/brokers/topics/t"} {
		bubble.Test(t, func(t *testing.T) {
			a := newCheckpointArena(t, 1)
			stop := a.start()
			o := <-a.begun
			a.beforeNext(func(context.Context, registry.Txn) error { a.write(registry.Delete(deleted)); return nil })
			a.must(o.SetCheckpoint(1))
			<-o.Context().Done()
			a.must(stop())
			a.wantStored("")
		})
	}
}

func TestCheckpointOutlastsADelayedWrite(t *testing.T) {
	for _, early := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			a := newCheckpointArena(t, 1)
			stop := a.start()
			o := <-a.begun
			delayed := make(chan registry.Txn, 1)
			a.beforeNext(func(ctx context.Context, t registry.Txn) error { delayed <- t; <-ctx.Done(); return errCut })
			a.must(o.SetCheckpoint(1))
			first := <-delayed
			a.must(o.SetCheckpoint(2))
			time.Sleep(15 * time.Second)
			if n := a.requests.Load(); n != 2 {
				t.Errorf("a slow etcd got %d requests, want one read and one write", n)
			}
			if early {
				a.write(first.Then...)
			}
			time.Sleep(time.Minute)
			a.write(first.Then...)
			a.wantStored("2")
			a.must(stop())
		})
	}
}

func TestCheckpointThatIsDeniedDoesNotHoldUpTheRelease(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newCheckpointArena(t, 1)
		stop := a.start()
		o := <-a.begun
		a.must(o.SetCheckpoint(1))
		a.wantStored("1")
		a.beforeNext(func(context.Context, registry.Txn) error { return registry.ErrPermission })
		a.must(o.SetCheckpoint(2))
		if err := stop(); !errors.Is(err, registry.ErrPermission) {
			t.Errorf("stopped with %v", err)
		}
	})
}

func TestCheckpointsCostFewTransactionsAndNoneWhileIdle(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newCheckpointArena(t, 100)
		stop := a.runWork(func(ctx context.Context, o *membership.Ownership) (err error) {
			for n := int64(1); err == nil && pause.Sleep(ctx, 10*time.Millisecond); n++ {
				err = o.SetCheckpoint(min(n, 1000))
			}
			return err
		}, a.configure)
		time.Sleep(12 * time.Second)
		a.wantStored("1000")
		busy := a.requests.Swap(0)
		time.Sleep(5 * time.Second)
		a.must(stop())
		if idle := a.requests.Load(); busy > 40 || idle > 0 {
			t.Errorf("%d transactions in 10 s of work, and %d afterwards", busy, idle)
		}
	})
}

func TestCheckpointsRefuseATopicWithALog(t *testing.T) {
	for _, later := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			a := newArena(t)
			if !later {
				a.topic("t", 1)
			}
			stop := a.runWork(func(context.Context, *membership.Ownership) error { t.Error("work began"); return nil },
				func(c *membership.Config) { c.Checkpoints = true })
			time.Sleep(time.Second)
			if later {
				a.topic("t", 1)
			}
			time.Sleep(time.Second)
			if err := stop(); !strings.Contains(fmt.Sprint(err), "topic t has a log") {
				t.Errorf("ended with %v", err)
			}
		})
	}
}

func TestRetryAfterAPanicContinuesAtTheCheckpoint(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newCheckpointArena(t, 1)
		stop := a.runWork(func(_ context.Context, o *membership.Ownership) error {
			n, _ := o.Checkpoint()
			a.must(o.SetCheckpoint(n + 1))
			panic("bad row")
		}, a.configure, retrying, func(c *membership.Config) { c.Logger = slog.New(slog.NewTextHandler(&a.log, nil)) })
		time.Sleep(5 * time.Second)
		if got := a.failingRecord("a"); !strings.Contains(got, "panic: bad row") || !strings.Contains(a.log.String(), "checkpoints_test.go") {
			t.Errorf("the record is %s, and the log:\n%s", got, a.log.String())
		}
		a.must(stop())
		a.wantStored("3")
	})
}

func TestPanicWithoutRetryNamesThePartition(t *testing.T) {
	if os.Getenv("PANICKING_WORKER") != "" {
		newCheckpointArena(t, 1).runWork(func(context.Context, *membership.Ownership) error { panic("bad row") })
		select {}
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.timeout=1m", "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), "PANICKING_WORKER=1")
	out, err := cmd.CombinedOutput()
	if err == nil || !strings.Contains(string(out), "work on t:0: bad row") || !strings.Contains(string(out), "checkpoints_test.go") {
		t.Errorf("ended with %v:\n%s", err, out)
	}
}

func TestLastCheckpointThatFailsIsNotCalledUnfinishedWork(t *testing.T) {
	for _, releaseTimeout := range []time.Duration{0, 10 * time.Second} {
		bubble.Test(t, func(t *testing.T) {
			a := newCheckpointArena(t, 1)
			var log locked.Buffer
			stop := a.runWork(func(_ context.Context, o *membership.Ownership) error { a.begun <- o; return nil },
				a.configure, loggingTo(&log), func(c *membership.Config) { c.ReleaseTimeout = releaseTimeout })
			o := <-a.begun
			var fail func(context.Context, registry.Txn) error
			fail = func(context.Context, registry.Txn) error {
				a.intercept.Store(&fail)
				return registry.ErrNoSpace
			}
			a.beforeNext(fail)
			a.must(o.SetCheckpoint(1))
			if err := stop(); !errors.Is(err, membership.ErrLeftBehind) {
				t.Errorf("Run returned %v", err)
			}
			blamesWork := log.HasLine("unfinished work") || log.HasLine("work did not finish")
			if blamesWork || !log.HasLine("the last commit delays", "NOSPACE") || !log.HasLine("not stored") {
				t.Errorf("the log:\n%s", log.String())
			}
		})
	}
}
