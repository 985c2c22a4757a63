//go:build integration

package tests

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/broker"
	servercmd "github.com/muster-io/muster/cmd/muster/internal/commands/server"
)

func TestServerGroupFlags(t *testing.T) {
	for args, want := range map[string]string{
		"": "GroupMaxSize:2147483647 GroupMinSessionTimeout:6s GroupMaxSessionTimeout:30m0s GroupInitialRebalanceDelay:3s " +
			fmt.Sprint("GroupMaxMemoryBytes:", broker.DefaultConfig().GroupMaxMemoryBytes),
		"--group-initial-rebalance-delay-ms 0":  "GroupInitialRebalanceDelay:0s",
		"--group-initial-rebalance-delay-ms -1": "want 0 to 2147483647",
		"--group-min-session-timeout-ms 0":      "GroupMinSessionTimeout:1ms",
		"--group-max-size 4":                    "GroupMaxSize:4 ",
		"--group-max-size 0":                    "want 1 to 2147483647",
		"--group-max-size 4294967300":           "want 1 to 2147483647",
		"--group-max-size 5": "GroupConsumerSessionTimeout:45s GroupConsumerMinSessionTimeout:45s GroupConsumerMaxSessionTimeout:1m0s " +
			"GroupConsumerHeartbeatInterval:5s GroupConsumerMinHeartbeatInterval:5s GroupConsumerMaxHeartbeatInterval:15s " +
			"GroupConsumerAssignmentInterval:1s GroupConsumerMinAssignmentInterval:0s GroupConsumerMaxAssignmentInterval:15s GroupConsumerMaxSize:2147483647 " +
			"GroupConsumerAssignors:[uniform range] GroupConsumerMigrationPolicy:bidirectional GroupConsumerHeartbeatHold:5s GroupConsumerRebalanceHeartbeatInterval:-1ms",
		"--group-consumer-assignment-interval-ms 0":          "GroupConsumerAssignmentInterval:0s",
		"--group-consumer-max-assignment-interval-ms 0":      "GroupConsumerMaxAssignmentInterval:0s",
		"--group-consumer-rebalance-heartbeat-interval-ms 0": "GroupConsumerRebalanceHeartbeatInterval:0s",
		"--group-consumer-rebalance-heartbeat-interval-ms 7": "GroupConsumerRebalanceHeartbeatInterval:7ms",
		"--group-consumer-heartbeat-hold-ms 0":               "GroupConsumerHeartbeatHold:0s",
		"--group-disconnect-grace-ms 1500":                   "GroupDisconnectGrace:1.5s",
		"--group-consumer-heartbeat-hold-ms 4000":            "GroupConsumerHeartbeatHold:4s",
		"--group-consumer-assignors range,,uniform":          "GroupConsumerAssignors:[range uniform]",
		"--group-consumer-assignment-interval-ms -1":         "--group-consumer-assignment-interval-ms -1: want 0 to 2147483647",
		"--group-consumer-session-timeout-ms 0":              "--group-consumer-session-timeout-ms 0: want 1 to 2147483647",
		"--group-consumer-max-size 4294967300":               "--group-consumer-max-size 4294967300: want 1 to 2147483647",
		"--group-max-memory-bytes 0":                         "want 1048576 or more",
	} {
		var got string
		server := servercmd.Command()
		server.Action = func(_ context.Context, c *cli.Command) error {
			cfg, err := servercmd.Config(c)
			got = fmt.Sprintf("%+v", cfg)
			return err
		}
		app := cli.Command{Commands: []*cli.Command{server}, Writer: io.Discard}
		if err := app.Run(t.Context(), strings.Fields("muster server "+args)); err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", args, got, want)
		}
	}
}
