//go:build integration

package tests

import (
	"io"
	"testing"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// To the command, a daemon that is behind the registry looks like a topic that is created late.
func TestOffsetsCommandsWaitForADaemonThatLacksATopic(t *testing.T) {
	parallel(t)
	d := daemontest.Start(t, daemonConfig(t))
	brokers, err := groupapi.Open(groupapi.Dialer{}, d.Address())
	if err != nil {
		t.Fatal(err)
	}
	defer brokers.Close()
	a := &connect.LogAsker{Command: &cli.Command{ErrWriter: io.Discard}, Client: brokers, LearnLimit: time.Minute}
	found := make(chan map[registry.TopicPartition]int64, 1)
	late := []registry.TopicPartition{{Topic: "late"}}
	go func() { found <- a.Logs(t.Context(), late, groupapi.Earliest) }()
	for range 2 { // the client by itself gives up meanwhile
		brokers.Logs(t.Context(), late, groupapi.Earliest)
	}
	if status, _, stderr := call(t, "topics", "create", "late", "--etcd-endpoints", d.EtcdEndpoints()[0]); status != 0 {
		t.Fatal(stderr)
	}
	if len(<-found) != 1 {
		t.Error("the log is unknown")
	}
}
