package zookeeper_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/testkit/bubble"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func sampleRequests() []zk.Request {
	acl := []zk.ACL{{Perms: 31, Scheme: "auth"}, {Perms: 1, Scheme: "ip", ID: "10.0.0.0/8"}, {Perms: 2, Scheme: "digest", ID: "a:b"}}
	return []zk.Request{
		zk.NewRequest(zk.OpAuth, 0, "digest", "ann:1"), zk.Mkdir("/n"), zk.NewRequest(zk.OpCreateTTL, "/n/", "x", acl, zk.TTLSequential, int64(5)),
		zk.Exists(shopOffsets+"/0", true), zk.GetData("/n", true), zk.GetChildren(shopIDs, true), zk.NewRequest(zk.OpGetACL, "/n"),
		zk.SetData(shopOffsets+"/0", "7", -1), zk.NewRequest(zk.OpSetACL, "/n", acl, 0), zk.Delete(shopOwners+"/0", 0),
		zk.Multi(zk.Create(shopOwners+"/2-1", "a-0", zk.Ephemeral), zk.SetData("/", "", -1), zk.Check("/n", 0), zk.Delete("/n", -1)),
		zk.SetWatches(1, []string{"/n"}, []string{"/m"}, []string{"/"}), zk.Sync(), zk.Ping(), zk.CloseSession(),
	}
}

// inQuietShop is inShop without logs. It fails if a write is planned again and again, which
// would never end in virtual time.
func inQuietShop(t *testing.T, test func(*testing.T, *shop)) {
	bubble.Test(t, func(t *testing.T) {
		s := &shop{store: memory.New()}
		s.server = startServer(t, zookeeper.Options{Store: s.store, Logger: slog.New(slog.DiscardHandler)})
		s.put(shopTopicPath, shopTopic)
		var calls atomic.Int32
		s.store.SetHooks(memory.Hooks{Before: func(context.Context, string) error {
			if calls.Add(1) == 100_000 {
				t.Error("the server does not stop calling the registry")
			}
			if t.Failed() {
				return errors.New("the test has failed")
			}
			return nil
		}})
		test(t, s)
	})
}

// FuzzRequest wants one well-formed reply to any frame with a header.
func FuzzRequest(f *testing.F) {
	for _, r := range sampleRequests() {
		f.Add(int32(r.Op), r.Body)
	}
	f.Fuzz(func(t *testing.T, op int32, body []byte) {
		inQuietShop(t, func(t *testing.T, s *shop) {
			c := s.join("a", "0")
			c.Must(zk.Mkdir("/n"))
			if c.Do(zk.Request{Op: int(op), Body: body}).Err == zk.ConnectionLoss && len(body) <= maxFrame-8 {
				t.Error("no reply")
			}
		})
	})
}

// FuzzConnection wants any bytes to harm nobody else, and to leave no session.
func FuzzConnection(f *testing.F) {
	all := zk.Session{TimeoutMs: 4000}.Frame()
	for _, r := range sampleRequests() {
		all = append(all, r.Frame(1)...)
		f.Add(slices.Clone(all))
	}
	f.Add(zk.Session{ID: 1, Zxid: 2, Old: true}.Frame())
	f.Add([]byte("stat\n"))
	f.Fuzz(func(t *testing.T, input []byte) {
		inQuietShop(t, func(t *testing.T, s *shop) {
			bystander, conn := s.join("a", "0"), s.dial()
			go io.Copy(io.Discard, conn)
			conn.Write(input)
			conn.Close()
			time.Sleep(42 * time.Second)
			if bystander.Must(zk.Sync()); s.store.Leases() != 1 {
				t.Errorf("%d leases, want 1", s.store.Leases())
			}
		})
	})
}

// choices turns the fuzzer's bytes into requests that are likely to meet each other and the
// rules of the registry.
type choices []byte

func choose[T any](c *choices, among ...T) T {
	if len(*c) == 0 {
		return among[0]
	}
	i := int((*c)[0])
	*c = (*c)[1:]
	return among[i%len(among)]
}

func (c *choices) path() string {
	path := choose(c, "", "/n", "/consumers", "/consumers/shop", "/consumers/shop/owners", "/consumers/shop/offsets", "/consumers/g", shopIDs, shopOwners, shopOffsets)
	for range choose(c, 1, 1, 1, 1, 0, 2) {
		path += "/" + choose(c, "0", "1", "1-0", "7-1", "n", "g", "a", "b", "ids", "owners", "offsets", "orders", "b'orders'", "b'", "b'.'",
			"history", "target", "a b", "a%20b", "%", "%2E", "", "zookeeper", "brokers")
	}
	return path
}

