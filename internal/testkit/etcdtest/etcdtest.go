// Package etcdtest starts plain etcd servers, which stand for an external etcd in tests.
package etcdtest

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/muster-io/muster/internal/base/freeport"
)

// Start starts a cluster of one and returns its endpoint.
func Start(t testing.TB, change func(*embed.Config)) string {
	t.Helper()
	return StartCluster(t, 1, change)[0]
}

// StartCluster starts n members and returns their endpoints. If change is not nil, it
// edits the configuration of each.
func StartCluster(t testing.TB, n int, change func(*embed.Config)) []string {
	t.Helper()
	var configs []*embed.Config
	var peers []string
	for i := range n {
		cfg := embed.NewConfig()
		cfg.Name, cfg.Dir = fmt.Sprint("member-", i), t.TempDir()
		cfg.UnsafeNoFsync = true
		if n == 1 {
			cfg.TickMs, cfg.ElectionMs = 10, 50 // the election is most of the start
		}
		cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
		client, peer := freeport.Must(), freeport.Must()
		t.Cleanup(func() {
			freeport.Release(client)
			freeport.Release(peer)
		})
		cfg.ListenClientUrls = []url.URL{{Scheme: "http", Host: client}}
		cfg.ListenPeerUrls = []url.URL{{Scheme: "http", Host: peer}}
		cfg.AdvertiseClientUrls, cfg.AdvertisePeerUrls = cfg.ListenClientUrls, cfg.ListenPeerUrls
		configs, peers = append(configs, cfg), append(peers, cfg.Name+"="+cfg.ListenPeerUrls[0].String())
	}
	var members []string
	var ready []<-chan struct{}
	for _, cfg := range configs {
		cfg.InitialCluster = strings.Join(peers, ",")
		if change != nil {
			change(cfg)
		}
		e, err := embed.StartEtcd(cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(e.Close)
		members, ready = append(members, cfg.ListenClientUrls[0].String()), append(ready, e.Server.ReadyNotify())
	}
	for _, r := range ready {
		select {
		case <-r:
		case <-time.After(time.Minute):
			t.Fatal("etcd is not ready")
		}
	}
	return members
}
