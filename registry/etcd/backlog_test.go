package etcd

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"

	"go.etcd.io/etcd/api/v3/version"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry/etcdclient"
)

// Under load there is always a gap. Only its age counts, and it changes the verdict once each way.
func TestBacklogDoesNotFlap(t *testing.T) {
	for _, seed := range soak.Seeds(t, 100) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		var b backlog
		committed, applied, changes := []uint64{0}, uint64(0), 0
		tick := func(lag int) {
			committed = append(committed, committed[len(committed)-1]+1+rnd.Uint64N(5000))
			applied = max(applied, committed[max(len(committed)-1-lag, 0)])
			was := b.behind
			if b.sample(position{index: committed[len(committed)-1]}, position{index: applied}); b.behind != was {
				changes++
			}
		}
		for range 1000 {
			tick(1 + rnd.IntN(behindTicks-1))
		}
		if changes > 0 {
			t.Fatalf("seed %d: behind under load", seed)
		}
		for range 200 {
			tick(200)
		}
		for lag := 200; lag >= lagTicks; lag-- {
			if tick(lag + rnd.IntN(10)); !b.behind || len(b.due) > behindTicks {
				t.Fatalf("seed %d: at a lag of %d ticks: %+v", seed, lag, b)
			}
		}
		if tick(1); changes != 2 || b.lags() {
			t.Fatalf("seed %d: %d changes, and then %+v", seed, changes, b)
		}
	}
}

func TestMemberThatCannotApplyIsBehind(t *testing.T) {
	t.Parallel()
	servers := startServers(t)
	for _, s := range servers {
		defer crash(s)
	}
	ctx, cancel := context.WithCancel(within(t, longEnough))
	var work sync.WaitGroup
	defer work.Wait()
	defer cancel()
	await := func(what string, is func() bool) {
		for !is() {
			if !pause.Sleep(ctx, backlogTick) {
				t.Fatal("still not so: ", what)
			}
		}
	}
	leader, stuck, cut := servers[0], servers[1], servers[2]
	st, err := OpenAsTool(ctx, etcdclient.Options{Endpoints: []string{leader.Endpoint}, DialTimeout: longEnough})
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	work.Go(func() { stuck.WatchBacklog(ctx, func() int64 { return 0 }) })
	work.Go(func() { cut.WatchBacklog(ctx, leader.etcd.Server.KV().Rev) })

	// A member that waits for its database with an entry about the cluster takes no Raft messages.
	// Those entries are the members' addresses, which are committed by now, and the cluster's version.
	started, _ := putAgain(t, st, "/started", "")
	await("the start is applied", func() bool {
		v := stuck.etcd.Server.ClusterVersion()
		return v != nil && version.Cluster(v.String()) == version.Cluster(version.Version) && stuck.etcd.Server.KV().Rev() >= started
	})

	// One member receives entries but waits for its database; the other receives none.
	database := stuck.etcd.Server.Backend().BatchTx()
	database.LockOutsideApply()
	unlock := sync.OnceFunc(database.Unlock)
	defer unlock()
	for _, s := range servers[:2] {
		s.etcd.Server.CutPeer(cut.etcd.Server.MemberID())
		cut.etcd.Server.CutPeer(s.etcd.Server.MemberID())
	}
	putAgain(t, st, "/a", "")
	await("both are behind", func() bool { return stuck.Behind() && stuck.Lags() && cut.Behind() })

	unlock()
	for _, s := range servers[:2] {
		s.etcd.Server.MendPeer(cut.etcd.Server.MemberID())
		cut.etcd.Server.MendPeer(s.etcd.Server.MemberID())
	}
	await("both have caught up", func() bool { return !stuck.Behind() && !stuck.Lags() && !cut.Behind() })
	if stuck.TimesLagged() == 0 {
		t.Error("the lag is not counted")
	}
}
