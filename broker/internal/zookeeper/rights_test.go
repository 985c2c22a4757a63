package zookeeper_test

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/oldzk"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
)

const spoutPath = "/storm/clicks/partition_0"

// guarded is a second daemon of a shop. It enforces ACLs, and its clients are User:ANONYMOUS.
type guarded struct {
	*server
	shop    *shop
	rights  *access.Authorizer
	refused []string
}

func inGuardedShop(t *testing.T, test func(*testing.T, *guarded)) {
	inShop(t, func(t *testing.T, s *shop) {
		member := s.join("a", "0")
		member.MkdirAll(shopOffsets)
		member.Must(zk.Create(shopOffsets+"/0", "5", zk.Persistent))
		member.MkdirAll("/locks")
		for key, value := range map[string]string{"/cluster/id": "id", "/brokers/ids/1": `{"kafka_topics":"orders"}`, spoutPath: spoutOffset, "/config/topics/orders": "{}",
			"/config/groups/shop": "{}", "/admin/delete_topics/orders": "", "/cluster/committers/shop/a": "", cutoverPaths.Record("shop"): "{}",
			"/consumers/idle/offsets/orders/1-0": "5"} {
			s.put(key, value)
		}
		g := &guarded{shop: s}
		g.rights = &access.Authorizer{Table: access.NewTable(""), Enforce: true, OnRefusal: func(_ access.Client, op access.Operation, r access.Resource, _ access.Decision) {
			g.refused = append(g.refused, fmt.Sprint(op, " ", r.Type, " ", r.Name))
		}}
		g.server = startServer(t, zookeeper.Options{Store: s.store, Access: g.rights})
		test(t, g)
	})
}

// grant returns when the daemon has noticed the change, and so does revoke.
func (g *guarded) grant(op access.Operation, r access.Resource) (revoke func()) {
	acl := access.ACL{Principal: access.Anonymous, Host: access.Wildcard, Operation: op, Resource: r}
	value, _ := json.Marshal(struct {
		Version int `json:"version"`
		access.ACL
	}{1, acl})
	apply := func(deleted bool) {
		g.rights.Table.Apply(registry.Event{KV: registry.KV{Key: acl.Path(""), Value: value}, Deleted: deleted})
		time.Sleep(time.Second)
	}
	apply(false)
	return func() { apply(true) }
}

// findAll returns each path and value that c can find below path.
func findAll(c *zk.Client, path string) (text string) {
	text = path + "=" + string(c.Must(zk.GetData(path, false)).Data) + "\n"
	for _, name := range c.Must(zk.GetChildren(path, false)).Children {
		text += findAll(c, strings.TrimSuffix(path, "/")+"/"+name)
	}
	return text
}

func reads(path string) []zk.Request {
	return []zk.Request{zk.Exists(path, true), zk.GetData(path, true), zk.GetChildren(path, true), zk.NewRequest(zk.OpGetChildren2, path, true), zk.NewRequest(zk.OpGetACL, path)}
}

func TestClientWithoutAGrantLearnsNoName(t *testing.T) {
	inGuardedShop(t, func(t *testing.T, g *guarded) {
		c := g.client()
		c.Must(zk.SetWatches(0, nil, []string{shopOffsets + "/1"}, nil)) // for wchc and wchp
		text := findAll(c, "/")
		for _, word := range strings.Fields("dump wchc wchp cons stat") {
			text += askWord(t, g.dial(), word)
		}
		for _, name := range strings.Fields("shop idle orders storm locks 127.0.0.1") {
			if strings.Contains(text, name) {
				t.Errorf("the client finds %q in:\n%s", name, text)
			}
		}
		if !strings.Contains(text, "/brokers/ids/1={}") || !strings.Contains(text, "/cluster/id=id") || !strings.Contains(text, "Mode: standalone") {
			t.Errorf("the client misses what Metadata or a health check tells:\n%s", text)
		}
		// No answer tells whether the node exists, and only a topic seems to be missing.
		for want, paths := range map[int][]string{
			zk.NoAuth: {"/consumers/shop", shopIDs + "/a", shopOffsets + "/0", shopOffsets + "/1", "/consumers/none/offsets", spoutPath, "/locks", "/none",
				"/config/topics/orders", "/config/groups/shop", "/cluster/committers/shop", cutoverPaths.Record("shop")},
			zk.NoNode: {shopTopicPath, shopTopicPath + "/partitions", "/brokers/topics/none", "/admin/delete_topics/orders"},
		} {
			for _, path := range paths {
				for _, r := range reads(path) {
					c.Want(want, r)
				}
				c.Want(zk.NoAuth, zk.Mkdir(path))
				c.Want(zk.NoAuth, zk.Delete(path, 99))
				c.Want(zk.NoAuth, zk.Check(path, 99))
			}
		}
	})
}

