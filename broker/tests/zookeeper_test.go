//go:build integration

package tests

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

func listenForZooKeeper(t testing.TB) func(*broker.Config) {
	return func(c *broker.Config) { c.ZooKeeperListen = daemontest.Address(t) }
}

// resumingClient is a ZooKeeper client that resumes its session when it loses its
// connection, as it may whenever the machine stalls.
type resumingClient struct {
	t       *testing.T
	address string
	session zk.Session
	conn    *zk.Client
}

func (c *resumingClient) connect() (code int) {
	c.t.Helper()
	conn, err := net.Dial("tcp", c.address)
	must(c.t, err)
	client := zk.New(c.t, conn)
	if code = client.Connect(c.session); code != zk.OK {
		client.Close()
		return code
	}
	c.conn, c.session = client, client.Session
	return code
}

func (c *resumingClient) do(r zk.Request) (reply zk.Reply) {
	c.t.Helper()
	wait.For(c.t, func() string {
		if c.conn == nil {
			if code := c.connect(); code != zk.OK {
				return fmt.Sprint("connect: error ", code)
			}
		}
		if reply = c.conn.Do(r); reply.Err == zk.ConnectionLoss {
			c.conn.Close()
			c.conn = nil
			return "the connection was lost"
		}
		return ""
	})
	return reply
}

func (c *resumingClient) want(r zk.Request, codes ...int) {
	c.t.Helper()
	if code := c.do(r).Err; !slices.Contains(codes, code) {
		c.t.Fatalf("request %d %.100q: error %d, want one of %d", r.Op, r.Body, code, codes)
	}
}

// awaitRenewedLease calls act until the end of a lease has moved. etcd reports whole seconds.
func awaitRenewedLease(t *testing.T, st registry.Store, id int64, act func()) {
	t.Helper()
	first, err := st.Remaining(t.Context(), registry.LeaseID(id))
	must(t, err)
	latestEnd := time.Now().Add(first + time.Second)
	wait.For(t, func() string {
		act()
		asked := time.Now()
		left, err := st.Remaining(t.Context(), registry.LeaseID(id))
		if must(t, err); !asked.Add(left).After(latestEnd) {
			return "the session's lease is not renewed"
		}
		return ""
	})
}

func TestZooKeeperSettingsAreChecked(t *testing.T) {
	t.Parallel()
	taken, err := forksafe.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer taken.Close()
	cfg := config(t)
	for listen, want := range map[string]string{
		"0.0.0.0:0":           "--zookeeper-allow 10.",
		"[::]:0":              "--zookeeper-allow 10.",
		"2181":                "want HOST:PORT",
		"127.0.0.1:0/kafka":   "--zookeeper-listen: address",
		taken.Addr().String(): "is in use: stop what listens there, or choose another --zookeeper-listen",
	} {
		cfg.ZooKeeperListen = listen
		if got := startError(t, cfg); !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %s", listen, got, want)
		}
	}
	cfg.ZooKeeperListen, cfg.ZooKeeperAllow = "127.0.0.1:0", []netip.Prefix{{}}
	if got := startError(t, cfg); !strings.Contains(got, "invalid network") {
		t.Error(got)
	}
}

func TestZooKeeperSessionSurvivesASlowRestart(t *testing.T) {
	t.Parallel()
	cfg := withHTTP(t, listenForZooKeeper(t))
	d := daemontest.Start(t, cfg)
	probed(t, d.HTTPAddress(), "/readyz?verbose", http.StatusOK, "serving at "+cfg.ZooKeeperListen)
	create(t, openStore(t, d), "orders", 1, 1)
	shown(t, d, "orders")
	c := &resumingClient{t: t, address: d.ZooKeeperAddress()}
	c.want(zk.Create("/mine", "", zk.Ephemeral), zk.OK, zk.NodeExists)
	c.want(zk.GetChildren("/brokers/ids", true), zk.OK)
	must(t, d.Close())
	if event := c.conn.NextEvent(); event != "" {
		t.Errorf("the client saw the broker leave: %s", event)
	}

	recovering, recovered := make(chan struct{}), make(chan struct{})
	begin := sync.OnceFunc(func() { close(recovering) })
	cfg.FS = &storage.FaultFS{FS: storage.OS{}, Before: func(_ storage.Op, name string) error {
		if strings.Contains(name, "orders") {
			begin()
			<-recovered
		}
		return nil
	}}
	var starting sync.WaitGroup
	starting.Go(func() { defer begin(); daemontest.Start(t, cfg) })
	finish := sync.OnceFunc(func() { close(recovered); starting.Wait() })
	defer finish()
	<-recovering
	if code := c.connect(); code != zk.ConnectionLoss {
		t.Errorf("connect during the start: error %d, want a closed connection", code)
	}
	awaitRenewedLease(t, openStore(t, d), c.session.ID, func() {})
	finish()
	c.want(zk.Exists("/brokers/ids/1", false), zk.OK)
	c.want(zk.SetData("/mine", "still", -1), zk.OK)
}

