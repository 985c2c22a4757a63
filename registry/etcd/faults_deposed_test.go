package etcd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/storetest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// A deposable is a Store at a leader that takes 20 s to notice a cut. It reaches no other member.
type deposable struct {
	*etcdclient.Store
	leader *testMember
	others []*testMember
}

func newDeposable(t *testing.T, external bool) *deposable {
	options := clusterOptions(t, 3)
	for i := range options {
		options[i].External, options[i].AdvertiseClient = external, deadAddress()
		options[i].memoryLimit = 1 // the log keeps minLogBytes
	}
	options[0].electionMS = 20_000
	members := startMembers(t, options)
	wait.Until(t, "the first member leads", func() bool {
		own, leader := members[0].Server.MemberID(), members[0].Server.Leader()
		if leader != own && leader != 0 {
			_ = members[0].Server.MoveLeader(within(t, 2*time.Second), uint64(leader), uint64(own)) // the next look tells
		}
		return leader == own
	})
	return &deposable{openAs(t, options[0].ListenClient, ""), members[0], members[1:]}
}

func (d *deposable) DeposeLeader(t *testing.T) (successor registry.Store, mend func()) {
	for _, m := range d.others {
		m.obey("cut " + d.leader.o.Name)
	}
	st := openAs(t, d.others[0].o.ListenClient, "")
	putAgain(t, st, "/elected", "")
	return st, func() {
		for _, m := range d.others {
			m.obey("mend " + d.leader.o.Name)
		}
	}
}

func TestContractAtADeposedLeader(t *testing.T) {
	t.Parallel()
	cases := storetest.Cases()
	deposed := cases[slices.IndexFunc(cases, func(c storetest.Case) bool { return c.Name == "lease/deposed leader" })]
	for kind, external := range kindsOfEtcd {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			deposed.Test(t, newDeposable(t, external), storetest.Prefix(t))
		})
	}
}

// The ZooKeeper port renews by the two methods Renew, and a member of an earlier release as a bare client does.
func TestNoOtherRenewalTrustsADeposedLeader(t *testing.T) {
	t.Parallel()
	for kind, external := range kindsOfEtcd {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			d := newDeposable(t, external)
			ways := map[string]func(context.Context, registry.LeaseID) error{"Store.Renew": d.Renew}
			if !external {
				bare := pb.NewLeaseClient(openAs(t, d.leader.o.ListenClient, "").Client().ActiveConnection())
				ways["Server.Renew"] = func(ctx context.Context, id registry.LeaseID) error { return d.leader.server.Renew(ctx, d.Store, id) }
				ways["a bare client"] = func(ctx context.Context, id registry.LeaseID) error { return renewBare(ctx, bare, id) }
			}
			revoked := longLease(t, d.Store)
			successor, mend := d.DeposeLeader(t)
			if err := successor.Revoke(within(t, longEnough), revoked); err != nil {
				t.Fatal(err)
			}
			granted := longLease(t, successor.(*etcdclient.Store))
			ctx := within(t, longEnough)
			var asked sync.WaitGroup
			for name, renew := range ways {
				for id, want := range map[registry.LeaseID]error{revoked: registry.ErrLeaseNotFound, granted: nil} {
					asked.Go(func() {
						err := renew(ctx, id)
						for err != nil && !errors.Is(err, registry.ErrLeaseNotFound) && pause.Sleep(ctx, 100*time.Millisecond) {
							err = renew(ctx, id)
						}
						if !errors.Is(err, want) {
							t.Errorf("%s returns %v, want %v", name, err, want)
						}
					})
				}
			}
			pause.Sleep(ctx, time.Second) // a wrong answer gets this time to arrive
			mend()
			asked.Wait()
		})
	}
}

func renewBare(ctx context.Context, client pb.LeaseClient, id registry.LeaseID) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := client.LeaseKeepAlive(ctx)
	if err != nil {
		return err
	}
	_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(id)}) // Recv returns the cause
	res, err := stream.Recv()
	if err == nil && res.TTL <= 0 {
		return registry.ErrLeaseNotFound
	}
	return err
}

// A standstill keeps members from noticing that time passes.
type standstill struct {
	name       string
	voters     int // with five, the owner uses a follower that shares the leader's fate
	begin, end func(*process)
}

func freeze(p *process) { p.signal(syscall.SIGSTOP) }
func thaw(p *process)   { p.signal(syscall.SIGCONT) }

