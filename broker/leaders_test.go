package broker_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/registry"
)

// startMembers starts daemons whose embedded etcds form one cluster, and returns the first.
func startMembers(t *testing.T, n int) *broker.Daemon {
	configs, daemons := make([]broker.Config, n), make([]*broker.Daemon, n)
	var initial []string
	for i := range configs {
		configs[i] = config(t, t.TempDir())
		configs[i].ID, configs[i].EtcdName = int32(i+1), fmt.Sprint("m", i)
		initial = append(initial, configs[i].EtcdName+"="+configs[i].EtcdListenPeer)
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	var wg sync.WaitGroup
	for i, cfg := range configs {
		cfg.EtcdInitialCluster = strings.Join(initial, ",")
		wg.Go(func() {
			var err error
			if daemons[i], err = broker.Start(ctx, cfg); err != nil {
				t.Error(err)
			}
		})
	}
	if wg.Wait(); t.Failed() {
		t.FailNow()
	}
	t.Cleanup(func() {
		for _, d := range daemons {
			wg.Go(func() { _ = d.Close() }) // the last ones have no quorum
		}
		wg.Wait()
	})
	return daemons[0]
}

func TestDefaultStoreOfTheOffsetsTopic(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name   string
		inEtcd bool
		start  func(*testing.T) *broker.Daemon
	}{
		{"one member", false, func(t *testing.T) *broker.Daemon { return start(t, config(t, t.TempDir())) }},
		{"two members", false, func(t *testing.T) *broker.Daemon { return startMembers(t, 2) }},
		{"three members", true, func(t *testing.T) *broker.Daemon { return startMembers(t, 3) }},
		{"external, one daemon", false, func(t *testing.T) *broker.Daemon {
			cfg := config(t, t.TempDir())
			cfg.Etcd.Endpoints = start(t, elsewhere(t)).EtcdEndpoints()
			return start(t, cfg)
		}},
		{"external, two daemons", true, func(t *testing.T) *broker.Daemon {
			c := startThree(t)
			c.stop(3)
			return c.live[1]
		}},
		{"external, one daemon is too old", false, func(t *testing.T) *broker.Daemon {
			c := startThree(t)
			_, err := c.st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/brokers/ids/4", []byte(`{"version":1,"host":"127.0.0.1","port":1}`), 0)}})
			must(t, err)
			c.cfg[4] = broker.Config{Listen: "127.0.0.1:1"}
			c.sees(1, 1, 2, 3, 4)
			return c.live[1]
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			d := c.start(t)
			coordinated(t, d, "g")
			const key = "/brokers/topics/__consumer_offsets/partitions/0/state"
			if state := string(keys(t, openStore(t, d), key)[key].Value); strings.Contains(state, `"store":"etcd"`) != c.inEtcd {
				t.Errorf("the state is %s", state)
			}
		})
	}
}