func TestZooKeeperMultiOfAThousand(t *testing.T) {
	t.Parallel()
	c := &resumingClient{t: t, address: daemontest.Start(t, withHTTP(t, listenForZooKeeper(t))).ZooKeeperAddress()}
	var creates, deletes []zk.Request
	for i := range 1000 {
		creates, deletes = append(creates, zk.Mkdir(fmt.Sprint("/n", i))), append(deletes, zk.Delete(fmt.Sprint("/n", i), -1))
	}
	c.want(zk.Multi(creates...), zk.OK)
	c.want(zk.Exists("/n999", false), zk.OK)
	c.want(zk.Multi(deletes...), zk.OK)
	c.want(zk.Exists("/n999", false), zk.NoNode)
}

func TestZooKeeperOnAnExternalEtcd(t *testing.T) {
	t.Parallel()
	cfg := withHTTP(t, listenForZooKeeper(t))
	cfg.Etcd.Endpoints = []string{etcdtest.Start(t, func(c *embed.Config) { c.BcryptCost = 4 })}
	d := daemontest.Start(t, cfg)
	must(t, d.Close())

	admin, ctx := openStore(t, d).Client(), t.Context()
	check := func(_ any, err error) { t.Helper(); must(t, err) }
	for _, name := range []string{"root", "muster"} {
		check(admin.UserAdd(ctx, name, name))
		check(admin.RoleAdd(ctx, name))
		check(admin.UserGrantRole(ctx, name, name))
	}
	check(admin.RoleGrantPermission(ctx, "muster", "/kafka/", "/kafka0", clientv3.PermissionType(clientv3.PermReadWrite)))
	check(admin.AuthEnable(ctx))
	cfg.DataDir, cfg.Root, cfg.Etcd.User, cfg.Etcd.Password = t.TempDir(), "/kafka", "muster", "muster"
	c := &resumingClient{t: t, address: daemontest.Start(t, cfg).ZooKeeperAddress()}
	c.want(zk.Create("/kafka/mine", "", zk.Ephemeral), zk.OK, zk.NodeExists)
	c.want(zk.Sync(), zk.OK)
	c.want(zk.Exists("/kafka/brokers/ids/1", false), zk.OK)
	c.want(zk.Exists("/cluster", false), zk.NoNode) // of the first daemon
	st, err := etcdclient.Open(ctx, cfg.Etcd)
	must(t, err)
	defer st.Close()
	awaitRenewedLease(t, st, c.session.ID, func() { c.do(zk.Ping()) })
	c.want(zk.Delete("/kafka/mine", -1), zk.OK, zk.NoNode)
}

func TestZooKeeperSessionSurvivesAFullEtcd(t *testing.T) {
	t.Parallel()
	cfg := withHTTP(t, listenForZooKeeper(t))
	cfg.Etcd.Endpoints = []string{etcdtest.Start(t, nil)} // the daemon would repair its own
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	alarm := func(action pb.AlarmRequest_AlarmAction) {
		_, err := pb.NewMaintenanceClient(st.Client().ActiveConnection()).Alarm(t.Context(), &pb.AlarmRequest{Action: action, Alarm: pb.AlarmType_NOSPACE})
		must(t, err)
	}
	c := &resumingClient{t: t, address: d.ZooKeeperAddress()}
	c.want(zk.Create("/mine", "", zk.Ephemeral), zk.OK, zk.NodeExists)
	alarm(pb.AlarmRequest_ACTIVATE)
	if c.conn.Do(zk.SetData("/mine", "lost", -1)).Err == zk.OK {
		t.Error("a full etcd took a write")
	}
	if code := c.connect(); code == zk.SessionExpired {
		t.Error("a live session was reported as expired")
	}
	alarm(pb.AlarmRequest_DEACTIVATE)
	c.want(zk.SetData("/mine", "stored", -1), zk.OK)
}

func TestZooKeeperTreeFollowsTheQuotaOrItsFlag(t *testing.T) {
	t.Parallel()
	cfg := withHTTP(t, listenForZooKeeper(t))
	cfg.Etcd.Endpoints = []string{etcdtest.Start(t, func(c *embed.Config) { c.QuotaBackendBytes = 8 << 20 })}
	large := zk.Create("/large", strings.Repeat("x", 600<<10), zk.Persistent)
	d := daemontest.Start(t, cfg)
	(&resumingClient{t: t, address: d.ZooKeeperAddress()}).want(large, zk.SystemError)
	must(t, d.Close())

	cfg.ZooKeeperMaxBytes = 1000
	if got := startError(t, cfg); !strings.Contains(got, "--zookeeper-max-bytes 1000") {
		t.Error(got)
	}
	cfg.ZooKeeperMaxBytes = 4 << 20
	(&resumingClient{t: t, address: daemontest.Start(t, cfg).ZooKeeperAddress()}).want(large, zk.OK, zk.NodeExists)
}
