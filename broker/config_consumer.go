package broker

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coord/groupsettings"
	"github.com/muster-io/muster/internal/kafka/assignor"
)

// checkConsumerGroups fills in the defaults of the settings of consumer groups.
func (c *Config) checkConsumerGroups() error {
	fill := func(value, least, most *time.Duration, standard groupsettings.Range) {
		*value, *least, *most = cmp.Or(*value, standard.Value), cmp.Or(*least, standard.Min), cmp.Or(*most, standard.Max)
	}
	standard := groupsettings.Standard()
	fill(&c.GroupConsumerSessionTimeout, &c.GroupConsumerMinSessionTimeout, &c.GroupConsumerMaxSessionTimeout, standard.Session)
	fill(&c.GroupConsumerHeartbeatInterval, &c.GroupConsumerMinHeartbeatInterval, &c.GroupConsumerMaxHeartbeatInterval, standard.Heartbeat)
	fill(&c.GroupConsumerAssignmentInterval, &c.GroupConsumerMinAssignmentInterval, &c.GroupConsumerMaxAssignmentInterval, standard.Assignment)
	c.GroupConsumerAssignmentInterval = max(0, c.GroupConsumerAssignmentInterval)
	c.GroupConsumerMinAssignmentInterval = max(0, c.GroupConsumerMinAssignmentInterval)
	c.GroupConsumerMaxAssignmentInterval = max(0, c.GroupConsumerMaxAssignmentInterval)
	if err := c.groupLimits().Check(); err != nil {
		return err
	}
	c.GroupConsumerRebalanceHeartbeatInterval = max(0, cmp.Or(c.GroupConsumerRebalanceHeartbeatInterval, c.defaultRebalanceHeartbeatInterval()))
	c.GroupConsumerMaxSize = cmp.Or(c.GroupConsumerMaxSize, group.DefaultMaxSize)
	c.GroupConsumerMigrationPolicy = cmp.Or(strings.ToLower(c.GroupConsumerMigrationPolicy), string(group.MigrationBidirectional))
	policies := []group.MigrationPolicy{group.MigrationBidirectional, group.MigrationUpgrade, group.MigrationDowngrade, group.MigrationDisabled}
	switch {
	case c.GroupConsumerMaxSize < 1:
		return fmt.Errorf("--group-consumer-max-size %d: want 1 or more", c.GroupConsumerMaxSize)
	case c.GroupConsumerHeartbeatHold < 0:
		return fmt.Errorf("--group-consumer-heartbeat-hold-ms %d: want 0 or more", c.GroupConsumerHeartbeatHold.Milliseconds())
	case !slices.Contains(policies, group.MigrationPolicy(c.GroupConsumerMigrationPolicy)):
		return fmt.Errorf("--group-consumer-migration-policy %.80q: want bidirectional, upgrade, downgrade or disabled", c.GroupConsumerMigrationPolicy)
	}
	return c.checkAssignors()
}

// defaultRebalanceHeartbeatInterval is a tenth of the assignment interval, rounded up. Without
// that interval it is zero, because fast members would chase every intermediate target.
func (c *Config) defaultRebalanceHeartbeatInterval() time.Duration {
	return time.Duration((c.GroupConsumerAssignmentInterval.Milliseconds()+9)/10) * time.Millisecond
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
	if names == nil {
		names = []string{assignor.Uniform, assignor.Range}
	}
	c.GroupConsumerAssignors = names
	return nil
}

func (c *Config) groupLimits() groupsettings.Limits {
	return groupsettings.Limits{
		Session:    groupsettings.Range{Value: c.GroupConsumerSessionTimeout, Min: c.GroupConsumerMinSessionTimeout, Max: c.GroupConsumerMaxSessionTimeout},
		Heartbeat:  groupsettings.Range{Value: c.GroupConsumerHeartbeatInterval, Min: c.GroupConsumerMinHeartbeatInterval, Max: c.GroupConsumerMaxHeartbeatInterval},
		Assignment: groupsettings.Range{Value: c.GroupConsumerAssignmentInterval, Min: c.GroupConsumerMinAssignmentInterval, Max: c.GroupConsumerMaxAssignmentInterval},
	}
}

func (c *Config) consumerConfig() group.ConsumerConfig {
	return group.ConsumerConfig{
		MaxSize: int(c.GroupConsumerMaxSize), Assignors: c.GroupConsumerAssignors, MigrationPolicy: group.MigrationPolicy(c.GroupConsumerMigrationPolicy),
		RebalanceHeartbeatInterval: c.GroupConsumerRebalanceHeartbeatInterval, HeartbeatHold: c.GroupConsumerHeartbeatHold,
	}
}

// consumerSettings is the part of kafkaSettings that concerns consumer groups.
func (c *Config) consumerSettings() []api.Setting {
	number := func(name string, value, standard int64, doc string) api.Setting {
		return brokerSetting(name, kmsg.ConfigTypeInt, strconv.FormatInt(value, 10), strconv.FormatInt(standard, 10), doc)
	}
	ms := func(name string, value, standard time.Duration, doc string) api.Setting {
		return number(name, value.Milliseconds(), standard.Milliseconds(), doc)
	}
	list := []api.Setting{
		brokerSetting("group.consumer.assignors", kmsg.ConfigTypeList, strings.Join(c.GroupConsumerAssignors, ","), assignor.Uniform+","+assignor.Range,
			"The assignors that members may ask for, the default first: --group-consumer-assignors."),
		ms("group.consumer.heartbeat.hold.ms", c.GroupConsumerHeartbeatHold, 0,
			"How long a heartbeat may be held until there is news for its member: --group-consumer-heartbeat-hold-ms."),
		number("group.consumer.max.size", int64(c.GroupConsumerMaxSize), group.DefaultMaxSize,
			"The maximum number of members of a consumer group: --group-consumer-max-size."),
		brokerSetting("group.consumer.migration.policy", kmsg.ConfigTypeString, c.GroupConsumerMigrationPolicy, string(group.MigrationBidirectional),
			"How a group with members may change between classic and consumer: --group-consumer-migration-policy."),
		ms("group.consumer.rebalance.heartbeat.interval.ms", c.GroupConsumerRebalanceHeartbeatInterval, c.defaultRebalanceHeartbeatInterval(),
			"The shortest heartbeat interval while a consumer group rebalances: --group-consumer-rebalance-heartbeat-interval-ms."),
	}
	standard := groupsettings.Standard().All()
	for i, s := range c.groupLimits().All() {
		list = append(list,
			ms(s.BrokerName(""), s.Value, standard[i].Value, s.Doc+", unless it sets "+s.Name+": "+s.Flag("")+"."),
			ms(s.BrokerName("min."), s.Min, standard[i].Min, "The lower bound of "+s.Name+": "+s.Flag("min.")+"."),
			ms(s.BrokerName("max."), s.Max, standard[i].Max, "The upper bound of "+s.Name+": "+s.Flag("max.")+"."))
	}
	return list
}
