//go:build integration

package tests

import (
	"bytes"
	"context"
	"encoding/json"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry/etcdclient"
)

// guarded is an etcd that wants users: alice may read and write under /kc/prod/, bob
// may read there, and neither may do anything elsewhere.
type guarded struct {
	t        *testing.T
	endpoint string
	dir      string
	refusals atomic.Int64 // of calls, for their user
}

func newGuarded(t *testing.T) *guarded {
	t.Helper()
	g := &guarded{t: t, dir: daemontest.Dir(t)}
	g.endpoint = g.startEtcd(t, filepath.Join(g.dir, "etcd"))
	st, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: []string{g.endpoint}})
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	c := st.Client()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx := t.Context()
	must(c.UserAdd(ctx, "root", "root"))
	must(c.UserGrantRole(ctx, "root", "root"))
	for user, kind := range map[string]clientv3.PermissionType{"alice": clientv3.PermissionType(clientv3.PermReadWrite), "bob": clientv3.PermissionType(clientv3.PermRead)} {
		must(c.RoleAdd(ctx, user))
		must(c.RoleGrantPermission(ctx, user, "/kc/prod/", "/kc/prod0", kind))
		must(c.UserAdd(ctx, user, user+"'s"))
		must(c.UserGrantRole(ctx, user, user))
		write(t, filepath.Join(g.dir, user), user+"'s\n")
	}
	must(c.AuthEnable(ctx))
	return g
}

// startEtcd starts an etcd in which passwords cost little: each command here is
// another client, and under the race detector a check takes seconds otherwise.
func (g *guarded) startEtcd(t *testing.T, dir string) (endpoint string) {
	t.Helper()
	client, peer := url.URL{Scheme: "http", Host: daemontest.Address(t)}, url.URL{Scheme: "http", Host: daemontest.Address(t)}
	cfg := embed.NewConfig()
	cfg.Name, cfg.Dir, cfg.BcryptCost = "guarded", dir, 4
	cfg.ListenClientUrls, cfg.AdvertiseClientUrls = []url.URL{client}, []url.URL{client}
	cfg.ListenPeerUrls, cfg.AdvertisePeerUrls = []url.URL{peer}, []url.URL{peer}
	cfg.InitialCluster = "guarded=" + peer.String()
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	cfg.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.ChainUnaryInterceptor(g.countRefusals)}
	e, err := embed.StartEtcd(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(e.Close)
	select {
	case <-e.Server.ReadyNotify():
	case <-time.After(time.Minute):
		t.Fatal("etcd is not ready")
	}
	return client.String()
}

// as adds a user to a command line.
func (g *guarded) as(user string, args ...string) []string {
	flag := "--etcd-endpoints"
	if args[0] == "server" {
		flag = "--etcd-external"
	}
	return append(args, flag, g.endpoint, "--etcd-user", user, "--etcd-password-file", filepath.Join(g.dir, user), "--registry-root", "/kc/prod")
}

// start runs a command until the test ends and waits until it has printed something.
// What it returns waits for more.
func (g *guarded) start(prints string, args ...string) (await func(prints string)) {
	g.t.Helper()
	var out, errOut locked.Buffer
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan int, 1)
	go func() {
		ended <- app.Run(ctx, append([]string{"muster"}, args...), strings.NewReader(""), &out, &errOut)
	}()
	g.t.Cleanup(func() {
		cancel()
		if status := <-ended; status != 0 {
			g.t.Errorf("%s: status %d: %s", args[0], status, errOut.String())
		}
	})
	await = func(prints string) {
		g.t.Helper()
		wait.For(g.t, func() string {
			return unless(out.Contains(prints) || errOut.Contains(prints), args[0], "has not printed", prints, "in", out.String(), errOut.String())
		})
	}
	await(prints)
	return await
}

func (g *guarded) countRefusals(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	res, err := handle(ctx, req)
	if slices.Contains([]error{rpctypes.ErrGRPCPermissionDenied, rpctypes.ErrGRPCAuthFailed, rpctypes.ErrGRPCUserEmpty}, err) {
		g.refusals.Add(1)
	}
	return res, err
}

// callRefused is call for what must be refused at once, and not after some tries.
func (g *guarded) callRefused(args ...string) (status int, stderr string) {
	g.t.Helper()
	const most = 3 // groups delete makes that many calls
	before := g.refusals.Load()
	status, _, stderr = call(g.t, args...)
	if n := g.refusals.Load() - before; n > most {
		g.t.Errorf("etcd has refused %d calls of %v, want at most %d", n, args, most)
	}
	return status, stderr
}

