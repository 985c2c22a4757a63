package main

import (
	"cmp"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/broker"
)

const consumerFlagPrefix = "group-consumer-"

// consumerGroupFlags returns the daemon's flags for consumer groups.
func consumerGroupFlags() []cli.Flag {
	number := func(name string, value int64, usage string) *cli.Int64Flag {
		return &cli.Int64Flag{Name: consumerFlagPrefix + name, EnvVars: env(consumerFlagPrefix + name), Value: value, Usage: usage}
	}
	text := func(name, value, usage string) cli.Flag {
		return &cli.StringFlag{Name: consumerFlagPrefix + name, EnvVars: env(consumerFlagPrefix + name), Value: value, Usage: usage}
	}
	short := number("rebalance-heartbeat-interval-ms", 0, "shortest heartbeat interval while a consumer group rebalances; 0 keeps the usual interval, as Kafka does")
	short.DefaultText = "a tenth of --group-consumer-assignment-interval-ms"
	return []cli.Flag{
		number("session-timeout-ms", 45_000, "time after which a silent member of a consumer group is removed"),
		number("min-session-timeout-ms", 45_000, "shortest session timeout of a consumer group"),
		number("max-session-timeout-ms", 60_000, "longest session timeout of a consumer group"),
		number("heartbeat-interval-ms", 5000, "interval between the heartbeats of a member of a stable consumer group"),
		number("min-heartbeat-interval-ms", 5000, "shortest heartbeat interval that may be set for a consumer group"),
		number("max-heartbeat-interval-ms", 15_000, "longest heartbeat interval that may be set for a consumer group"),
		number("assignment-interval-ms", 1000, "minimum time between two target assignments of a consumer group; 0 for none"),
		number("min-assignment-interval-ms", 0, "shortest assignment interval of a consumer group"),
		number("max-assignment-interval-ms", 15_000, "longest assignment interval of a consumer group"),
		number("max-size", math.MaxInt32, "maximum number of members of a consumer group"),
		text("assignors", "uniform,range", "`NAME,…` of the assignors that members may ask for; the first is the default"),
		text("migration-policy", "bidirectional", "how a group with members may change between classic and consumer: bidirectional, upgrade, downgrade or disabled"),
		short,
		number("heartbeat-hold-ms", 0, "time for which a heartbeat may be held until there is news for its member; 0 answers at once"),
	}
}

// readConsumerGroupFlags reads the settings of consumer groups into cfg.
func readConsumerGroupFlags(c *cli.Context, cfg *broker.Config) (err error) {
	number := func(name string, least int64) int64 {
		n := c.Int64(consumerFlagPrefix + name)
		if err == nil && (n < least || n > math.MaxInt32) {
			err = fmt.Errorf("--%s%s %d: want %d to %d", consumerFlagPrefix, name, n, least, math.MaxInt32)
		}
		return n
	}
	ms := func(name string, least int64) time.Duration {
		return time.Duration(number(name, least)) * time.Millisecond
	}
	cfg.GroupConsumerSessionTimeout = ms("session-timeout-ms", 1)
	cfg.GroupConsumerMinSessionTimeout = ms("min-session-timeout-ms", 1)
	cfg.GroupConsumerMaxSessionTimeout = ms("max-session-timeout-ms", 1)
	cfg.GroupConsumerHeartbeatInterval = ms("heartbeat-interval-ms", 1)
	cfg.GroupConsumerMinHeartbeatInterval = ms("min-heartbeat-interval-ms", 1)
	cfg.GroupConsumerMaxHeartbeatInterval = ms("max-heartbeat-interval-ms", 1)
	cfg.GroupConsumerMinAssignmentInterval = ms("min-assignment-interval-ms", 0)
	cfg.GroupConsumerHeartbeatHold = ms("heartbeat-hold-ms", 0)
	// In a Config, zero means the default.
	cfg.GroupConsumerAssignmentInterval = cmp.Or(ms("assignment-interval-ms", 0), -1)
	cfg.GroupConsumerMaxAssignmentInterval = cmp.Or(ms("max-assignment-interval-ms", 0), -1)
	if c.IsSet(consumerFlagPrefix + "rebalance-heartbeat-interval-ms") {
		cfg.GroupConsumerRebalanceHeartbeatInterval = cmp.Or(ms("rebalance-heartbeat-interval-ms", 0), -1)
	}
	cfg.GroupConsumerMaxSize = int32(number("max-size", 1))
	cfg.GroupConsumerMigrationPolicy = c.String(consumerFlagPrefix + "migration-policy")
	cfg.GroupConsumerAssignors = strings.Fields(strings.ReplaceAll(c.String(consumerFlagPrefix+"assignors"), ",", " "))
	return err
}
