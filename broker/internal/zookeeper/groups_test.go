package zookeeper_test

import (
	"slices"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/testkit/bubble"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const (
	shopIDs       = "/consumers/shop/ids"
	shopOwners    = "/consumers/shop/owners/orders"
	shopOffsets   = "/consumers/shop/offsets/orders"
	shopMember    = `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}`
	shopTopicPath = "/brokers/topics/orders"
	shopTopic     = `{"version":1,"partitions":{"0":[1],"1":[2]}}`
)

// shop is a server whose registry has a topic with the partitions 1-0 and 2-1.
type shop struct {
	*server
	store *memory.Store
}

func inShop(t *testing.T, test func(*testing.T, *shop)) {
	bubble.Test(t, func(t *testing.T) {
		s := &shop{store: memory.New()}
		s.server = startServer(t, zookeeper.Options{Store: s.store})
		s.put(shopTopicPath, shopTopic)
		test(t, s)
	})
}

func (s *shop) write(ops ...registry.Op) {
	s.t.Helper()
	if _, err := s.store.Txn(s.t.Context(), registry.Txn{Then: ops}); err != nil {
		s.t.Fatal(err)
	}
}

func (s *shop) put(key, value string) { s.write(registry.Put(key, []byte(value), 0)) }

// wantKeys checks the keys below prefix, given as "rest=value".
func (s *shop) wantKeys(prefix string, want ...string) {
	s.t.Helper()
	kvs, _, err := registry.List(s.t.Context(), s.store, prefix, 0)
	var got []string
	for _, kv := range kvs {
		got = append(got, kv.Key[len(prefix):]+"="+string(kv.Value))
	}
	if err != nil || !slices.Equal(got, want) {
		s.t.Fatalf("keys below %s: %q, %v; want %q", prefix, got, err, want)
	}
}

func (s *shop) wantChildren(c *zk.Client, path string, want ...string) {
	s.t.Helper()
	c.Must(zk.Sync())
	if got := c.Must(zk.GetChildren(path, false)).Children; !slices.Equal(got, want) {
		s.t.Fatalf("children of %s: %q, want %q", path, got, want)
	}
}

func (s *shop) join(id string, partitions ...string) *zk.Client {
	s.t.Helper()
	c := s.client()
	for _, dir := range []string{shopIDs, shopOwners, shopOffsets} {
		c.MkdirAll(dir)
	}
	c.Must(zk.Create(shopIDs+"/"+id, shopMember, zk.Ephemeral))
	for _, p := range partitions {
		c.Must(zk.Create(shopOwners+"/"+p, id+"-0", zk.Ephemeral))
	}
	return c
}

func TestPartitionNames(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		a, b := s.join("a", "0"), s.join("b", "7-1")
		s.wantKeys(shopOwners, "/1-0=a-0", "/2-1=b-0")
		s.wantChildren(a, shopOwners, "0", "7-1")
		for _, path := range []string{shopOwners + "/0", shopOwners + "/1-0", shopOwners + "/9-0", "/consumers/shop/owners/b'orders'/1-0"} {
			b.Want(zk.NodeExists, zk.Create(path, "b-0", zk.Ephemeral))
		}
		a.Must(zk.Exists(shopOwners+"/1", true))
		b.Must(zk.Delete(shopOwners+"/2-1", 0))
		wantEvents(t, a, "deleted "+shopOwners+"/1")

		a.Want(zk.NoNode, zk.Exists("/consumers/shop/offsets/later/0", true))
		s.put("/brokers/topics/later", shopTopic)
		s.put("/consumers/shop/offsets/later/1-0", "5")
		wantEvents(t, a, "created /consumers/shop/offsets/later/0")
		s.wantChildren(a, "/consumers/shop/offsets/later", "0")
	})
}

func TestRegistryKeysHaveNoChildren(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c := s.join("a")
		for _, path := range []string{shopOffsets + "/0", shopOwners + "/2-1", shopIDs + "/b"} {
			c.Must(zk.Mkdir(path))
			c.Want(zk.NoAuth, zk.Mkdir(path+"/child"))
		}
	})
}

