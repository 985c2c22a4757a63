package broker

import (
	"fmt"
	"slices"
	"strings"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coord/groupsettings"
	"github.com/muster-io/muster/internal/kafka/assignor"
)

// checkGroupBounds checks that the timeouts and intervals of Kafka groups agree with their bounds.
func (c *Config) checkGroupBounds() error {
	if c.GroupMaxSessionTimeout < c.GroupMinSessionTimeout {
		return fmt.Errorf("--group-max-session-timeout-ms %d: want at least --group-min-session-timeout-ms, which is %d",
			c.GroupMaxSessionTimeout.Milliseconds(), c.GroupMinSessionTimeout.Milliseconds())
	}
	return c.groupLimits().Check()
}

// defaultRebalanceHeartbeatMillis is a tenth of the assignment interval, rounded up. Without
// that interval it is zero, because fast members would chase every intermediate target.
func (c *Config) defaultRebalanceHeartbeatMillis() int64 {
	return (c.GroupConsumerAssignmentInterval.Milliseconds() + 9) / 10
}

// checkMigrationPolicy validates GroupConsumerMigrationPolicy and converts it to lower case.
func (c *Config) checkMigrationPolicy() error {
	c.GroupConsumerMigrationPolicy = strings.ToLower(c.GroupConsumerMigrationPolicy)
	switch group.MigrationPolicy(c.GroupConsumerMigrationPolicy) {
	case group.MigrationBidirectional, group.MigrationUpgrade, group.MigrationDowngrade, group.MigrationDisabled:
		return nil
	}
	return fmt.Errorf("--group-consumer-migration-policy %.80q: want bidirectional, upgrade, downgrade or disabled", c.GroupConsumerMigrationPolicy)
}

// checkAssignors reduces GroupConsumerAssignors to distinct short names.
func (c *Config) checkAssignors() error {
	var names []string
	for _, given := range c.GroupConsumerAssignors {
		// Kafka's server.properties may name the Java class.
		name := strings.TrimPrefix(strings.ToLower(given), "org.apache.kafka.coordinator.group.assignor.")
		name = strings.TrimSuffix(name, "assignor")
		if !assignor.Known(name) {
			return fmt.Errorf("--group-consumer-assignors %.80q: want %s or %s", given, assignor.Uniform, assignor.Range)
		}
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	c.GroupConsumerAssignors = names
	return nil
}

func (c *Config) groupLimits() groupsettings.Limits {
	return groupsettings.Limits{
		Consumer: groupsettings.Timing{
			Session:    groupsettings.Range{Value: c.GroupConsumerSessionTimeout, Min: c.GroupConsumerMinSessionTimeout, Max: c.GroupConsumerMaxSessionTimeout},
			Heartbeat:  groupsettings.Range{Value: c.GroupConsumerHeartbeatInterval, Min: c.GroupConsumerMinHeartbeatInterval, Max: c.GroupConsumerMaxHeartbeatInterval},
			Assignment: groupsettings.Range{Value: c.GroupConsumerAssignmentInterval, Min: c.GroupConsumerMinAssignmentInterval, Max: c.GroupConsumerMaxAssignmentInterval},
		},
		Share: groupsettings.Timing{
			Session:    groupsettings.Range{Value: c.GroupShareSessionTimeout, Min: c.GroupShareMinSessionTimeout, Max: c.GroupShareMaxSessionTimeout},
			Heartbeat:  groupsettings.Range{Value: c.GroupShareHeartbeatInterval, Min: c.GroupShareMinHeartbeatInterval, Max: c.GroupShareMaxHeartbeatInterval},
			Assignment: groupsettings.Range{Value: c.GroupShareAssignmentInterval, Min: c.GroupShareMinAssignmentInterval, Max: c.GroupShareMaxAssignmentInterval},
		},
		DisconnectGrace: c.GroupDisconnectGrace,
		LockDuration:    groupsettings.Range{Value: c.GroupShareRecordLockDuration, Min: c.GroupShareMinRecordLockDuration, Max: c.GroupShareMaxRecordLockDuration},
		DeliveryLimit:   groupsettings.Count{Value: c.GroupShareDeliveryCountLimit, Min: c.GroupShareMinDeliveryCountLimit, Max: c.GroupShareMaxDeliveryCountLimit},
		MaxLocks:        groupsettings.Count{Value: c.GroupSharePartitionMaxRecordLocks, Min: c.GroupShareMinPartitionMaxRecordLocks, Max: c.GroupShareMaxPartitionMaxRecordLocks},
	}
}

func (c *Config) consumerConfig() group.ConsumerConfig {
	return group.ConsumerConfig{
		MaxSize: int(c.GroupConsumerMaxSize), Assignors: c.GroupConsumerAssignors, MigrationPolicy: group.MigrationPolicy(c.GroupConsumerMigrationPolicy),
		RebalanceHeartbeatInterval: c.GroupConsumerRebalanceHeartbeatInterval, HeartbeatHold: c.GroupConsumerHeartbeatHold,
	}
}
