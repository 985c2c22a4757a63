//go:build linux

package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

func TestReportOutlastsTheLossOfADaemon(t *testing.T) {
	t.Parallel()
	for name, frozen := range map[string]bool{"it hangs up": false, "it is frozen": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			var lost atomic.Int32 // the first daemon to get the report
			for id := int32(1); id <= 2; id++ {
				c.startDaemon(id).intercept.Store(new(func(ctx context.Context, req request) bool {
					if len(req.Dead) > 0 {
						lost.CompareAndSwap(0, id)
					}
					if frozen && lost.Load() == id {
						<-ctx.Done()
					}
					return lost.Load() != id
				}))
			}
			a, _ := c.startAgent("")
			dead, alive := c.register("dead"), c.register("alive")
			p, _ := c.watch(a, dead)
			c.watch(a, alive)
			p.Report()
			wait.Until(t, "the session has ended", func() bool { return !c.stands(dead) })
			if lost.Load() == 0 || !c.stands(alive) {
				t.Errorf("daemon %d was lost; the other session stands: %v", lost.Load(), c.stands(alive))
			}
		})
	}
}

// Without a death, the call would wait for its whole limit.
func TestDeathCutsACallToAFrozenDaemonShort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &Agent{ledger: newLedger(nil), died: make(chan struct{}, 1)}
		l := &link{a: a, haste: reportLimit}
		lasts := func(meanwhile func()) time.Duration {
			began := time.Now()
			_ = l.call(t.Context(), func(ctx context.Context) error { meanwhile(); <-ctx.Done(); return ctx.Err() })
			return time.Since(began)
		}
		die := func() { time.Sleep(time.Second); promise{a, &entry{}}.Report() }
		if idle, during, after := lasts(func() {}), lasts(die), lasts(func() {}); idle != callLimit || during != time.Second+reportLimit || after != reportLimit {
			t.Errorf("a call lasts %s, with a death after 1s %s, and after a death %s", idle, during, after)
		}
	})
}

func TestEachReasonIsLoggedOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		a := &Agent{ledger: newLedger(nil), log: slog.New(slog.NewTextHandler(&log, nil))}
		for second := range 90 {
			a.Fail(fmt.Errorf("read from port %d", second))
			a.Fail(errNoAgents)
			time.Sleep(time.Second)
		}
		if ports, old := strings.Count(log.String(), "port"), strings.Count(log.String(), errNoAgents.Error()); ports != 2 || old != 2 {
			t.Error(log.String())
		}
	})
}

func TestWatchedIsTrueWhenItIsSaid(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.startDaemon(1).old.Store(true)
	a, _ := c.startAgent("")
	s := c.register("a")
	wait.Until(t, "the agent names the old daemon", func() bool {
		_, err := relay{a}.Take(t.Context(), s, nil)
		if err == nil {
			t.Fatal("it watches beside an old daemon")
		}
		return strings.Contains(err.Error(), "daemon 1: "+errNoAgents.Error())
	})
	c.awaitWatched(s, "unknown")

	capable := c.startDaemon(2)
	p, withdrawn := c.watch(a, s)
	c.awaitWatched(s, "yes")
	wrong := s
	wrong.Notice = deathwatch.NewSecret().Notice()
	if _, err := (relay{a}).Take(t.Context(), wrong, nil); !errors.Is(err, deathwatch.ErrProof) {
		t.Errorf("with another secret: %v", err)
	}
	capable.stop()
	if err := <-withdrawn; !strings.Contains(err.Error(), "daemon 2: ") || a.Problem() == nil {
		t.Errorf("withdrawn with %v; the agent's problem is %v", err, a.Problem())
	}
	p.Report() // the member has not been told in time
	c.startDaemon(3)
	wait.Until(t, "the session has ended", func() bool { return !c.stands(s) })
}

func TestSessionsFollowTheAgentToTheNextDaemon(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	first := c.startDaemon(1)
	a, _ := c.startAgent("")
	s := c.register("a")
	p, _ := c.watch(a, s)
	c.startDaemon(2)
	_, err := c.st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(registry.Root("").Broker(1))}})
	must(t, err)
	first.stop()
	c.awaitWatched(s, "yes")
	p.Cancel()
	c.awaitWatched(s, "no")
}