func TestEscapedNames(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c := s.client()
		c.MkdirAll("/consumers/50% grün/ids")
		c.Must(zk.Create("/consumers/50% grün/ids/a b", "x", zk.Ephemeral))
		s.wantKeys("/consumers/", "50%25%20gr%C3%BCn/ids/a%20b=x")
		s.put("/consumers/a%2Fb/ids/m", "y")
		s.wantChildren(c, "/consumers", "50% grün", "a%2Fb")
		s.wantChildren(c, "/consumers/a%2Fb/ids", "m")
	})
}

func TestRootIsAChroot(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.put("/kc/other", "secret")
		c := startServer(t, zookeeper.Options{Store: s.store, Root: "/kc/prod"}).client()
		s.wantChildren(c, "/kc", "prod")
		c.Want(zk.NoNode, zk.GetData("/kc/other", false))
		for _, path := range []string{"/consumers", "/kc/other", "/kc/production"} {
			c.Want(zk.NoNode, zk.Mkdir(path))
		}
		c.MkdirAll("/kc/prod/consumers/g/ids")
		c.Must(zk.Create("/kc/prod/consumers/g/ids/a", "x", zk.Ephemeral))
		s.wantKeys("/kc/prod/consumers/", "g/ids/a=x")
		s.wantKeys("/zookeeper/")
	})
}

func TestMustersKeysAreReadOnly(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.put("/coordination/t/0/.last", "1")
		s.put("/consumers/shop/since", "1")
		c := s.join("a", "0")
		for _, r := range []zk.Request{
			zk.SetData(shopTopicPath, "{}", -1), zk.Delete(shopTopicPath, -1), zk.Mkdir("/brokers/ids/7"), zk.Mkdir("/admin/delete_topics/orders"),
			zk.Mkdir("/cluster"), zk.Mkdir("/coordination"), zk.Mkdir("/restoring"), zk.Mkdir("/zookeeper/sessions"), zk.Delete("/config/changes", -1),
			zk.Mkdir("/consumers/shop/protocol"), zk.Mkdir("/consumers/shop/history"), zk.Mkdir("/consumers/shop/epochs"), zk.Mkdir("/consumers/shop/migration"),
			zk.Delete("/consumers/shop/since", -1), zk.SetData(shopOwners+"/0", "b-0", -1),
			zk.Delete("/controller", -1), zk.SetData("/controller_epoch", "2", -1),
		} {
			c.Want(zk.NoAuth, r)
		}
		s.wantChildren(c, "/", "admin", "brokers", "config", "consumers", "controller", "controller_epoch", "zookeeper")
		s.wantChildren(c, "/zookeeper", "quota")
	})
}

func TestControllerIsTheLowestBroker(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		for _, id := range []string{"10", "9"} {
			s.put("/brokers/ids/"+id, `{"version":1,"host":"h","port":1,"timestamp":"`+id+`00"}`)
		}
		c := s.client()
		for _, id := range []string{"9", "10"} {
			if got, want := string(c.Must(zk.GetData("/controller", true)).Data), `{"version":1,"brokerid":`+id+`,"timestamp":"`+id+`00"}`; got != want {
				t.Errorf("/controller is %s, want %s", got, want)
			}
			s.write(registry.Delete("/brokers/ids/" + id))
			wantEvents(t, c, "data /controller")
		}
	})
}

func TestTopicVanishesWithItsRecord(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.put(shopTopicPath+"/partitions/0/state", "{}")
		c := s.client()
		c.Must(zk.GetData(shopTopicPath, true))
		s.write(registry.Delete(shopTopicPath))
		wantEvents(t, c, "deleted "+shopTopicPath)
		s.wantChildren(c, "/brokers/topics")
		s.put(shopTopicPath, shopTopic)
		s.wantChildren(c, shopTopicPath, "partitions")
	})
}

