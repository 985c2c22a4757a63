package etcdclient

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/relay"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// guardedEtcd has the users root and alice, whose passwords are their names. Alice may use /a/.
type guardedEtcd struct {
	endpoint string
	root     *clientv3.Client
	logins   atomic.Int32 // of alice
}

func startWithUsers(t *testing.T, jwt bool) *guardedEtcd {
	t.Helper()
	e := &guardedEtcd{}
	e.endpoint = etcdtest.Start(t, func(c *embed.Config) {
		c.BcryptCost = 4
		if jwt {
			key := filepath.Join(t.TempDir(), "key")
			if err := os.WriteFile(key, []byte("the key of this test"), 0o600); err != nil {
				t.Fatal(err)
			}
			c.AuthToken = "jwt,sign-method=HS256,ttl=1h,priv-key=" + key
		}
		c.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.ChainUnaryInterceptor(
			func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
				if r, ok := req.(*pb.AuthenticateRequest); ok && r.Name == "alice" {
					e.logins.Add(1)
				}
				return handle(ctx, req)
			})}
	})
	e.root = e.open(t, "root").Client() // it has no token until etcd asks for one
	ctx := within(t, longEnough)
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"root", "alice"} {
		must(e.root.UserAdd(ctx, name, name))
		must(e.root.RoleAdd(ctx, name))
		must(e.root.UserGrantRole(ctx, name, name))
	}
	must(e.root.RoleGrantPermission(ctx, "alice", "/a/", "/a0", clientv3.PermissionType(clientv3.PermReadWrite)))
	must(e.root.AuthEnable(ctx))
	return e
}

func (e *guardedEtcd) open(t *testing.T, user string) *Store {
	t.Helper()
	st, err := Open(t.Context(), Options{Endpoints: []string{e.endpoint}, User: user, Password: user, DialTimeout: longEnough})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { st.Close() })
	return st
}

// Any change of users or roles makes etcd refuse all JWT tokens.
func TestCallsAndStreamsShareALogin(t *testing.T) {
	t.Parallel()
	e := startWithUsers(t, true)
	st, ctx := e.open(t, "alice"), within(t, longEnough)
	lease, err := st.Grant(ctx, registry.MaxTTL)
	if err != nil {
		t.Fatal(err)
	}
	watch := func(ctx context.Context, hints ...registry.WatchHints) error {
		key := "/a/watched"
		res, err := st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put(key, nil, 0)}})
		for r := range st.Watch(ctx, key, res.Revision, hints...) {
			if r.Err != nil || len(r.Events) > 0 {
				return r.Err
			}
		}
		return fmt.Errorf("the watch has ended (write: %v)", err)
	}
	calls := map[string]func() error{
		"read": func() error { _, err := st.Range(ctx, registry.RangeRequest{Key: "/a/x"}); return err },
		"write": func() error {
			_, err := st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put("/a/x", nil, lease.ID)}})
			return err
		},
		"renewal":    func() error { return st.Renew(ctx, lease.ID) },
		"new stream": func() error { return watch(ctx, registry.WatchHints{Stream: registry.RandomStream()}) },
	}
	for round := range 3 {
		var work sync.WaitGroup
		for name, call := range calls {
			for range 5 {
				work.Go(func() {
					if err := call(); err != nil {
						t.Errorf("round %d, %s: %v", round, name, err)
					}
				})
			}
		}
		work.Wait()
		// A stream keeps the token that it began with, so later rounds replace the connection.
		if err := watch(ctx); err != nil {
			t.Errorf("round %d, watch on an old stream: %v", round, err)
		}
		if n := e.logins.Swap(0); n != 1 {
			t.Errorf("round %d: %d logins", round, n)
		}
		if _, err := e.root.RoleAdd(ctx, fmt.Sprint("other-", round)); err != nil {
			t.Fatal(err)
		}
	}
}

// A member that was restored from a snapshot neither accepts nor refuses a token of before: it
// waits for the index in it.
func TestTokenEndsWithItsConnection(t *testing.T) {
	t.Parallel()
	e := startWithUsers(t, false)
	way := relay.Start(t, relay.Options{To: e.endpoint})
	e.endpoint = way.Endpoint
	st := e.open(t, "alice")
	e.logins.Store(0)
	way.Cut()
	for ctx := within(t, longEnough); e.logins.Load() == 0; {
		if _, err := st.Range(ctx, registry.RangeRequest{Key: "/a/x"}); err != nil {
			t.Fatal(err)
		}
		way.Cut()
	}
}

