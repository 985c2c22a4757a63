//go:build integration

package tests

import (
	"fmt"
	"testing"
	"time"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/proxytest"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// etcd takes the refusal of a proxy for its removal from the cluster, after which its data would have to go.
func TestDaemonThatAProxyStopsNamesIt(t *testing.T) {
	if !proxytest.InChild(t) {
		return
	}
	proxy := proxytest.Start(t, "HTTP_PROXY", proxytest.Forwards)
	configs := []broker.Config{daemontest.Config(t), daemontest.Config(t)}
	members := proxytest.Hide("n0=" + configs[0].EtcdListenPeer + ",n1=" + configs[1].EtcdListenPeer)
	for i := range configs {
		configs[i].ID, configs[i].EtcdName, configs[i].EtcdInitialCluster = int32(i+1), fmt.Sprint("n", i), members
	}
	daemons := daemontest.StartAll(t, configs)
	proxy.Set(proxytest.Refuses)
	var err error
	select {
	case err = <-daemons[0].Failed():
	case err = <-daemons[1].Failed():
	case <-time.After(wait.Patience):
	}
	proxy.Check(t, fmt.Sprint(err))
}