func TestCreatedDirectoryOutlivesOthersKeys(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.put(shopOwners+"/1-0", "m-0")
		c := s.client()
		c.Want(zk.NodeExists, zk.Mkdir(shopOwners))
		s.write(registry.Delete(shopOwners + "/1-0"))
		s.wantChildren(c, shopOwners)
		s.wantKeys("/consumers/")
	})
}

func TestDeletedGroupLeavesNoKeys(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c := s.client()
		all := []zk.Request{zk.Delete(shopOffsets+"/0", -1), zk.Delete(shopOffsets, -1), zk.Delete("/consumers/shop/offsets", -1), zk.Delete("/consumers/shop", -1)}
		for _, requests := range [][]zk.Request{all, {zk.Multi(all...)}} {
			s.put(shopOffsets+"/1-0", "5")
			s.put("/consumers/shop/history/1", "{}")
			s.put("/consumers/shop/epochs/orders/1-0", "5 0 id")
			s.put("/consumers/shop/epochs/orders/2-1", "9 0 id")
			for _, r := range requests {
				c.Must(r)
			}
			for _, prefix := range []string{"/consumers/", "/zookeeper/nodes/", "/zookeeper/stats/consumers/"} {
				s.wantKeys(prefix)
			}
		}
	})
}

func TestEpochIsHiddenAndGoesWithItsOffset(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		for _, p := range []string{"1-0", "2-1"} {
			s.put(shopOffsets+"/"+p, "5")
			s.put("/consumers/shop/epochs/orders/"+p, "5 0 id")
		}
		c := s.client()
		s.wantChildren(c, "/consumers/shop", "offsets")
		c.Must(zk.Delete(shopOffsets+"/0", -1))
		s.wantKeys("/consumers/shop/epochs/", "orders/2-1=5 0 id")
	})
}

func TestClassicGroupRefusesMembers(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.join("gone").Must(zk.CloseSession())
		c := s.client()
		s.put("/consumers/shop/protocol", "{}")
		c.Want(zk.NoAuth, zk.Create(shopIDs+"/a", shopMember, zk.Ephemeral))
		c.Want(zk.NoAuth, zk.Create(shopOwners+"/0", "a-0", zk.Ephemeral))
		s.write(registry.Delete("/consumers/shop/protocol"))
		c.Must(zk.Create(shopIDs+"/a", shopMember, zk.Ephemeral))
	})
}

func TestRefusedMemberIsWoken(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		slow, refused := s.join("slow", "0", "1"), s.join("refused")
		slow.Must(zk.GetChildren(shopIDs, true))
		refused.Must(zk.GetChildren(shopIDs, true))
		refused.Want(zk.NodeExists, zk.Create(shopOwners+"/0", "refused-0", zk.Ephemeral))
		slow.Must(zk.Delete(shopOwners+"/1", -1))
		wantEvents(t, refused)
		slow.Must(zk.Delete(shopOwners+"/0", -1))
		wantEvents(t, refused, "children "+shopIDs)
		wantEvents(t, slow)

		refused.Must(zk.GetChildren(shopIDs, true))
		refused.Must(zk.Create(shopOwners+"/0", "refused-0", zk.Ephemeral))
		s.wantKeys("/zookeeper/refusals/")
		refused.Must(zk.Delete(shopOwners+"/0", -1))
		wantEvents(t, refused)
	})
}

func TestKafkaNodeIsNotWoken(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		slow, node := s.join("slow", "0"), s.join("node")
		node.Must(zk.SetData(shopIDs+"/node", `{"version":1,"subscription":{"orders": 1},"pattern":"white_list","timestamp":"1"}`, -1))
		seen := node.Must(zk.GetChildren(shopIDs, true)).Zxid
		node.Want(zk.NodeExists, zk.Create(shopOwners+"/0", "node", zk.Ephemeral))
		slow.Must(zk.Delete(shopOwners+"/0", -1))
		wantEvents(t, node)
		node.Must(zk.SetWatches(seen, nil, nil, []string{shopIDs}))
		wantEvents(t, node)
	})
}