// A connection and its replacement share their login, and either may close during an attempt.
func TestLoginOutlivesAnotherConnection(t *testing.T) {
	t.Parallel()
	c, _ := startWithUsers(t, false).open(t, "alice").conns.use(t.Context())
	cut := &token{cc: c.client.ActiveConnection(), done: make(chan struct{}), err: status.Error(codes.Canceled, "grpc: the client connection is closing")}
	l := &login{password: &password{user: "alice", text: "alice"}, latest: cut}
	ctx := waitNoticed{within(t, longEnough), sync.OnceFunc(func() { close(cut.done) })}
	if got, err := l.token(ctx, c.client.ActiveConnection(), nil); err != nil || got.text == "" {
		t.Errorf("%+v, %v", got, err)
	}
}

// waitNoticed calls waits when somebody begins to wait for the context.
type waitNoticed struct {
	context.Context
	waits func()
}

func (c waitNoticed) Done() <-chan struct{} {
	c.waits()
	return c.Context.Done()
}

func TestWaitingCommandOutlastsLoginsWithoutAQuorum(t *testing.T) {
	t.Parallel()
	for _, failure := range []error{rpctypes.ErrGRPCTimeout, rpctypes.ErrGRPCNoLeader, rpctypes.ErrGRPCLeaderChanged} {
		var logins atomic.Int32
		endpoint := etcdtest.Start(t, func(c *embed.Config) {
			c.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.ChainUnaryInterceptor(
				func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
					if _, ok := req.(*pb.AuthenticateRequest); ok && logins.Add(1) == 1 {
						return nil, failure
					}
					return handle(ctx, req)
				})}
		})
		// With this DialTimeout, an endpoint that has failed is not tried again.
		st, err := Open(within(t, longEnough), Options{Patient: true, Endpoints: []string{endpoint}, User: "u", Password: "p", DialTimeout: 1})
		if err != nil || logins.Load() < 2 {
			t.Fatalf("after %v: %v, with %d logins", failure, err, logins.Load())
		}
		st.Close()
	}
}

// A login costs etcd so much that a second one would only slow the first.
func TestRedialsShareOneLogin(t *testing.T) {
	t.Parallel()
	var logins, delay atomic.Int64
	members := etcdtest.StartCluster(t, 3, func(c *embed.Config) {
		c.BcryptCost, c.ElectionMs = 4, 5000
		c.AdvertiseClientUrls = []url.URL{{Scheme: "http", Host: strings.TrimPrefix(deadEndpoint(), "http://")}}
		c.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.ChainUnaryInterceptor(
			func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
				if _, ok := req.(*pb.AuthenticateRequest); ok {
					logins.Add(1)
					pause.Sleep(ctx, time.Duration(delay.Load()))
				}
				return handle(ctx, req)
			})}
	})
	admin, ctx := openAt(t, members[0]), within(t, longEnough)
	_, err1 := admin.Client().UserAdd(ctx, "root", "root")
	_, err2 := admin.Client().UserGrantRole(ctx, "root", "root")
	_, err3 := admin.Client().AuthEnable(ctx)
	way := relay.Start(t, relay.Options{To: members[0], Others: members[1:]})
	st, err4 := Open(ctx, Options{Endpoints: []string{way.Endpoint}, User: "root", Password: "root"})
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		t.Fatal(err)
	}
	defer st.Close()

	logins.Store(0)
	delay.Store(int64(1300 * time.Millisecond))
	way.Cut()
	wait.Until(t, "the Store has logged in again", func() bool {
		_, err := st.Range(ctx, registry.RangeRequest{Key: "/a"})
		return err == nil && logins.Load() > 0 && st.conns.doubt() == ""
	})
	if n := logins.Load(); n > 3 { // a standstill makes a login look lost
		t.Errorf("%d logins", n)
	}
}

// A rotation has a Store of alice with a session and a watch. Her profile names a file with her password.
type rotation struct {
	*guardedEtcd
	t       *testing.T
	file    string
	log     locked.Buffer
	store   *Store
	lease   registry.LeaseID
	watched <-chan registry.WatchResponse
}