func TestAgentKeepsOneKey(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	d := c.startDaemon(1)
	path := filepath.Join(t.TempDir(), "s")
	key := access.AgentsPrefix("") + ownRecord(path).ID
	killed, err := c.st.Grant(t.Context(), time.Hour)
	must(t, err)
	c.put(key, ownRecord(path), killed.ID)
	awaitList := func(state string) {
		t.Helper()
		wait.Until(t, "one agent is "+state, func() bool {
			list, _, err := List(t.Context(), c.st, "", client.Dialer{})
			return err == nil && len(list) == 1 && list[0].State == state && (list[0].Members != nil) == (state == Connected)
		})
	}
	awaitList(Disconnected)
	a, stop := c.startAgent(path)
	s := c.register("a")
	c.watch(a, s)
	wait.Until(t, "the key is replaced", func() bool {
		kvs, _, _ := registry.List(t.Context(), c.st, access.AgentsPrefix(""), 0)
		return len(kvs) == 1 && kvs[0].Lease != killed.ID
	})
	awaitList(Connected)
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o666 {
		t.Errorf("the socket: %v, %v", info, err)
	}
	d.stop()
	awaitList(Unknown)
	stop()
	if n, err := Count(t.Context(), c.st, ""); n != 0 || err != nil || !c.stands(s) {
		t.Errorf("after a stop: %d keys, %v; the session stands: %v", n, err, c.stands(s))
	}
}

// A streamCounter counts the open streams of renewals.
type streamCounter struct {
	registry.Store
	open atomic.Int32
}

func (s *streamCounter) KeepAlive(ctx context.Context, id registry.LeaseID, hints ...registry.KeepAliveHints) (registry.KeepAliver, error) {
	s.open.Add(1)
	context.AfterFunc(ctx, func() { s.open.Add(-1) })
	return s.Store.KeepAlive(ctx, id, hints...)
}

func TestKeyOutlastsItsLeaseAndWaitsForACluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		root := registry.Root("/other")
		st := &streamCounter{Store: c.st}
		k := &keeper{store: st, root: root, record: Record{ID: "a"}, log: soak.Logger(t)}
		go k.run(t.Context())
		leaseAfter := func(d time.Duration) registry.LeaseID {
			time.Sleep(d)
			if kv, _, _ := registry.GetKey(t.Context(), c.st, access.AgentsPrefix(root)+"a"); kv != nil {
				return kv.Lease
			}
			return 0
		}
		if leaseAfter(time.Minute) != 0 {
			t.Fatal("it writes into an empty root")
		}
		c.put(root.ClusterID(), "x", 0)
		lease := leaseAfter(time.Minute)
		if n := st.open.Load(); n != 1 {
			t.Errorf("%d streams are open, so a rotation of the CAs cannot see the agent's profile", n)
		}
		if lease == 0 || leaseAfter(3*keyTTL) != lease {
			t.Fatal("the key is missing, or its lease is not renewed")
		}
		must(t, c.st.Revoke(t.Context(), lease))
		if leaseAfter(time.Minute) == 0 {
			t.Error("the key has not come back")
		}
	})
}

func TestDeskEndsOnlyProvenSessions(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	d := c.startDaemon(1)
	s, other := c.register("a"), c.register("b")
	send := func(who access.Client, req request) (res response) {
		value, err := json.Marshal(req)
		must(t, err)
		must(t, json.Unmarshal(d.Serve(t.Context(), Caller{Conn: t.Context(), Client: who}, value), &res))
		return res
	}
	d.o.NeedsProfile = true
	agent, report := access.Client{Profile: true, Agent: true}, request{Cluster: c.id, Dead: []death{{s.Lease, s.Key, s.Secret}}}
	for name, res := range map[string]response{
		"no login":        send(access.Client{}, report),
		"a worker":        send(access.Client{Principal: "User:w", Profile: true}, report),
		"a viewer":        send(access.Client{Principal: access.ViewerPrincipal}, report),
		"another cluster": send(agent, request{Cluster: "other", Dead: report.Dead}),
		"too many":        send(agent, request{Cluster: c.id, Dead: report.Dead, Watch: make([]claim, maxItems+1)}),
		"too long":        send(agent, request{Cluster: c.id, Dead: report.Dead, Agent: Record{Host: strings.Repeat("x", 1000)}}),
	} {
		if res.Refusal == "" {
			t.Errorf("%s is not refused", name)
		}
	}
	send(agent, request{Cluster: c.id, Dead: []death{{s.Lease, s.Key, other.Secret}, {other.Lease, s.Key, s.Secret}, {s.Lease, "", s.Secret}}})
	if !c.stands(s) || !c.stands(other) {
		t.Fatal("a session has ended without its proof")
	}
	if res := send(agent, report); res.Refusal != "" || c.stands(s) {
		t.Errorf("%+v; the session stands: %v", res, c.stands(s))
	}

	send(agent, request{Cluster: c.id, Watch: []claim{{other.Lease, other.Key, other.Notice}}})
	c.awaitWatched(other, "yes")
	d.eachVisit(func(v *visit) { v.heard = v.heard.Add(-silenceLimit) }) // its host has vanished
	c.awaitWatched(other, "no")

	d.o.CheckSession = func() error { return errors.New("cut off") }
	if res := send(agent, request{Cluster: c.id}); res.Refusal != "cut off" {
		t.Errorf("a daemon without etcd answers %+v", res)
	}
}