func TestWakeupSurvivesARestart(t *testing.T) {
	for _, freedWhileDown := range []bool{false, true} {
		inShop(t, func(t *testing.T, s *shop) {
			s.put(shopOwners+"/1-0", "slow-0")
			c := s.join("a")
			c.Want(zk.NodeExists, zk.Create(shopOwners+"/0", "a-0", zk.Ephemeral))
			seen := c.Must(zk.GetChildren(shopIDs, true)).Zxid
			if s.stop(); freedWhileDown {
				s.write(registry.Delete(shopOwners + "/1-0"))
			}
			c = startServer(t, zookeeper.Options{Store: s.store}).attach(c.Session)
			if c.Must(zk.SetWatches(seen, nil, nil, []string{shopIDs})); !freedWhileDown {
				wantEvents(t, c)
				s.write(registry.Delete(shopOwners + "/1-0"))
			}
			wantEvents(t, c, "children "+shopIDs)
		})
	}
}

func TestClaimAfterAStaleOffsetFails(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		old, next := s.join("old", "0"), s.join("next")
		old.Must(zk.Create(shopOffsets+"/0", "10", zk.Persistent))
		next.Must(zk.GetChildren(shopIDs, true))
		next.Must(zk.GetData(shopOffsets+"/0", false))
		old.Must(zk.SetData(shopOffsets+"/0", "20", -1))
		old.Must(zk.Delete(shopOwners+"/0", -1))
		next.Want(zk.NodeExists, zk.Create(shopOwners+"/0", "next-0", zk.Ephemeral))
		wantEvents(t, next, "children "+shopIDs)
		s.wantKeys(shopOwners)
		next.Must(zk.GetData(shopOffsets+"/0", false))
		next.Must(zk.Create(shopOwners+"/0", "next-0", zk.Ephemeral))
	})
}

func TestOwnerKeyFencesCommits(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		owner, other, tool := s.join("owner", "0"), s.join("other"), s.client()
		commit := func(c *zk.Client, offset string, code int, stored string) {
			t.Helper()
			c.Want(code, zk.SetData(shopOffsets+"/0", offset, -1))
			s.wantKeys(shopOffsets, "/1-0="+stored)
		}
		owner.Must(zk.Create(shopOffsets+"/0", "20", zk.Persistent))
		commit(owner, "10", zk.OK, "10")
		commit(owner, "-1", zk.OK, "10")
		commit(owner, "ten", zk.BadArguments, "10")
		commit(other, "99", zk.OK, "10")
		commit(tool, "9", zk.NoAuth, "10")
		commit(tool, "11", zk.OK, "11")
		other.Want(zk.NoNode, zk.Delete(shopOwners+"/0", -1))
		for _, path := range []string{shopOwners + "/0", shopOffsets + "/0", shopIDs + "/owner"} {
			tool.Want(zk.NoAuth, zk.Delete(path, -1))
		}

		s.write(registry.Delete(shopOwners + "/1-0"))
		commit(owner, "99", zk.OK, "11")
		commit(other, "9", zk.OK, "11")
		commit(tool, "9", zk.NoAuth, "11")
		owner.Must(zk.CloseSession())
		other.Must(zk.CloseSession())
		commit(tool, "9", zk.OK, "9")

		s.put(shopOwners+"/1-0", "native-0")
		commit(tool, "99", zk.NoAuth, "9")
	})
}

func TestUnknownPartition(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		member, tool := s.join("a"), s.client()
		for _, name := range []string{"2", "1-2", "00", "x", "-1"} {
			tool.Want(zk.BadArguments, zk.Create(shopOffsets+"/"+name, "5", zk.Persistent))
			member.Want(zk.NodeExists, zk.Create(shopOwners+"/"+name, "a-0", zk.Ephemeral))
			member.Must(zk.SetData(shopOffsets+"/"+name, "5", -1))
		}
		s.wantKeys(shopOffsets)
		s.wantKeys(shopOwners)
	})
}