func startRotation(t *testing.T, jwt bool) *rotation {
	dir := t.TempDir()
	r := &rotation{guardedEtcd: startWithUsers(t, jwt), t: t, file: filepath.Join(dir, "password")}
	r.writeFile("alice\n")
	profile, ctx := filepath.Join(dir, "alice.profile"), within(t, longEnough)
	if err := os.WriteFile(profile, []byte("etcd-endpoints="+r.endpoint+"\netcd-user=alice\netcd-password-file="+r.file+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var err error
	if r.store, err = Open(ctx, Options{Profile: profile, DialTimeout: longEnough, Logger: slog.New(slog.NewTextHandler(&r.log, nil))}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.store.Close() })
	lease, err := r.store.Grant(ctx, registry.MaxTTL)
	if err != nil {
		t.Fatal(err)
	}
	r.lease, r.watched = lease.ID, r.store.Watch(ctx, "/a/", put(t, r.store, "/a/x", "")+1)
	r.works()
	return r
}

func (r *rotation) writeFile(text string) {
	if err := os.WriteFile(r.file, []byte(text), 0o600); err != nil {
		r.t.Fatal(err)
	}
}

func (r *rotation) changeInEtcd(password string) {
	if _, err := r.root.UserChangePassword(within(r.t, longEnough), "alice", password); err != nil {
		r.t.Fatal(err)
	}
}

// works uses a call, both kinds of renewal, the first watch, and a new watch on the stream of that one.
func (r *rotation) works() {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), longEnough)
	defer cancel()
	if err := r.store.Renew(ctx, r.lease); err != nil {
		r.t.Fatalf("renewal: %v", err)
	}
	stream, err := r.store.KeepAlive(ctx, r.lease)
	if err == nil {
		err = stream.Send()
	}
	if err == nil {
		_, err = stream.Recv()
	}
	if err != nil {
		r.t.Fatalf("stream of renewals: %v", err)
	}
	revision := put(r.t, r.store, "/a/x", "")
	for _, watched := range []<-chan registry.WatchResponse{r.store.Watch(ctx, "/a/", revision), r.watched} {
		for seen := int64(0); seen < revision; {
			res, more := <-watched
			if !more || res.Err != nil {
				r.t.Fatalf("a watch has ended: %v", res.Err)
			}
			seen = res.Revision
		}
	}
}

func (r *rotation) isRefused() {
	r.t.Helper()
	if _, err := r.store.Range(within(r.t, longEnough), registry.RangeRequest{Key: "/a/x"}); !errors.Is(err, rpctypes.ErrAuthFailed) {
		r.t.Fatalf("want a refusal, got %v", err)
	}
}

func TestPasswordInAFileIsRotatedWithoutARestart(t *testing.T) {
	t.Parallel()
	const refusal = "etcd refuses the password"
	for _, jwt := range []bool{false, true} {
		t.Run(fmt.Sprint("the file first with JWT ", jwt), func(t *testing.T) {
			t.Parallel()
			r := startRotation(t, jwt)
			r.writeFile("second\n")
			c, _, _ := r.store.conns.now()
			c.login.forget() // a login between the two steps still needs the old password
			r.works()
			r.changeInEtcd("second")
			r.works()
			r.store.flushLog()
			if r.log.Contains(refusal) || !r.log.Contains("using the replaced password") {
				t.Errorf("log:\n%s", &r.log)
			}
		})
		t.Run(fmt.Sprint("etcd first with JWT ", jwt), func(t *testing.T) {
			t.Parallel()
			r := startRotation(t, jwt)
			r.changeInEtcd("second")
			r.isRefused()
			r.isRefused()
			r.store.flushLog()
			if strings.Count(r.log.String(), refusal) != 1 || !r.log.HasLine(refusal, r.file) {
				t.Errorf("want one line about the refusal:\n%s", &r.log)
			}
			for _, text := range []string{"", "wrong"} {
				r.writeFile(text)
				r.isRefused()
			}
			if err := os.Remove(r.file); err != nil {
				t.Fatal(err)
			}
			r.isRefused()
			r.writeFile("second")
			r.works()
			r.store.flushLog()
			if !r.log.HasLine(refusal, "no such file") || !r.log.HasLine(refusal, "is empty") || strings.Contains(r.log.String(), "second") {
				t.Errorf("log:\n%s", &r.log)
			}
		})
	}
}

func TestPasswordThatCannotBeReadAgainAsksForARestart(t *testing.T) {
	t.Parallel()
	for _, file := range []string{"", os.DevNull} {
		var log locked.Buffer
		p, err := newPassword(Options{User: "alice", Password: "first", PasswordFile: file})
		if err != nil {
			t.Fatal(err)
		}
		p.logTo(slog.New(slog.NewTextHandler(&log, nil)))
		if p.noteRefusal("first") || p.current() != "first" || !log.HasLine("etcd refuses the password", "needs a restart") {
			t.Errorf("file %q: password %q, log:\n%s", file, p.current(), &log)
		}
	}
}