// etcd's leader stands still for most of a session timeout, and goes on behind a cut. The owner on its
// side must have done its last work before the owner on the other side does its first.
func TestOneOwnerAfterTheLeaderHasStoodStill(t *testing.T) {
	soak.Only(t, "it waits for sessions of up to a minute; TestContractAtADeposedLeader has the rule")
	if race.Enabled {
		t.Skip("the race detector leaves no processor for twenty members")
	}
	for _, s := range []standstill{
		{"frozen", 3, freeze, thaw},
		{"stalled disk", 3, func(p *process) { p.order("stall") }, func(p *process) { p.order("resume") }},
		{"frozen with a follower", 5, freeze, thaw},
	} {
		t.Run(s.name, func(t *testing.T) {
			for kind, external := range kindsOfEtcd {
				for _, ttl := range []time.Duration{6 * time.Second, 20 * time.Second, registry.MaxTTL} {
					t.Run(fmt.Sprint(kind, " ", ttl), func(t *testing.T) {
						t.Parallel()
						ownAcrossStandstill(t, external, s, ttl)
					})
				}
			}
		})
	}
}

func ownAcrossStandstill(t *testing.T, external bool, s standstill, ttl time.Duration) {
	options := clusterOptions(t, s.voters)
	for i := range options {
		options[i].External, options[i].AdvertiseClient = external, deadAddress()
	}
	c := startProcesses(t, options)
	leader := c.leader()
	rest := slices.DeleteFunc(slices.Clone(c.members), func(m *process) bool { return m == leader })
	lost := append([]*process{leader}, rest[:s.voters/2-1]...)
	join := func(at *process, ttl time.Duration) *registry.Session {
		session, err := registry.OpenSession(within(t, longEnough), openAs(t, at.o.ListenClient, ""), registry.SessionOptions{TTL: ttl})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = session.Close(t.Context()) }) // nothing needs to be revoked
		return session
	}
	first, second := join(lost[len(lost)-1], ttl), join(rest[len(rest)-1], registry.MaxTTL)
	if _, err := registry.Own(within(t, longEnough), first, "/owner", []byte("first")); err != nil {
		t.Fatal(err)
	}
	var lastWork time.Time
	var working sync.WaitGroup
	defer working.Wait()
	working.Go(func() {
		for now := time.Now(); first.Alive() && pause.Sleep(t.Context(), 10*time.Millisecond); now = time.Now() {
			lastWork = now
		}
	})
	defer first.Abandon(errors.New("the test has ended"))
	wait.Until(t, "the owner's lease is fresh", func() bool {
		first.Check()
		return first.Renewed() < time.Second
	})

	for _, m := range lost {
		s.begin(m)
	}
	c.cutOff(lost...)
	time.Sleep(ttl*7/10 - first.Renewed()) // the length of the fault
	for _, m := range lost {
		s.end(m)
	}
	if !leader.believesItLeads() {
		t.Error("the fault is not injected: the leader knows that it is deposed")
	}
	working.Go(func() { // the leader steps down within two seconds, so the owner has to be quick
		for ; first.Alive(); pause.Sleep(t.Context(), 50*time.Millisecond) {
			first.Check()
		}
	})

	if _, err := registry.Own(within(t, ttl+longEnough), second, "/owner", []byte("second")); err != nil {
		t.Fatal(err)
	}
	firstWork := time.Now()
	working.Wait()
	if t.Logf("the second owner began %s after the first had stopped", firstWork.Sub(lastWork)); !lastWork.Before(firstWork) {
		t.Error("two owners have worked at once")
	}
}

