//go:build integration

package tests

import (
	"fmt"
	"strings"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
)

// startMembers starts daemons whose embedded etcds form one cluster, and returns the first.
func startMembers(t *testing.T, n int) *broker.Daemon {
	configs := make([]broker.Config, n)
	var initial []string
	for i := range configs {
		configs[i] = config(t)
		configs[i].ID, configs[i].EtcdName = int32(i+1), fmt.Sprint("m", i)
		initial = append(initial, configs[i].EtcdName+"="+configs[i].EtcdListenPeer)
	}
	for i := range configs {
		configs[i].EtcdInitialCluster = strings.Join(initial, ",")
	}
	return daemontest.StartAll(t, configs)[0]
}

func TestDefaultStoreOfTheOffsetsTopic(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name   string
		inEtcd bool
		start  func(*testing.T) *broker.Daemon
	}{
		{"one member", false, func(t *testing.T) *broker.Daemon { return daemontest.Start(t, config(t)) }},
		{"two members", false, func(t *testing.T) *broker.Daemon { return startMembers(t, 2) }},
		{"three members", true, func(t *testing.T) *broker.Daemon { return startMembers(t, 3) }},
		{"external, one daemon", false, func(t *testing.T) *broker.Daemon {
			cfg := config(t)
			cfg.Etcd.Endpoints, cfg.ExplicitRoot = daemontest.Start(t, elsewhere(t)).EtcdEndpoints(), true
			return daemontest.Start(t, cfg)
		}},
		{"external, two daemons", true, func(t *testing.T) *broker.Daemon {
			c := startThree(t)
			c.stop(3)
			return c.live[1]
		}},
	} {
		t.Run(c.name, func(t *testing.T) { // parallel cases would start last, and the package would wait for them
			d := c.start(t)
			coordinated(t, d, "g")
			const key = "/brokers/topics/__consumer_offsets/partitions/0/state"
			if state := string(keys(t, openStore(t, d), key)[key].Value); strings.Contains(state, `"store":"etcd"`) != c.inEtcd {
				t.Errorf("the state is %s", state)
			}
		})
	}
}
