package zookeeper_test

import (
	"slices"
	"testing"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
)

const spoutOffset = `{"topology":{"name":"t"},"offset":7,"partition":0,"topic":"orders"}`

// asNode returns the writes by which another daemon stores a node outside Muster's own keys.
func asNode(path, value string) []registry.Op {
	return []registry.Op{registry.Put(path, []byte(value), 0), registry.Put("/zookeeper/stats"+path, []byte("{}"), 0)}
}

func (s *shop) putNode(path, value string) { s.write(asNode(path, value)...) }

func wantChildren(t *testing.T, c *zk.Client, path string, want ...string) {
	t.Helper()
	if got := c.Must(zk.GetChildren(path, false)).Children; !slices.Equal(got, want) {
		t.Errorf("children of %s: %q, want %q", path, got, want)
	}
}

func TestPortLeavesOtherProgramsKeysAlone(t *testing.T) {
	foreign := []string{"/registry/secrets/db", "/token", "/config/app/password", "/cluster/nodes/1", "/brokers/mqtt", "/admin/password", "/jobs/partition_0"}
	inShop(t, func(t *testing.T, s *shop) {
		running := s.client()
		running.Must(zk.GetChildren("/", true))
		for _, key := range foreign {
			running.Want(zk.NoNode, zk.Exists(key, true))
			s.put(key, "secret")
		}
		wantEvents(t, running)
		for _, c := range []*zk.Client{running, startServer(t, zookeeper.Options{Store: s.store}).client()} {
			wantChildren(t, c, "/", "admin", "brokers", "config", "consumers", "controller", "controller_epoch", "zookeeper")
			wantChildren(t, c, "/config", "changes", "topics")
			for _, key := range foreign {
				for _, r := range []zk.Request{zk.GetData(key, false), zk.GetChildren(key, false), zk.NewRequest(zk.OpGetACL, key),
					zk.SetData(key, "mine", -1), zk.Delete(key, -1), zk.Mkdir(key + "/child")} {
					c.Want(zk.NoNode, r)
				}
			}
			c.Want(zk.NoAuth, zk.Create("/token", "mine", zk.Persistent))
			c.Want(zk.NoAuth, zk.Mkdir("/registry")) // the client could then plant keys in it
			c.Do(zk.Multi(zk.Mkdir("/mine"), zk.Create("/token", "mine", zk.Ephemeral)))
		}
		for _, key := range foreign {
			s.wantKeys(key, "=secret")
		}
		s.wantKeys("/mine")
		s.wantKeys("/zookeeper/stats")

		s.write(registry.Delete("/registry/secrets/db"))
		running.Must(zk.Sync())
		running.Must(zk.Mkdir("/registry"))
	})
}

func TestOtherProgramsKeysWakeNoClientThatReconnects(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.put("/registry/secrets/db", "secret")
		c := s.client()
		c.Must(zk.GetChildren("/", true))
		c.Close()
		s.put("/registry/secrets/db", "newer")
		seen := c.Session.Zxid
		c = startServer(t, zookeeper.Options{Store: s.store}).attach(c.Session)
		c.Must(zk.SetWatches(seen, nil, nil, []string{"/"}))
		wantEvents(t, c)
	})
}

func TestKeyThatReplacesANodeIsForeign(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c := s.client()
		c.Must(zk.Create("/app", "mine", zk.Persistent))
		s.put("/app", "repaired")
		c.Must(zk.Sync())
		wantData(t, c, "/app", "repaired")

		s.write(registry.Delete("/app")) // its metadata stays until the next sweep
		s.put("/app", "secret")
		c.Must(zk.Sync())
		c.Want(zk.NoNode, zk.GetData("/app", false))
	})
}

// A restore writes the metadata of all nodes last.
func TestNodeAppearsWithItsMetadata(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c := s.client()
		s.put("/app", "mine")
		c.Must(zk.Sync())
		c.Want(zk.NoNode, zk.Exists("/app", true))
		s.put("/zookeeper/stats/app", `{"ctime":1,"mtime":2}`)
		wantEvents(t, c, "created /app")
		wantData(t, c, "/app", "mine")
		wantData(t, startServer(t, zookeeper.Options{Store: s.store}).client(), "/app", "mine")
	})
}

func TestCopiedSpoutWorksBelowAnotherProgramsKey(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.put("/storm", "secret")
		s.put("/storm/clicks/partition_0", spoutOffset)
		c := s.client()
		wantData(t, c, "/storm/clicks/partition_0", spoutOffset)
		wantData(t, c, "/storm", "")
		c.Want(zk.NoAuth, zk.SetData("/storm", "mine", -1))
		c.Want(zk.NoAuth, zk.NewRequest(zk.OpSetACL, "/storm", zk.Open(), -1))
		c.Want(zk.NoAuth, zk.Mkdir("/storm/other"))
		c.Must(zk.SetData("/storm/clicks/partition_0", "no offset", -1))
		wantData(t, c, "/storm/clicks/partition_0", "no offset")
		c.Must(zk.Create("/storm/clicks/partition_1", spoutOffset, zk.Persistent))
		for _, path := range []string{"/storm/clicks/partition_0", "/storm/clicks/partition_1", "/storm/clicks"} {
			c.Must(zk.Delete(path, -1))
		}
		s.wantKeys("/storm", "=secret")
		s.wantKeys("/zookeeper/stats/storm")
	})
}