func TestToolsFindTheDirectoriesOfAGroup(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c := s.client()
		c.Want(zk.NoNode, zk.GetChildren("/consumers/shop/offsets", false))
		s.put(shopIDs+"/m", shopMember)
		s.wantChildren(c, "/consumers/shop/offsets")
		s.wantChildren(c, "/consumers/shop/owners")
		s.put(shopOffsets+"/1-0", "5")
		s.wantChildren(c, "/consumers/shop/owners", "orders")
		// Consumers must still learn that they have to create it.
		c.Want(zk.NoNode, zk.Exists("/consumers/shop/owners", false))
		c.Want(zk.NoNode, zk.GetChildren("/consumers/shop/owners", true))
		c.Want(zk.NoNode, zk.GetChildren(shopOwners, false))
	})
}

func TestSerializedOffsetsKeepTheirEncoding(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		const header = "\xac\xed\x00\x05t\x00"
		c := s.client()
		want := func(partition, data string) {
			t.Helper()
			c.Must(zk.Sync())
			if got := c.Must(zk.GetData(shopOffsets+partition, false)).Data; string(got) != data {
				t.Errorf("%s has %q, want %q", partition, got, data)
			}
		}
		c.MkdirAll(shopOffsets)
		c.Must(zk.Create(shopOffsets+"/0", header+"\x015", zk.Persistent))
		c.Must(zk.Multi(zk.SetData(shopOffsets+"/0", header+"\x0260", -1)))
		for _, bad := range []string{header, header + "\x0360", header + "\x01x"} {
			c.Want(zk.BadArguments, zk.SetData(shopOffsets+"/0", bad, -1))
		}
		s.wantKeys(shopOffsets, "/1-0=60")
		want("/0", header+"\x0260")
		s.put(shopOffsets+"/1-0", "100") // as a reset does
		s.put(shopOffsets+"/2-1", "7")
		want("/0", header+"\x03100")
		want("/1", header+"\x017")
		c.Must(zk.SetData(shopOffsets+"/0", "101", -1))
		want("/0", "101")
	})
}

func TestNodesWithoutASessionMakeNoMember(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.join("gone").Must(zk.CloseSession())
		c := s.client()
		for _, path := range []string{shopIDs + "/Receiver-0", shopOwners + "/0", shopOffsets + "/0"} {
			c.Must(zk.Create(path, "9", zk.Persistent))
			c.Must(zk.SetData(path, "8", 0))
		}
		c.Want(zk.BadArguments, zk.Create(shopOwners+"/99", "9", zk.Persistent))
		s.wantKeys(shopIDs)
		s.wantKeys(shopOwners)
		s.wantKeys(shopOffsets, "/1-0=8")
		s.put(shopOwners+"/1-0", "worker-0")
		s.restart(zookeeper.Options{})
		c = s.client()
		c.Want(zk.NoAuth, zk.SetData(shopOffsets+"/0", "10", -1))
		s.write(registry.Delete(shopOwners + "/1-0"))
		s.wantChildren(c, shopOwners, "0")
		s.wantChildren(c, shopIDs, "Receiver-0")
		c.Must(zk.SetData(shopOffsets+"/0", "10", -1))
		c.Must(zk.Delete(shopOwners+"/0", -1))
		s.join("a", "0")
	})
}

// A restart within the window moves a registration to another lease, twice.
func TestRegistrationThatChangesItsLease(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c := s.join("old")
		var leases []registry.LeaseID
		for range 3 {
			lease, err := s.store.Grant(t.Context(), time.Hour)
			if err != nil {
				t.Fatal(err)
			}
			s.write(registry.Put(shopIDs+"/a", []byte(shopMember), lease.ID))
			for _, former := range leases {
				if err := s.store.Revoke(t.Context(), former); err != nil {
					t.Fatal(err)
				}
			}
			leases = []registry.LeaseID{lease.ID}
			s.wantChildren(c, shopIDs, "a", "old")
			wantEvents(t, c)
			c.Must(zk.GetChildren(shopIDs, true))
			if got := c.Must(zk.Exists(shopIDs+"/a", false)).Stat.EphemeralOwner; got != int64(lease.ID) {
				t.Errorf("ephemeral owner %d, want %d", got, lease.ID)
			}
		}
	})
}
