package page

import (
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
)

// A chroot of the daemon's own port stands in for the old ZooKeeper.
func TestCutoverView(t *testing.T) {
	cfg := daemontest.Config(t)
	cfg.ZooKeeperListen = "127.0.0.1:0"
	d := daemontest.Start(t, cfg)
	z := zktest.Dial(t, d.ZooKeeperAddress())
	z.KeepAlive()
	for _, path := range []string{"/brokers/topics/orders", "/consumers/monthly", "/consumers/<shop>/ids"} {
		z.MkdirAll("/old" + path)
	}
	z.Must(zktest.Create("/old/consumers/<shop>/ids/<shop>_web-1-1700000000000-0123abcd", "", zktest.Ephemeral))
	for chroot, want := range map[string][]string{
		"/old":  {`"zookeeper":{"groups":2,"idle":1,"blocked":1}`, "it is needed by 2 groups", `"hosts":["web-1"]`, `"order":["%3Cshop%3E","monthly"]`, "cutover take --all-idle"},
		"/typo": {"there is no Kafka at the path /typo", `"released":false`},
	} {
		paths := cutover.In("")
		_, err := d.Registry().Txn(t.Context(), registry.Txn{Then: []registry.Op{
			registry.Put(paths.Source(9), []byte(`{"address":"`+zktest.Disguise(t, d.ZooKeeperAddress())+chroot+`"}`), 0), registry.Put(paths.Coordinator(), nil, 0)}})
		must(t, err)
		next := follow(t, newSite(Sources{Observer: observe(), Store: d.Registry(), Dialer: d.Dialer()}), "view=cutover")
		frame := next()
		for !strings.Contains(frame, "estate") { // the survey ends within its limit
			frame = next()
		}
		wantIn(t, frame, want...)
	}
}
