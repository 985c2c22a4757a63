package etcdclient

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/grpc"

	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

func TestReclaimCluster(t *testing.T) {
	t.Parallel()
	const quota = 1 << 20
	// One member advertises an address at which another cluster answers.
	other := openOwn(t)
	first := put(t, other, "/a", "1")
	put(t, other, "/a", "2")
	members := etcdtest.StartCluster(t, 3, func(c *embed.Config) {
		c.QuotaBackendBytes, c.BackendBatchLimit = quota, 1
		if c.Name == "member-2" {
			c.AdvertiseClientUrls = []url.URL{{Scheme: "http", Host: strings.TrimPrefix(other.options.Endpoints[0], "http://")}}
		}
	})
	st := openAt(t, members[0])
	ctx := within(t, 2*longEnough)
	for {
		_, err := st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put("/a", make([]byte, quota/16), 0)}})
		if errors.Is(err, ErrNoSpace) {
			break
		}
		if ctx.Err() != nil {
			t.Fatal(err)
		}
	}
	// An election on a busy machine can interrupt Reclaim, which is safe to repeat.
	reclaim := func(st *Store, members int) ([]Reclaimed, error) {
		for {
			done, err := st.Reclaim(ctx)
			if len(done) >= members && !errors.Is(err, ErrNoQuorum) || ctx.Err() != nil {
				return done, err
			}
		}
	}
	if done, err := reclaim(st, 2); len(done) != 2 || err == nil || !strings.Contains(err.Error(), "--etcd-endpoints") {
		t.Errorf("with a member out of reach: %+v, %v", done, err)
	}
	if _, err := other.Range(ctx, registry.RangeRequest{Key: "/a", Revision: first}); err != nil {
		t.Errorf("the other cluster's history: %v", err)
	}
	st = openAt(t, members[0], members[2])
	done, err := reclaim(st, 3)
	if len(done) != 3 || err != nil {
		t.Fatalf("%+v, %v", done, err)
	}
	for _, r := range done {
		if r.After > quota/4 || r.Quota != quota {
			t.Errorf("%+v", r)
		}
	}
	// The read brings the member in use up to date.
	if _, err := st.Range(ctx, registry.RangeRequest{Key: "/a"}); err != nil || health(t, st).NoSpace {
		t.Errorf("afterwards: %+v, %v", health(t, st), err)
	}
}

// defragmentations records, for the members of a test's cluster, whether each led when it was told to defragment.
type defragmentations struct {
	mu  sync.Mutex
	led []bool
}

func (d *defragmentations) record(c *embed.Config) {
	c.ElectionMs = 5000 // so that a standstill causes no election
	c.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.ChainUnaryInterceptor(
		func(ctx context.Context, req any, info *grpc.UnaryServerInfo, serve grpc.UnaryHandler) (any, error) {
			if _, ok := req.(*pb.DefragmentRequest); ok {
				status, err := info.Server.(pb.MaintenanceServer).Status(ctx, &pb.StatusRequest{})
				if err != nil {
					return nil, err
				}
				d.mu.Lock()
				d.led = append(d.led, status.Leader == status.Header.MemberId)
				d.mu.Unlock()
			}
			return serve(ctx, req)
		})}
}

func (d *defragmentations) take() (led []bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	led, d.led = d.led, nil
	return led
}

// leaderOf returns the endpoint of the leader.
func leaderOf(t *testing.T, members []string) (leader string) {
	t.Helper()
	wait.Until(t, "a member leads", func() bool {
		for _, leader = range members {
			c, _, _ := openAt(t, leader).conns.now()
			status, err := c.status(within(t, longEnough))
			if err == nil && status.Leader == status.Header.MemberId {
				return true
			}
		}
		return false
	})
	return leader
}

func TestReclaimDefragmentsNoLeader(t *testing.T) {
	t.Parallel()
	var seen defragmentations
	members := etcdtest.StartCluster(t, 3, seen.record)
	st := openAt(t, members...)
	for range 2 { // the second time, another member leads
		leader := leaderOf(t, members)
		put(t, st, "/a", "1")
		done, err := st.Reclaim(within(t, 2*longEnough))
		if err != nil || len(done) != 3 || done[2].Endpoint != leader {
			t.Errorf("got %+v, %v; want %s last", done, err, leader)
		}
		if led := seen.take(); !slices.Equal(led, []bool{false, false, false}) {
			t.Errorf("whether each member led while it was defragmented: %v", led)
		}
	}
}

// Nothing is written meanwhile. A member of an idle cluster goes on naming the members while it is defragmented,
// so that its clients see no reason to leave it.
func TestLeasesAreRenewedDuringEachDefragmentation(t *testing.T) {
	t.Parallel()
	paused, resume := make(chan struct{}), make(chan struct{})
	members := etcdtest.StartCluster(t, 3, func(c *embed.Config) {
		c.ElectionMs = 5000
		core := zapcore.NewCore(zapcore.NewJSONEncoder(zapcore.EncoderConfig{}), zapcore.AddSync(io.Discard), zap.InfoLevel)
		c.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.New(core, zap.Hooks(func(e zapcore.Entry) error {
			if e.Message == "defragmenting" { // etcd holds the locks of its database
				paused <- struct{}{}
				<-resume
			}
			return nil
		})))
	})
	var clients []*Store
	for _, m := range members {
		clients = append(clients, openAt(t, m))
	}
	lease, err := clients[0].Grant(within(t, longEnough), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	tool, ended := openAt(t, members...), make(chan error, 1)
	go func() {
		_, err := tool.Reclaim(t.Context())
		ended <- err
	}()
	for pauses := 0; ; pauses++ {
		select {
		case err := <-ended:
			if err != nil || pauses != len(members) {
				t.Errorf("got %v after %d pauses", err, pauses)
			}
			return
		case <-paused:
		}
		for i := 0; i < len(clients) && !t.Failed(); i++ {
			if err := clients[i].Renew(within(t, longEnough), lease.ID); err != nil {
				t.Errorf("pause %d, client %d: %v", pauses, i, err)
			}
		}
		resume <- struct{}{}
	}
}

// A daemon repairs its etcd from the inside, where the others' client ports may be out of reach.
func TestReclaimHandsOverToAMemberOutOfReach(t *testing.T) {
	t.Parallel()
	var seen defragmentations
	elsewhere := openOwn(t).options.Endpoints[0]
	members := etcdtest.StartCluster(t, 3, func(c *embed.Config) {
		seen.record(c)
		c.AdvertiseClientUrls = []url.URL{{Scheme: "http", Host: strings.TrimPrefix(elsewhere, "http://")}}
	})
	done, err := openAt(t, leaderOf(t, members)).Reclaim(within(t, 2*longEnough))
	if led := seen.take(); len(done) != 1 || !slices.Equal(led, []bool{false}) {
		t.Errorf("got %+v, %v; whether the member led: %v", done, err, led)
	}
}

func TestReclaimWarnsOfASingleMember(t *testing.T) {
	t.Parallel()
	var log locked.Buffer
	st, err := Open(t.Context(), Options{Endpoints: []string{etcdtest.Start(t, nil)}, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	_, err = st.Reclaim(within(t, longEnough))
	st.flushLog()
	if err != nil || !log.HasLine("WARN", "one member", "sessions", "mib=") {
		t.Errorf("got %v, and the log %q", err, &log)
	}
}
