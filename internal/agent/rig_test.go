//go:build linux

package agent

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"io"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A cluster has a registry, and daemons that consist of a Desk and a port.
type cluster struct {
	t  *testing.T
	st registry.Store
	id string
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{t, memory.New(), rand.Text()}
	c.put(registry.Root("").ClusterID(), c.id, 0)
	return c
}

func (c *cluster) put(key string, value any, lease registry.LeaseID) {
	text, isText := value.(string)
	if !isText {
		encoded, err := registry.Encode(value)
		must(c.t, err)
		text = string(encoded)
	}
	_, err := c.st.Txn(c.t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, []byte(text), lease)}})
	must(c.t, err)
}

func (c *cluster) stands(s deathwatch.Session) bool {
	kv, _, err := registry.GetKey(c.t.Context(), c.st, s.Key)
	must(c.t, err)
	return kv != nil
}

// register makes the session of a member of the group g, which nobody needs to renew.
func (c *cluster) register(id string) deathwatch.Session {
	lease, err := c.st.Grant(c.t.Context(), time.Hour)
	must(c.t, err)
	s := deathwatch.Session{Lease: lease.ID, Key: registry.Root("").Group("g").ID(id), Secret: deathwatch.NewSecret()}
	s.Notice = s.Secret.Notice()
	c.put(s.Key, registry.ConsumerRecord{Version: 1, Subscription: map[string]int32{"t": 1}, Pattern: registry.PatternStatic, Timestamp: "1", Notice: s.Notice}, s.Lease)
	return s
}

type daemon struct {
	*Desk
	stop func()
	old  atomic.Bool // it ignores the tagged fields
	// intercept, if set, may keep a request from the Desk by returning false. The connection ends then.
	intercept atomic.Pointer[func(context.Context, request) bool]
}

func (c *cluster) startDaemon(id int32) *daemon {
	s, err := deathwatch.Serve(deathwatch.ServerOptions{Store: c.st, ClusterID: c.id, Broker: id})
	must(c.t, err)
	ln, err := forksafe.Listen("tcp", "127.0.0.1:0")
	must(c.t, err)
	d := &daemon{Desk: NewDesk(DeskOptions{CheckSession: func() error { return nil }, Logger: soak.Logger(c.t)})}
	d.Open(s, c.id)
	ctx, cancel := context.WithCancel(context.Background())
	var work sync.WaitGroup
	work.Go(func() {
		for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
			work.Go(func() { d.answer(ctx, conn) })
		}
	})
	d.stop = sync.OnceFunc(func() { ln.Close(); cancel(); work.Wait(); s.Close() })
	c.t.Cleanup(d.stop)
	c.put(registry.Root("").Broker(id), registry.BrokerRecord{Version: 1, Host: "127.0.0.1", Port: int32(ln.Addr().(*net.TCPAddr).Port)}, 0)
	return d
}

func (d *daemon) answer(ctx context.Context, conn net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() })
	for {
		var size uint32
		if binary.Read(conn, binary.BigEndian, &size) != nil {
			return
		}
		r := kbin.Reader{Src: make([]byte, size)}
		if _, err := io.ReadFull(conn, r.Src); err != nil {
			return
		}
		_, version, correlation, _ := r.Int16(), r.Int16(), r.Int32(), r.NullableString()
		kmsg.SkipTags(&r)
		req, res := kmsg.ApiVersionsRequest{Version: version}, kmsg.ApiVersionsResponse{Version: version}
		if req.ReadFrom(r.Src) != nil {
			return
		}
		value, ofAgent := client.Field(&req.UnknownTags, private.TagAgent)
		group, _ := client.Field(&req.UnknownTags, private.TagWatched)
		var parsed request
		_ = json.Unmarshal(value, &parsed)
		switch f := d.intercept.Load(); {
		case f != nil && !(*f)(ctx, parsed):
			return
		case d.old.Load():
		case ofAgent:
			res.UnknownTags.Set(private.TagAgent, d.Serve(ctx, Caller{Conn: ctx}, value))
		case len(group) > 0:
			res.UnknownTags.Set(private.TagWatched, d.TellWatched(string(group)))
		default:
			res.UnknownTags.Set(private.TagWatched, d.TellAgents())
		}
		frame := res.AppendTo(kbin.AppendInt32(nil, correlation))
		conn.Write(append(kbin.AppendInt32(nil, int32(len(frame))), frame...))
	}
}

// startAgent returns an agent that may not be ready yet.
func (c *cluster) startAgent(path string) (_ *Agent, stop func()) {
	if path == "" {
		path = filepath.Join(c.t.TempDir(), "s")
	}
	a, err := Listen(Options{Path: path, Logger: soak.Logger(c.t)})
	must(c.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var work sync.WaitGroup
	work.Go(func() { a.Run(ctx, c.st, "", client.Dialer{}) })
	stop = sync.OnceFunc(func() { cancel(); work.Wait() })
	c.t.Cleanup(stop)
	return a, stop
}

// watch asks until the agent watches a session, as a member does. The channel gets a withdrawal.
func (c *cluster) watch(a *Agent, s deathwatch.Session) (p deathwatch.Promise, withdrawn chan error) {
	withdrawn = make(chan error, 1)
	wait.For(c.t, func() string {
		var err error
		if p, err = (relay{a}).Take(c.t.Context(), s, func(err error) { withdrawn <- err }); err != nil {
			return err.Error()
		}
		return ""
	})
	return p, withdrawn
}

func (c *cluster) awaitWatched(s deathwatch.Session, want string) {
	c.t.Helper()
	wait.Until(c.t, "watched: "+want, func() bool {
		return AskWatched(c.t.Context(), c.st, "", client.Dialer{}, "g").Of(registry.LeaseText(s.Lease)) == want
	})
}
