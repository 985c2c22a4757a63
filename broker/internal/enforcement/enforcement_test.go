package enforcement

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// A cluster runs the Keepers of its daemons as package broker does.
type cluster struct {
	t      *testing.T
	store  registry.Store
	voters int
	stops  map[int32]func()

	mu    sync.Mutex
	ended map[int32]error
}

func inCluster(t *testing.T, voters int, test func(*cluster)) {
	bubble.Test(t, func(t *testing.T) {
		c := &cluster{t: t, store: memory.New(), voters: voters, stops: map[int32]func(){}, ended: map[int32]error{}}
		test(c)
		for id := range c.stops {
			c.stop(id)
		}
	})
}

func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Error(err)
	}
}

func (c *cluster) do(op registry.Op) {
	_, err := c.store.Txn(c.t.Context(), registry.Txn{Then: []registry.Op{op}})
	c.must(err)
}

// restart stops the daemon if it runs, and starts it with a mode.
func (c *cluster) restart(id int32, mode string) {
	c.stop(id)
	ctx, cancel := context.WithCancel(c.t.Context())
	log := slog.New(slog.DiscardHandler)
	k, err := Open(ctx, Options{BrokerID: id, Mode: mode, SessionTimeout: 6 * time.Second, Voters: func() int { return c.voters },
		Store: c.store, Failures: retrylog.NewTracker(log), Logger: log})
	if err != nil {
		c.t.Fatal(err)
	}
	var daemon sync.WaitGroup
	daemon.Go(func() {
		if k.Await(ctx, func(error) {}) != nil {
			return
		}
		record, err := registry.Encode(registry.BrokerRecord{Version: 1, Host: "node", Port: 9092, ACLs: mode})
		c.must(err)
		c.do(registry.Put(registry.Root("").Broker(id), record, 0))
		c.do(registry.Put(daemons.Prefix("")+string('0'+id), []byte("{}"), 0))
		c.must(k.Start(ctx))
		err = k.Run(ctx)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.ended[id] = err
	})
	c.stops[id] = func() {
		cancel()
		daemon.Wait()
		c.must(k.Close())
		c.do(registry.Delete(registry.Root("").Broker(id)))
	}
	synctest.Wait()
}

func (c *cluster) stop(id int32) {
	if stop := c.stops[id]; stop != nil {
		delete(c.stops, id)
		stop()
	}
}

func (c *cluster) lower() {
	_, err := access.LowerMode(c.t.Context(), c.store, "")
	c.must(err)
}

func (c *cluster) want(when string, recorded bool, serving, waiting int) {
	c.t.Helper()
	time.Sleep(time.Minute)
	synctest.Wait()
	count := func(prefix string) int {
		kvs, _, err := registry.List(c.t.Context(), c.store, prefix, 0)
		c.must(err)
		return len(kvs)
	}
	r, s, w := count(access.ModePath("")) == 1, count(registry.Root("").Brokers()), count(access.LaxerPrefix(""))
	if r != recorded || s != serving || w != waiting {
		c.t.Errorf("%s: recorded %t, %d serve, %d wait; want %t, %d, %d", when, r, s, w, recorded, serving, waiting)
	}
}

func TestEnforceIsRecordedOnceAllDaemonsHaveIt(t *testing.T) {
	inCluster(t, 0, func(c *cluster) {
		c.restart(1, "log")
		c.restart(2, "")
		c.restart(1, "enforce")
		c.want("beside a laxer daemon", false, 2, 0)
		c.stop(2)
		c.want("while that daemon is down", false, 1, 0)
		c.restart(2, "enforce")
		c.want("after the roll", true, 2, 0)

		c.stop(1)
		c.restart(2, "off")
		c.restart(1, "")
		c.restart(3, "log")
		c.want("after a full stop", true, 0, 3)
		c.restart(1, "enforce")
		c.want("after a repair", true, 1, 2)
		c.lower()
		c.want("after the mode was lowered", false, 3, 0)
	})
}

func TestFirstOfThreeFoundersRecordsNothing(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		c.restart(1, "enforce")
		c.restart(2, "enforce")
		c.want("without the third", false, 2, 0)
		c.restart(3, "enforce")
		c.want("with the third", true, 3, 0)
	})
}

func TestLoweredModeLastsForTheRollBack(t *testing.T) {
	inCluster(t, 0, func(c *cluster) {
		c.restart(1, "enforce")
		c.restart(2, "enforce")
		c.lower()
		c.want("before any restart", false, 2, 0)
		c.restart(2, "log")
		c.want("after one restart", false, 2, 0)
		c.stop(2)
		c.must(daemons.Forget(c.t.Context(), c.store, "", 2))
		c.want("when the laxer daemon is retired", true, 1, 0)
		c.lower()
		c.restart(1, "enforce")
		c.want("after a start with enforce", true, 1, 0)
	})
}

func TestLaxerDaemonThatWasForgottenEnds(t *testing.T) {
	inCluster(t, 0, func(c *cluster) {
		c.restart(1, "log")
		c.restart(2, "enforce")
		c.do(registry.Delete(registry.Root("").Broker(1))) // its session has ended
		c.must(daemons.Forget(c.t.Context(), c.store, "", 1))
		c.want("without it", true, 1, 0)
		c.mu.Lock()
		defer c.mu.Unlock()
		if _, ok := errors.AsType[access.LaxerDaemon](c.ended[1]); !ok {
			c.t.Errorf("the daemon ends with %v", c.ended[1])
		}
	})
}