// field case 59: with a role for one prefix only everything works under that root;
// without the right to write what reads works, and what writes fails at once, saying
// what and why.
func TestLeastPrivilege(t *testing.T) {
	parallel(t)
	g := newGuarded(t)
	g.start("ready", append(g.as("alice", "server"), "--data-dir", filepath.Join(g.dir, "data"), "--listen", "127.0.0.1:0")...)
	does := func(user string, args ...string) string {
		t.Helper()
		status, out, stderr := call(t, g.as(user, args...)...)
		for range 4 { // as askTold does
			if !untold.MatchString(out) {
				break
			}
			status, out, stderr = call(t, g.as(user, args...)...)
		}
		if status != 0 {
			t.Errorf("%s: %v: status %d: %s", user, args, status, stderr)
		}
		return out
	}
	does("alice", "topics", "create", "orders", "--partitions", "120")
	write(t, filepath.Join(g.dir, "record"), "hello")
	var out bytes.Buffer
	if status := app.Run(t.Context(), append([]string{"muster"}, g.as("alice", "produce", "--topic", "orders")...), strings.NewReader("hello\n"), &out, &out); status != 0 {
		t.Fatalf("produce: %s", out.String())
	}
	g.start("hello", g.as("alice", "consume", "--group", "g", "--topic", "orders", "--from-beginning", "--format", "%s\n")...)

	for _, user := range []string{"alice", "bob"} {
		for _, args := range [][]string{
			{"topics", "list"}, {"topics", "describe", "orders"},
			{"groups", "list"}, {"groups", "describe", "g"},
			{"registry", "tree"}, {"registry", "ls"}, {"registry", "ls", "/consumers/g"}, {"registry", "get", "/brokers/ids/1"},
			{"brokers", "list"}, {"brokers", "describe", "1"}, {"registry", "doctor"}, {"registry", "backup"},
			{"offsets", "show", "g"}, {"offsets", "lag", "g"}, {"offsets", "export", "g"}, {"offsets", "migrate", "status", "g"},
			{"offsets", "migrate", "g", "--dry-run"}, {"offsets", "reset", "g", "--to-earliest"},
		} {
			if does(user, args...) == "" {
				t.Errorf("%s: %v prints nothing", user, args)
			}
		}
		var rows struct {
			Partitions []struct{ Partition int }
		}
		text := does(user, "topics", "describe", "orders", "-o", "json")
		if err := json.Unmarshal([]byte(text), &rows); err != nil || len(rows.Partitions) != 120 {
			t.Errorf("%s: describe lists %d partitions of 120, error %v: %.200s", user, len(rows.Partitions), err, text)
		}
	}

	// A group that nobody is in, for its deletion.
	idle, stop := context.WithTimeout(t.Context(), 2*time.Minute)
	defer stop()
	var said locked.Buffer
	ended := make(chan int, 1)
	go func() {
		ended <- app.Run(idle, append([]string{"muster"}, g.as("alice", "consume", "--group", "idle", "--topic", "orders")...), strings.NewReader(""), &said, &said)
	}()
	// Its first commits, of where it begins, are what makes the group last.
	wait.Until(t, "the first commit", func() bool { return said.Contains("no offset was committed") })
	stop()
	if status := <-ended; status != 0 {
		t.Errorf("consume: status %d: %s", status, said.String())
	}
	refused := func(user, says string, args ...string) {
		t.Helper()
		status, stderr := g.callRefused(g.as(user, args...)...)
		if status != 1 || !strings.Contains(stderr, "permission denied") || !strings.Contains(stderr, says) {
			t.Errorf("%s: %v: status %d, want 1 and %q: %s", user, args, status, says, stderr)
		}
	}
	refused("bob", "create topic other", "topics", "create", "other", "--partitions", "1")
	refused("bob", "delete group g0", "groups", "delete", "g0")
	refused("bob", "orders", "topics", "alter", "orders", "--partitions", "121")
	refused("bob", "orders", "topics", "alter", "orders", "--config", "retention.ms=1000")
	refused("bob", "orders", "topics", "delete", "orders")
	refused("bob", "idle", "groups", "delete", "idle")
	refused("bob", "group g", "offsets", "migrate", "g")
	refused("bob", "group g", "offsets", "reset", "g", "--to-earliest", "--execute")
	refused("bob", "idle", "offsets", "reset", "idle", "--to-earliest", "--execute")
	refused("bob", "idle", "offsets", "delete", "idle")
	refused("bob", "register", "consume", "--group", "g2", "--topic", "orders")
	refused("bob", "cluster id", "server", "--data-dir", filepath.Join(g.dir, "data2"), "--listen", "127.0.0.1:0", "--broker-id", "2")
	backup := filepath.Join(g.dir, "backup")
	does("bob", "registry", "backup", "--file", backup)
	refused("bob", "restore to /kc/prod", "registry", "restore", backup)
	status, _, stderr := call(t, g.as("alice", "registry", "restore", "--wait", "0", backup)...)
	if status != 1 || !strings.Contains(stderr, "is not empty") {
		t.Errorf("restore onto a live registry: status %d: %s", status, stderr)
	}
	await := g.start("watching", g.as("bob", "registry", "watch")...)
	does("alice", "topics", "create", "brief", "--partitions", "2")
	does("alice", "topics", "alter", "brief", "--partitions", "3", "--config", "retention.ms=100000")
	await("brief")
	does("alice", "topics", "delete", "brief")
	does("alice", "groups", "delete", "idle")
	outside := func(args []string) []string { return append(args[:len(args)-1], "/kc") } // the root comes last
	status, _, stderr = call(t, outside(g.as("alice", "topics", "list"))...)
	if status != 1 || !strings.Contains(stderr, "permission denied") {
		t.Errorf("outside the role: status %d: %s", status, stderr)
	}
}

