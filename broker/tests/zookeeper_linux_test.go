//go:build integration

package tests

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/isolate"
	"github.com/muster-io/muster/internal/testkit/wait"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
)

func TestZooKeeperConnectionsShareFilesWithLogs(t *testing.T) {
	if !isolate.Run(t, nil) {
		return
	}
	must(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 160, Max: 160})) // 90 files for logs
	d := daemontest.Start(t, withHTTP(t, listenForZooKeeper(t), func(c *broker.Config) { c.OffsetsTopicPartitions = 12 }))
	create(t, openStore(t, d), "wide", 75, 1)
	showing(t, d.HTTPAddress(), map[string]float64{"muster_partitions_open": 75})
	a := requests(t, d)
	wait.For(t, func() string { // again if a stall made the daemon drop its clients
		for i, want := range []int{zk.OK, zk.OK, zk.OK, zk.ConnectionLoss} {
			c := &resumingClient{t: t, address: d.ZooKeeperAddress()}
			code := c.connect()
			if code == zk.OK {
				defer c.conn.Close()
			}
			if code != want {
				return fmt.Sprintf("connection %d: error %d, want %d", i, code, want)
			}
		}
		res := a.create(topic("refused", 4))[0]
		a.is("create", res.ErrorCode, kerr.PolicyViolation, res.ErrorMessage, "open files")
		if !strings.Contains(*res.ErrorMessage, "can open 0 more") {
			return *res.ErrorMessage
		}
		commitsTo(t, d, "wide")
		return ""
	})
	create(t, openStore(t, d), "later", 3, 1)
	showing(t, d.HTTPAddress(), map[string]float64{"muster_partitions_open": 90, "muster_partitions_failed": 0})
}
