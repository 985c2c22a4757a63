package zookeeper_test

import (
	"testing"
	"time"

	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
)

func TestStartingConsumerWaitsForOwner(t *testing.T) {
	const backoff, handler = 2 * time.Second, 50 * time.Second // the handler outlasts a session
	claim := zk.Create(shopOwners+"/0", "b-0", zk.Ephemeral)
	for name, c := range map[string]struct {
		running, claimsFirst, pipelines bool
		between, during                 []registry.Op // writes before and during the second try
		want                            time.Duration
	}{
		"until the release":            {during: []registry.Op{registry.Delete(shopOwners + "/1-0")}, want: handler},
		"until the members change":     {during: []registry.Op{registry.Delete(shopIDs + "/a")}, want: handler},
		"for a minute at most":         {want: time.Minute - backoff},
		"not with new members":         {between: []registry.Op{registry.Delete(shopIDs + "/a")}},
		"not once it has run":          {running: true},
		"not another kind of client":   {claimsFirst: true},
		"not ahead of another request": {pipelines: true},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.join("a", "0")
				b := s.join("b")
				try := func(contested bool, want time.Duration) {
					t.Helper()
					began := time.Now()
					if !c.claimsFirst {
						b.Want(zk.NoNode, zk.GetData(shopOffsets+"/0", false))
					}
					b.Must(zk.Create(shopOwners+"/1", "b-0", zk.Ephemeral))
					if c.pipelines {
						b.Send(claim, zk.Sync())
						b.Receive()
						b.Receive()
					} else if contested {
						b.Want(zk.NodeExists, claim)
					}
					b.Must(zk.Delete(shopOwners+"/1", -1))
					if got := time.Since(began).Round(time.Second); got != want {
						t.Fatalf("the try took %v of virtual time, want %v", got, want)
					}
				}
				try(true, 0)
				if c.running {
					try(false, 0)
				}
				s.write(c.between...)
				time.Sleep(backoff)
				defer time.AfterFunc(handler, func() { s.write(c.during...) }).Stop()
				try(true, c.want)
			})
		})
	}
}