// A wrong password, or none where one is wanted, is said at once.
func TestWrongPassword(t *testing.T) {
	parallel(t)
	g := newGuarded(t)
	wrong := filepath.Join(g.dir, "wrong")
	write(t, wrong, "wrong")
	for name, c := range map[string]struct {
		args []string
		says string
	}{
		"wrong password": {[]string{"--etcd-user", "alice", "--etcd-password-file", wrong}, `user "alice" is refused`},
		"unknown user":   {[]string{"--etcd-user", "nobody", "--etcd-password-file", wrong}, `user "nobody" is refused`},
		"no user":        {nil, "it wants a user"},
		"no password":    {[]string{"--etcd-user", "alice"}, "--etcd-password-file"},
	} {
		status, stderr := g.callRefused(append([]string{"topics", "list", "--etcd-endpoints", g.endpoint, "--registry-root", "/kc/prod"}, c.args...)...)
		if status != 1 || !strings.Contains(stderr, c.says) {
			t.Errorf("%s: status %d, want %q: %s", name, status, c.says, stderr)
		}
	}
}

// addDocumentedRole creates a user with the role that the manual has under that name.
func (g *guarded) addDocumentedRole(name string) {
	t := g.t
	page, err := os.ReadFile("../../../docs/deploy-etcd.md")
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(nil, err)
	root, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: []string{g.endpoint}, User: "root", Password: "root"})
	must(nil, err)
	defer root.Close()
	c, ctx := root.Client(), t.Context()
	must(c.RoleAdd(ctx, name))
	for _, m := range regexp.MustCompile(`grant-permission `+name+` (--prefix )?(\w+) /muster(\S+)`).FindAllStringSubmatch(string(page), -1) {
		kind, _ := clientv3.StrToPermissionType(m[2])
		key, end := "/kc/prod"+m[3], ""
		if m[1] != "" {
			end = clientv3.GetPrefixRangeEnd(key)
		}
		must(c.RoleGrantPermission(ctx, name, key, end, kind))
	}
	must(c.UserAdd(ctx, name, "secret"))
	must(c.UserGrantRole(ctx, name, name))
	write(t, filepath.Join(g.dir, name), "secret")
}

func TestWorkerRoleInAnExternalEtcd(t *testing.T) {
	parallel(t)
	g := newGuarded(t)
	g.addDocumentedRole("crawler")
	g.start("ready", g.as("alice", "server", "--data-dir", filepath.Join(g.dir, "data"), "--listen", "127.0.0.1:0")...)
	alice, crawler := strings.Join(g.as("alice", ""), " "), strings.Join(g.as("crawler", ""), " ")
	mustCall(t, 0, "topics create orders"+alice)
	mustCall(t, 0, "produce orders"+alice)
	before := g.refusals.Load()
	mustCall(t, 0, "consume orders -g crawl --from-beginning -c 1"+crawler, "input")
	mustCall(t, 0, crawler+" run -g crawl -t orders --on-exit stop -- true")
	if n := g.refusals.Load() - before; n > 0 {
		t.Errorf("etcd has refused %d calls", n)
	}
	mustCall(t, 1, "consume orders -g shop"+crawler, "permission denied")
	mustCall(t, 1, "users list"+crawler, "permission denied")
}

func TestDaemonAndMemberFollowARotatedPassword(t *testing.T) {
	parallel(t)
	g := newGuarded(t)
	daemon := g.start("ready", append(g.as("alice", "server"), "--data-dir", filepath.Join(g.dir, "data"), "--listen", "127.0.0.1:0")...)
	produce := func(record string) {
		t.Helper()
		var out bytes.Buffer
		if status := app.Run(t.Context(), append([]string{"muster"}, g.as("alice", "produce", "--topic", "orders")...), strings.NewReader(record), &out, &out); status != 0 {
			t.Fatalf("produce: %s", out.String())
		}
	}
	mustCall(t, 0, strings.Join(g.as("alice", "topics", "create", "orders"), " "))
	produce("record-before\n")
	consumer := g.start("record-before", g.as("alice", "consume", "--group", "g", "--topic", "orders", "--from-beginning")...)

	root, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: []string{g.endpoint}, User: "root", Password: "root"})
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	if _, err := root.Client().UserChangePassword(t.Context(), "alice", "rotated"); err != nil {
		t.Fatal(err)
	}
	daemon("etcd refuses the password")
	consumer("etcd refuses the password")
	write(t, filepath.Join(g.dir, "alice"), "rotated\n")
	daemon("using the replaced password")
	consumer("using the replaced password")
	mustCall(t, 0, strings.Join(g.as("alice", "status", "--wait", "40s"), " "), "1 daemon up")
	produce("record-after\n")
	consumer("record-after")
}
