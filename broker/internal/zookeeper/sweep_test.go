package zookeeper_test

import (
	"slices"
	"testing"
	"time"

	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
)

func TestSweep(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.another() // it sweeps too
		c := s.client()
		create := func(op int, path string, flags int) {
			c.Must(zk.NewRequest(op, path, "", zk.Open(), flags, int64(20_000)))
			c.Must(zk.Exists(path, true))
		}
		create(zk.OpCreateContainer, "/unused", zk.Container)
		create(zk.OpCreateContainer, "/container", zk.Container)
		create(zk.OpCreateTTL, "/parent", zk.TTL)
		create(zk.OpCreate, "/plain", zk.Container)
		c.Must(zk.Multi(zk.Mkdir("/container/c"), zk.Mkdir("/parent/c"), zk.Mkdir("/plain/c"), zk.Delete("/plain/c", -1)))
		c.Must(zk.NewRequest(zk.OpCreateTTL, "/ttl", "", zk.Open(), zk.TTL, int64(20_000)))
		time.Sleep(19 * time.Second)
		c.Must(zk.SetData("/ttl", "renewed", -1))
		c.Must(zk.Exists("/ttl", true))
		wantNextEvent(t, c, "deleted /ttl", 20*time.Second, 25*time.Second)
		for _, path := range []string{"/container", "/parent"} {
			c.Must(zk.Delete(path+"/c", -1))
			wantNextEvent(t, c, "deleted "+path, 0, 5*time.Second)
		}
		time.Sleep(time.Minute)
		wantEvents(t, c)
	})
}

func TestSweepSparesAContainerThatIsInUseAgain(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		_, l := s.linked()
		c := s.client()
		c.Must(zk.Multi(zk.NewRequest(zk.OpCreateContainer, "/c", "", zk.Open(), zk.Container), zk.Mkdir("/c/old"), zk.Delete("/c/old", -1)))
		s.stop()
		open := l.writes.shut()
		time.Sleep(6 * time.Second)
		c = s.another().client()
		c.Must(zk.Mkdir("/c/new"))
		c.Must(zk.Exists("/c", true))
		stat := c.Must(zk.Exists("/c", false)).Stat
		open()
		time.Sleep(10 * time.Second)
		wantEvents(t, c)
		if got := c.Must(zk.Exists("/c", false)).Stat; got != stat {
			t.Errorf("the container changed from %+v to %+v", stat, got)
		}
	})
}

func TestSweepSparesNewMetadata(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		_, l := s.linked()
		s.client().Must(zk.Mkdir("/n"))
		s.stop()
		s.write(registry.Delete("/n"))
		open := l.writes.shut()
		time.Sleep(6 * time.Second)
		c := s.another().client()
		c.Must(zk.NewRequest(zk.OpCreate, "/n", "", []zk.ACL{{Perms: 1, Scheme: "world", ID: "anyone"}}, zk.Persistent))
		l.writes.mustHaveHeld(t)
		open()
		time.Sleep(time.Second)
		c.Want(zk.NoAuth, zk.SetData("/n", "", -1))
	})
}

func TestSweepWaitsForARestore(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		const orphan = "/zookeeper/stats/n"
		s.put(orphan, "{}")
		for _, op := range []registry.Op{registry.Put("/restoring", nil, 0), registry.Delete("/restoring")} {
			s.write(op)
			time.Sleep(6 * time.Second)
			if restoring := op.Kind == registry.OpPut; slices.Contains(s.keys(), orphan) != restoring {
				t.Errorf("restoring: %t; keys: %q", restoring, s.keys())
			}
		}
	})
}

func TestOthersWritesOutdateMetadata(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c, created := s.client(), time.Now().UnixMilli()
		c.Must(zk.Mkdir("/changed"))
		c.Must(zk.NewRequest(zk.OpCreateTTL, "/partition_0", "", zk.Open(), zk.TTL, int64(2000)))
		time.Sleep(time.Second)
		s.put("/changed", "")
		s.write(registry.Delete("/partition_0"))
		s.put("/partition_0", spoutOffset)
		time.Sleep(time.Minute)
		if r := c.Must(zk.GetData("/changed", false)); r.Data == nil || r.Stat.Ctime != created || r.Stat.Mtime != created+1000 {
			t.Errorf("the changed node has %#v, %+v", r.Data, r.Stat)
		}
		if stat := c.Must(zk.Exists("/partition_0", false)).Stat; stat.Ctime != created+1000 {
			t.Errorf("the replaced node has %+v", stat)
		}
	})
}
