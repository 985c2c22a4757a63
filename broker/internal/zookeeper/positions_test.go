package zookeeper_test

import (
	"strings"
	"testing"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
)

func TestPositionsBesideKafkaMembers(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		first, second := shopOffsets+"/0", shopOffsets+"/1"
		s.put(shopOffsets+"/1-0", "100")
		s.put("/consumers/shop/protocol", "{}")
		c := s.client()
		want := func(path, data string, version int) {
			t.Helper()
			c.Must(zk.Sync())
			if r := c.Must(zk.GetData(path, true)); string(r.Data) != data || int(r.Stat.Version) != version {
				t.Errorf("%s has %q in version %d, want %q in version %d", path, r.Data, r.Stat.Version, data, version)
			}
		}
		want(first, "100", 0)
		c.Must(zk.SetData(first, "7", 0))
		wantEvents(t, c, "data "+first)
		c.Want(zk.BadVersion, zk.SetData(first, "8", 0))
		c.Want(zk.NoNode, zk.SetData(second, "8", -1))
		c.Want(zk.BadArguments, zk.Create(second, "8", zk.Ephemeral))
		c.Want(zk.BadArguments, zk.SetData(first, "x", -1))
		c.Want(zk.BadArguments, zk.SetData(first, "8"+strings.Repeat("\t", 100), -1))
		c.Must(zk.Multi(zk.Mkdir(second), zk.SetData(second, "9", 0)))
		s.wantKeys(shopOffsets, "/1-0=100", "/2-1=")

		// The coordinator updates the key when the last member leaves.
		s.put(shopOffsets+"/1-0", "200")
		s.write(registry.Delete("/consumers/shop/protocol"))
		s.restart(zookeeper.Options{})
		c = s.client()
		want(first, "7", 2)
		want(second, "9", 1)
		c.Must(zk.SetData(first, "8", 2))
		s.wantKeys(shopOffsets, "/1-0=200", "/2-1=")

		member := s.join("a", "0")
		want(first, "200", 3)
		member.Must(zk.SetData(first, "201", -1))
		member.Must(zk.CloseSession())
		want(first, "201", 4)
		c.Must(zk.Delete(second, 1))
		s.wantKeys(shopOffsets, "/1-0=201")
	})
}