// The leader's disk and network stall together, and the disk returns first. Raft then ticks again, just when
// the leader finds all leases expired. Its first revocations wait in its own log, and etcd would send
// the others to the new leader.
func TestLeasesOutlastTheLeadersStalledDiskAndCut(t *testing.T) {
	t.Parallel()
	const ttl, revokeTimeout = 12 * time.Second, 7 * time.Second
	options := clusterOptions(t, 3)
	for i := range options {
		options[i].AdvertiseClient = deadAddress()
	}
	c := startProcesses(t, options)
	leader := c.leader()
	st := openAs(t, c.other(leader).o.ListenClient, "")
	blocked := openAs(t, leader.o.ListenClient, "")
	leases := make([]registry.LeaseID, 64) // etcd sends 16 revocations at a time
	eachLease := func(f func(i int)) {
		var all sync.WaitGroup
		for i := range leases {
			all.Go(func() { f(i) })
		}
		all.Wait()
	}
	eachLease(func(i int) {
		lease, err := st.Grant(within(t, longEnough), ttl)
		if leases[i] = lease.ID; err != nil {
			t.Error(err)
		}
	})
	renew := func() {
		eachLease(func(i int) { _ = st.Renew(within(t, time.Second), leases[i]) }) // the last look tells
	}
	renew()
	expiry := time.Now().Add(ttl)

	leader.order("stall")
	_, _ = blocked.Txn(within(t, 200*time.Millisecond), registry.Txn{Then: []registry.Op{registry.Put("/stalls", nil, 0)}}) // it only has to reach the disk
	c.cutOff(leader)
	ctx, stop := context.WithCancel(t.Context())
	var renewing sync.WaitGroup
	defer renewing.Wait()
	defer stop()
	renewing.Go(func() {
		for pause.Sleep(ctx, time.Second) {
			renew()
		}
	})
	time.Sleep(time.Until(expiry) - 300*time.Millisecond) // the length of the fault
	leader.order("resume")
	if !leader.believesItLeads() {
		t.Error("the fault is not injected: the leader knows that it is deposed")
	}
	wait.Until(t, "the leader steps down", func() bool { return !leader.believesItLeads() })
	for _, m := range c.members {
		if m != leader {
			m.order("mend", leader.o.Name)
		}
	}
	time.Sleep(revokeTimeout + 2*time.Second) // wrong revocations get this time to arrive

	var ended atomic.Int64
	eachLease(func(i int) {
		if _, err := st.Remaining(within(t, longEnough), leases[i]); err != nil {
			ended.Add(1)
		}
	})
	if n := ended.Load(); n > 0 {
		t.Errorf("%d of %d live leases have ended", n, len(leases))
	}
}

// etcd's own term is that of the last entry that it has applied, and a snapshot leaves it as it was.
func TestDeposedLeaderThatCatchesUpByASnapshotConfirmsNoStaleAnswer(t *testing.T) {
	t.Parallel()
	d := newDeposable(t, false)
	bare := pb.NewLeaseClient(openAs(t, d.leader.o.ListenClient, "").Client().ActiveConnection())
	revoked := longLease(t, d.Store)
	stale, known := d.leader.Server.Term(), d.leader.Server.CommittedIndex()
	successor, mend := d.DeposeLeader(t)
	if err := successor.Revoke(within(t, longEnough), revoked); err != nil {
		t.Fatal(err)
	}
	wait.Until(t, "the others have dropped the entries that the leader lacks", func() bool {
		putAgain(t, successor.(*etcdclient.Store), "/filler", strings.Repeat("x", 512<<10))
		return !slices.ContainsFunc(d.others, func(m *testMember) bool {
			log, _, _ := raftInternals(m.Server) // the server has checked that
			first, _ := log.FirstIndex()
			return first < known+5
		})
	})
	pause.Sleep(t.Context(), 4*idleTrimInterval) // the trim proposes an entry for its last snapshot
	var answer error
	var asking sync.WaitGroup
	asking.Go(func() {
		ctx := within(t, longEnough)
		for answer = renewBare(ctx, bare, revoked); status.Code(answer) == codes.Unavailable && ctx.Err() == nil; {
			answer = renewBare(ctx, bare, revoked)
		}
	})
	pause.Sleep(t.Context(), 300*time.Millisecond) // the stale answer gets this time to be made
	mend()
	asking.Wait()
	if !errors.Is(answer, registry.ErrLeaseNotFound) {
		t.Errorf("the renewal of a revoked lease returns %v", answer)
	}
	if term := d.leader.Server.Term(); term != stale {
		t.Errorf("the fault is not injected: etcd's term has gone from %d to %d", stale, term)
	}
}

// believesItLeads asks the member alone.
func (p *process) believesItLeads() bool {
	p.t.Helper()
	cc, err := grpc.NewClient(strings.TrimPrefix(p.o.ListenClient, "http://"), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		p.t.Fatal(err)
	}
	defer cc.Close()
	res, err := pb.NewMaintenanceClient(cc).Status(within(p.t, longEnough), &pb.StatusRequest{})
	if err != nil {
		p.t.Fatal(err)
	}
	return res.Leader == res.Header.MemberId
}
