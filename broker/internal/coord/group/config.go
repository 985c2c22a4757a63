package group

import (
	"cmp"
	"math"
	"time"

	"github.com/muster-io/muster/internal/kafka/assignor"
)

// Defaults of the settings. All but the last two are Kafka's.
const (
	DefaultMinSessionTimeout     = 6 * time.Second
	DefaultMaxSessionTimeout     = 30 * time.Minute
	DefaultInitialRebalanceDelay = 3 * time.Second
	DefaultMaxSize               = math.MaxInt32
	DefaultMaxMemory             = 512 << 20
	DefaultHeartbeatHold         = 5 * time.Second // of the flag only
)

// Config has the settings of groups. Zero means the default, except in InitialRebalanceDelay.
type Config struct {
	// HidesTopics says that each Client has a Viewer.
	HidesTopics bool

	MinSessionTimeout     time.Duration // group.min.session.timeout.ms
	MaxSessionTimeout     time.Duration // group.max.session.timeout.ms
	InitialRebalanceDelay time.Duration // group.initial.rebalance.delay.ms
	MaxSize               int           // group.max.size
	ShareMaxSize          int           // group.share.max.size

	// MaxMemory limits the bytes of all groups of a daemon. New groups are refused from half
	// of it, which leaves existing ones room to rebalance.
	MaxMemory int64

	Consumer ConsumerConfig
}

// ConsumerConfig has the settings that all consumer groups of a daemon share.
type ConsumerConfig struct {
	MaxSize         int             // group.consumer.max.size
	Assignors       []string        // group.consumer.assignors; the first is the default
	MigrationPolicy MigrationPolicy // group.consumer.migration.policy

	// RebalanceHeartbeatInterval is the shortest interval that members are told while their
	// group is moving. With zero they are always told Settings.HeartbeatInterval.
	RebalanceHeartbeatInterval time.Duration
	// HeartbeatHold is how long a heartbeat without news may be held, also a classic member's; zero for never.
	HeartbeatHold time.Duration
}

// MigrationPolicy says in which directions a group with members may change its type.
type MigrationPolicy string

// The migration policies.
const (
	MigrationBidirectional MigrationPolicy = "bidirectional"
	MigrationUpgrade       MigrationPolicy = "upgrade"   // from classic to consumer only
	MigrationDowngrade     MigrationPolicy = "downgrade" // from consumer to classic only
	MigrationDisabled      MigrationPolicy = "disabled"
)

func (p MigrationPolicy) allows(direction MigrationPolicy) bool {
	return p == MigrationBidirectional || p == direction
}

// Settings are those that a consumer group may set for itself. A share group has the same, as share.*.
type Settings struct {
	SessionTimeout     time.Duration // consumer.session.timeout.ms
	HeartbeatInterval  time.Duration // consumer.heartbeat.interval.ms
	AssignmentInterval time.Duration // consumer.assignment.interval.ms; may be zero
}

func (c *Config) setDefaults() {
	c.MinSessionTimeout = cmp.Or(c.MinSessionTimeout, DefaultMinSessionTimeout)
	c.MaxSessionTimeout = cmp.Or(c.MaxSessionTimeout, DefaultMaxSessionTimeout)
	c.MaxSize = cmp.Or(c.MaxSize, DefaultMaxSize)
	c.ShareMaxSize = cmp.Or(c.ShareMaxSize, DefaultMaxSize)
	c.MaxMemory = cmp.Or(c.MaxMemory, DefaultMaxMemory)
	c.Consumer.MaxSize = cmp.Or(c.Consumer.MaxSize, DefaultMaxSize)
	c.Consumer.MigrationPolicy = cmp.Or(c.Consumer.MigrationPolicy, MigrationBidirectional)
	if len(c.Consumer.Assignors) == 0 {
		c.Consumer.Assignors = []string{assignor.Uniform, assignor.Range}
	}
}