func TestClientWithoutARightToWriteChangesNothing(t *testing.T) {
	inGuardedShop(t, func(t *testing.T, g *guarded) {
		c := g.client()
		for range 2 {
			c.Must(zk.Sync())
			before := g.shop.store.Revision()
			for _, path := range []string{"/", "/new", "/locks", "/locks/a", "/storm", spoutPath, "/controller/x", "/consumers", "/consumers/new",
				"/consumers/idle", "/consumers/idle/offsets/orders/0", shopOwners + "/0"} {
				for _, r := range []zk.Request{zk.Mkdir(path), zk.Create(path, "", zk.EphemeralSequential), zk.SetData(path, "9", -1), zk.Delete(path, -1),
					zk.NewRequest(zk.OpSetACL, path, zk.Open(), -1)} {
					if c.Do(r).Err == zk.OK {
						t.Errorf("request %d on %s has succeeded", r.Op, path)
					}
					c.Do(zk.Multi(r))
				}
			}
			if after := g.shop.store.Revision(); after != before {
				t.Errorf("the registry has gone from revision %d to %d", before, after)
			}
			if got := askWord(t, g.dial(), "srst"); strings.Contains(got, "reset") {
				t.Errorf("srst: %s", got)
			}
			for _, r := range []access.Resource{access.Group("*"), access.Topic("*"), access.Cluster()} {
				g.grant(access.Describe, r) // for the second round
			}
		}
	})
}

func TestGrantsOpenOnlyWhatTheyName(t *testing.T) {
	inGuardedShop(t, func(t *testing.T, g *guarded) {
		c := g.client()
		g.grant(access.Read, access.Group("idle"))
		wantChildren(t, c, "/consumers", "idle")
		wantData(t, c, "/consumers/idle/offsets/orders/0", "5")
		c.Must(zk.Create("/locks/a", "", zk.Ephemeral))
		c.Want(zk.NoAuth, zk.GetData(shopOffsets+"/0", false))
		c.Want(zk.NoAuth, zk.GetData(cutoverPaths.Record("shop"), false))
		c.Want(zk.NoAuth, zk.Delete(spoutPath, -1))
		c.Want(zk.NoAuth, zk.Create("/storm/clicks/partition_1", spoutOffset, zk.Persistent))
		wantChildren(t, c, "/storm/clicks")
		if dump := askWord(t, g.dial(), "dump"); strings.Contains(dump, "shop") || !strings.Contains(dump, "/locks/a") {
			t.Errorf("dump: %s", dump)
		}

		g.grant(access.Describe, access.Topic("orders"))
		wantChildren(t, c, "/brokers/topics", "orders")
		wantData(t, c, spoutPath, spoutOffset)
		c.Want(zk.NoAuth, zk.SetData(spoutPath, "{}", -1))
		c.Want(zk.NoAuth, zk.GetData("/config/topics/orders", false))
		g.grant(access.Read, access.Topic("orders"))
		c.Must(zk.SetData(spoutPath, spoutOffset, -1))
		g.grant(access.DescribeConfigs, access.Topic("orders"))
		c.Must(zk.GetData("/config/topics/orders", false))
	})
}