func (c *choices) write() zk.Request {
	path, data := c.path(), choose(c, "", "5", "9", "-1", "x")
	return choose(c, zk.Mkdir(path), zk.Mkdir(path), zk.Create(path, data, zk.Persistent), zk.Create(path, data, zk.Ephemeral),
		zk.Create(path, data, zk.EphemeralSequential), zk.NewRequest(zk.OpCreateContainer, path, data, zk.Open(), zk.Container),
		zk.Delete(path, -1), zk.Delete(path, -1), zk.SetData(path, data, -1), zk.Check(path, 0))
}

// foreign returns a write of one of Muster's own members or commands.
func (c *choices) foreign() registry.Op {
	key := choose(c, shopIDs+"/m", shopOwners+"/2-1", shopOffsets+"/1-0", shopTopicPath, shopTopicPath+"/partitions/0/state",
		"/consumers/shop/target", "/consumers/shop/protocol", "/consumers/g/history/1", "/consumers/g/ids/a%2Fb", "/n", "/n/n/n", "/n//n")
	value := "5"
	if key == shopTopicPath {
		value = shopTopic
	}
	return choose(c, registry.Put(key, []byte(value), 0), registry.Delete(key))
}

// FuzzConversation wants each request answered, and each created node to exist. In the end
// the daemon that has followed all changes must show the same tree as one that starts.
func FuzzConversation(f *testing.F) {
	for seed := range byte(30) {
		input := make([]byte, 1000)
		rand.NewChaCha8([32]byte{seed}).Read(input)
		f.Add(input)
	}
	f.Fuzz(func(t *testing.T, input []byte) {
		inQuietShop(t, func(t *testing.T, s *shop) {
			clients, in := []*zk.Client{s.join("a", "0"), s.join("b"), s.client()}, choices(input[:min(len(input), 4000)])
			for len(in) > 0 {
				s.converse(&in, &clients[choose(&in, 0, 1, 2)])
			}
			time.Sleep(6 * time.Second) // for the sweep
			if followed, loaded := walk(s.client(), "/"), walk(s.another().client(), "/"); followed != loaded {
				t.Errorf("the daemon has\n%s\nand a new one\n%s", followed, loaded)
			}
			for _, key := range s.keys() {
				if at := registry.Root("").Locate(key); at.Problem != nil || strings.HasPrefix(key, "/consumers/") && at.Kind == registry.KindUnknown {
					t.Errorf("other readers do not know the key %s", key)
				}
			}
		})
	})
}

func (s *shop) converse(in *choices, client **zk.Client) {
	c := *client
	var request zk.Request
	switch choose(in, "write", "write", "write", "write", "write", "write", "multi", "multi", "read", "read", "foreign", "close") {
	case "write":
		request = in.write()
	case "multi":
		request = zk.Multi(in.write(), in.write(), in.write())
	case "read":
		request = zk.NewRequest(choose(in, zk.OpExists, zk.OpGetData, zk.OpGetChildren2), in.path(), true)
	case "foreign":
		s.write(in.foreign())
		request = zk.Sync()
	case "close":
		request, *client = zk.CloseSession(), s.client()
	}
	reply := c.Do(request)
	if reply.Err == zk.ConnectionLoss {
		s.t.Fatalf("no reply to request %d %q", request.Op, request.Body)
	}
	// A commit may be acknowledged and not stored.
	if reply.Op == zk.OpCreate && reply.Err == zk.OK && !strings.Contains(reply.Path, "/offsets/") {
		c.Must(zk.Exists(reply.Path, false))
		c.Want(zk.NodeExists, zk.Mkdir(reply.Path))
	}
}

// walk describes the nodes from path on. Each that is listed must exist.
func walk(c *zk.Client, path string) string {
	r := c.Must(zk.GetData(path, false))
	s := r.Stat
	text := fmt.Sprintf("%s %#v %d/%d owner %d\n", path, r.Data, s.Version, s.Cversion, s.EphemeralOwner)
	for _, name := range c.Must(zk.GetChildren(path, false)).Children {
		text += walk(c, strings.TrimSuffix(path, "/")+"/"+name)
	}
	return text
}