// A consumer that was started before its grant has found no topic, and looks again only at an event.
func TestGrantFiresTheWatchesOfATopic(t *testing.T) {
	inGuardedShop(t, func(t *testing.T, g *guarded) {
		c, away := g.client(), g.client()
		c.Want(zk.NoNode, zk.Exists(shopTopicPath, true))
		away.Must(zk.GetChildren("/brokers/topics", true))
		away.Close()
		pattern := g.client()
		pattern.Must(zk.GetChildren("/brokers/topics", true))
		g.shop.put(shopTopicPath, shopTopic)
		g.shop.put("/brokers/topics/secret", shopTopic)
		wantEvents(t, c)
		wantEvents(t, pattern)

		g.grant(access.Read, access.Topic("orders"))
		wantEvents(t, c, "created "+shopTopicPath)
		wantEvents(t, pattern, "children /brokers/topics")
		away = g.attach(away.Session)
		away.Must(zk.SetWatches(g.shop.store.Revision()-1, nil, nil, []string{"/brokers/topics"}))
		wantEvents(t, away, "children /brokers/topics")
	})
}

func TestWatchesAreSilentWithoutTheRight(t *testing.T) {
	inGuardedShop(t, func(t *testing.T, g *guarded) {
		revoke := g.grant(access.Describe, access.Group("shop"))
		c, probe := g.client(), g.client()
		c.Must(zk.GetData(shopOffsets+"/0", true))
		revoke()
		probe.Must(zk.SetWatches(0, []string{"/consumers/none"}, []string{shopIDs + "/a"}, []string{shopIDs}))
		g.shop.put(shopOffsets+"/1-0", "6")
		wantEvents(t, c)
		wantEvents(t, probe)
		g.grant(access.Describe, access.Group("shop"))
		wantEvents(t, c, "data "+shopOffsets+"/0")
	})
}

// Storm takes any error for "no offset", and goes on at its startOffsetTime.
func TestReaderThatWasRefusedItsOffsetCannotOverwriteIt(t *testing.T) {
	inGuardedShop(t, func(t *testing.T, g *guarded) {
		const offset = "/consumers/idle/offsets/orders/0"
		c := g.client()
		c.Want(zk.NoAuth, zk.Exists(offset, false))
		c.Want(zk.NoAuth, zk.Exists(spoutPath, false))
		g.grant(access.Read, access.Group("idle"))
		g.grant(access.Read, access.Topic("orders"))
		for path, value := range map[string]string{offset: "100", spoutPath: spoutOffset} {
			c.Must(zk.Exists(path, false))
			c.Want(zk.NoAuth, zk.SetData(path, value, -1))
			c.Must(zk.GetData(path, false))
			c.Must(zk.SetData(path, value, -1))
		}
	})
}

func TestOldZooKeeperShowsOnlyWhatTheClientMayDescribe(t *testing.T) {
	inGuardedShop(t, func(t *testing.T, g *guarded) {
		g.shop.put(cutoverPaths.Source(1), "{}")
		g.shop.setState(cutover.There)
		old := oldTree{"/consumers/job": "", "/consumers/job/offsets/orders/0": "800", "/consumers/secret": "", "/consumers/secret/offsets/orders/0": "900"}
		c := startServer(t, zookeeper.Options{Store: g.shop.store, Access: g.rights, Cutover: gateFunc(func() error { return nil }),
			ReadOld: func(_ context.Context, f func(oldzk.Reader) error) error { return f(old) }}).client()
		g.grant(access.Describe, access.Group("job"))
		wantChildren(t, c, "/consumers", "job")
		wantData(t, c, "/consumers/job/offsets/orders/0", "800")
		c.Want(zk.NoAuth, zk.GetData("/consumers/secret/offsets/orders/0", false))
	})
}

func TestLogModeServesAndReports(t *testing.T) {
	inGuardedShop(t, func(t *testing.T, g *guarded) {
		g.rights.Enforce = false
		c := g.client()
		wantChildren(t, c, "/consumers", "idle", "shop")
		for _, r := range []zk.Request{zk.GetData(shopOffsets+"/0", false), zk.GetData(shopTopicPath, false), zk.Mkdir("/new")} {
			c.Must(r)
		}
		if got := strings.Join(g.refused, ", "); got != "describe group shop, describe topic orders, read topic *" {
			t.Errorf("reported: %s", got)
		}
	})
}
