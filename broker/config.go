package broker

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"strconv"
	"time"

	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/broker/storage"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcd"
)

// Config is the settings of a daemon. Each names its flag; MUSTER_ and the flag's
// name in capitals is its environment variable.
type Config struct {
	// ID is --broker-id, which no other live daemon may have. It is remembered in the
	// data directory, which then belongs to it.
	ID int32
	// DataDir is --data-dir: the log, the embedded etcd, and a lock.
	DataDir string
	// Listen is --listen, where Kafka clients connect: host:port. Port 0 takes a
	// free one.
	Listen string
	// Advertise is --advertise, the address that clients are told. Empty means Listen;
	// it is required where that is a wildcard.
	Advertise string

	// HTTP is --http, where probes and Prometheus read health and metrics: host:port.
	// Empty for none. It only reads, so it may be open to the network.
	HTTP string
	// Page, if set, gets the GET requests to HTTP for all other paths. On a loopback address
	// it gets only those whose Host is local. On any other address it needs HTTPPage.
	Page http.Handler
	// HTTPPage is --http-page: serve Page beyond loopback too. It has no authentication, and
	// shows the names of groups, topics and hosts.
	HTTPPage bool

	// ZooKeeperListen is --zookeeper-listen, where ZooKeeper clients connect: host:port.
	// Empty for none. Port 0 takes a free one.
	ZooKeeperListen string
	// ZooKeeperAllow is --zookeeper-allow: the networks that those clients may come from,
	// besides loopback. It is required unless ZooKeeperListen is a loopback address.
	ZooKeeperAllow []netip.Prefix
	// ZooKeeperMaxBytes is --zookeeper-max-bytes, the limit of the nodes that those clients write.
	// Zero means a quarter of the process's memory limit or of etcd's quota, whichever is less,
	// with at most 32 MiB outside groups.
	ZooKeeperMaxBytes int64

	// LocalSocket is --local-socket, a socket file by which consumers in containers of
	// this host are watched. Empty for none; consumers outside of containers need none.
	LocalSocket string

	// Etcd is an existing cluster to use: --etcd-external and the flags of a client.
	// Without endpoints the daemon runs an etcd server itself.
	Etcd etcd.Options
	// The embedded server: --etcd-listen-client, --etcd-listen-peer,
	// --etcd-advertise-client, --etcd-name, --etcd-initial-cluster,
	// --etcd-initial-cluster-state. Empty name means muster-<broker id>. With https URLs
	// its TLS files are those of Etcd.
	EtcdListenClient        string
	EtcdListenPeer          string
	EtcdAdvertiseClient     string
	EtcdName                string
	EtcdInitialCluster      string
	EtcdInitialClusterState string
	// Insecure, --insecure, lets the embedded etcd listen where other machines can reach
	// it without TLS, and so without authentication.
	Insecure bool

	Root           registry.Root // --registry-root
	SessionTimeout time.Duration // --session-timeout; zero means 6 s

	AutoCreateTopics bool  // --auto-create-topics
	NumPartitions    int32 // --num-partitions of a topic that is created automatically; zero means 1
	SegmentBytes     int64 // --segment-bytes, short for segment.bytes in TopicConfig
	// TopicConfig is --topic-config: the settings of topics that do not set them
	// themselves, by their names. registry.ValidateTopicDefaults says which can be given.
	TopicConfig map[string]string

	// RetentionCheck is --log-retention-check-interval-ms: how often old segments are looked
	// for. Zero means 5 minutes.
	RetentionCheck time.Duration

	// Offsets of consumer groups; zero means Kafka's default.
	OffsetsTopicPartitions int32         // --offsets-topic-num-partitions of __consumer_offsets when it is created; 50
	OffsetsRetention       time.Duration // --offsets-retention-minutes; 7 days
	OffsetsRetentionCheck  time.Duration // --offsets-retention-check-interval-ms; 10 minutes
	OffsetMetadataMaxBytes int           // --offset-metadata-max-bytes, in units of UTF-16; 4096
	OffsetsCommitTimeout   time.Duration // --offsets-commit-timeout-ms; 5 s

	// Groups of Kafka's group protocol; zero means the default.
	GroupMaxSize               int32         // --group-max-size, in members; 2147483647
	GroupMinSessionTimeout     time.Duration // --group-min-session-timeout-ms; 6 s
	GroupMaxSessionTimeout     time.Duration // --group-max-session-timeout-ms; 30 minutes
	GroupInitialRebalanceDelay time.Duration // --group-initial-rebalance-delay-ms; 3 s; negative for no delay
	GroupMaxMemoryBytes        int64         // --group-max-memory-bytes, for all groups together; 512 MiB, or a quarter of Go's memory limit if that is less

	// Consumer groups (group.protocol=consumer); zero means the default. A group may set its own
	// session timeout, heartbeat interval and assignment interval between Min and Max.
	GroupConsumerSessionTimeout        time.Duration // --group-consumer-session-timeout-ms; 45 s
	GroupConsumerMinSessionTimeout     time.Duration // --group-consumer-min-session-timeout-ms; 45 s
	GroupConsumerMaxSessionTimeout     time.Duration // --group-consumer-max-session-timeout-ms; 60 s
	GroupConsumerHeartbeatInterval     time.Duration // --group-consumer-heartbeat-interval-ms; 5 s
	GroupConsumerMinHeartbeatInterval  time.Duration // --group-consumer-min-heartbeat-interval-ms; 5 s
	GroupConsumerMaxHeartbeatInterval  time.Duration // --group-consumer-max-heartbeat-interval-ms; 15 s
	GroupConsumerAssignmentInterval    time.Duration // --group-consumer-assignment-interval-ms; 1 s; negative for 0
	GroupConsumerMinAssignmentInterval time.Duration // --group-consumer-min-assignment-interval-ms; 0
	GroupConsumerMaxAssignmentInterval time.Duration // --group-consumer-max-assignment-interval-ms; 15 s; negative for 0
	GroupConsumerMaxSize               int32         // --group-consumer-max-size, in members; 2147483647
	GroupConsumerAssignors             []string      // --group-consumer-assignors, the default first; uniform and range
	GroupConsumerMigrationPolicy       string        // --group-consumer-migration-policy; bidirectional
	// GroupConsumerHeartbeatHold is --group-consumer-heartbeat-hold-ms: how long a heartbeat may
	// wait for news. Zero answers at once.
	GroupConsumerHeartbeatHold time.Duration
	// GroupConsumerRebalanceHeartbeatInterval is --group-consumer-rebalance-heartbeat-interval-ms:
	// the shortest heartbeat interval while a group rebalances. Zero means a tenth of
	// GroupConsumerAssignmentInterval. Negative keeps the usual interval, as Kafka does.
	GroupConsumerRebalanceHeartbeatInterval time.Duration

	// Waiting, if set, is called several times a minute while Start waits for the end of an
	// etcd alarm, so that a supervisor can extend its timeout.
	Waiting func(reason error)
	// AwaitRestore makes Start wait, instead of failing, while the registry has lost its keys or
	// is being restored.
	AwaitRestore bool

	// FS is where logs are kept; nil for the machine's own file system. For tests.
	FS storage.FS

	Logger *slog.Logger // nil discards
}

// ErrConfig is wrapped by errors about invalid settings.
var ErrConfig = errors.New("invalid setting")

// address is where clients connect, in its parts.
type address struct {
	host string
	port int32
}

// check fills in defaults and returns the address to listen on and the one to
// advertise, whose port is 0 if the listener's is to be used.
func (c *Config) check() (listen, advertise address, err error) {
	fail := func(format string, args ...any) (address, address, error) {
		return address{}, address{}, fmt.Errorf("%w: "+format, append([]any{ErrConfig}, args...)...)
	}
	if c.ID < 0 {
		return fail("--broker-id %d: want 0 or more", c.ID)
	}
	if c.DataDir == "" {
		return fail("--data-dir is empty")
	}
	if listen.host, listen.port, err = ParseAddress(c.Listen); err != nil {
		return fail("--listen: %w", err)
	}
	advertise = address{host: listen.host}
	switch {
	case c.Advertise != "":
		if advertise.host, advertise.port, err = ParseAddress(c.Advertise); err != nil {
			return fail("--advertise: %w", err)
		}
		if wildcard(advertise.host) || advertise.port == 0 {
			return fail("--advertise %s: no client can connect there", c.Advertise)
		}
	case wildcard(listen.host):
		return fail("--listen %s is a wildcard: say with --advertise host:port where clients reach this daemon", c.Listen)
	}
	if c.HTTPPage && c.HTTP == "" {
		return fail("--http-page needs --http HOST:PORT")
	}
	if c.HTTP != "" {
		if _, _, err := ParseAddress(c.HTTP); err != nil {
			return fail("--http: %w", err)
		}
	}
	if c.SessionTimeout == 0 {
		c.SessionTimeout = registry.DefaultTTL
	}
	if c.SessionTimeout < registry.MinTTL || c.SessionTimeout > registry.MaxTTL {
		return fail("--session-timeout %s: want %s to %s", c.SessionTimeout, registry.MinTTL, registry.MaxTTL)
	}
	if c.NumPartitions == 0 {
		c.NumPartitions = 1
	}
	if c.NumPartitions < 1 || c.NumPartitions > registry.MaxPartitions {
		return fail("--num-partitions %d: want 1 to %d", c.NumPartitions, registry.MaxPartitions)
	}
	if err := c.checkTopicConfig(); err != nil {
		return fail("%w", err)
	}
	if c.RetentionCheck = cmp.Or(c.RetentionCheck, defaultRetentionCheck); c.RetentionCheck < 0 {
		return fail("--log-retention-check-interval-ms: want 1 or more")
	}
	if err := cmp.Or(c.checkOffsets(), c.checkGroups(), c.checkConsumerGroups(), c.checkZooKeeper()); err != nil {
		return fail("%w", err)
	}
	if c.EtcdName == "" {
		c.EtcdName = fmt.Sprintf("muster-%d", c.ID)
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return listen, advertise, nil
}

// checkTopicConfig validates TopicConfig and merges SegmentBytes into it.
func (c *Config) checkTopicConfig() error {
	if err := registry.ValidateTopicDefaults(c.TopicConfig); err != nil {
		return fmt.Errorf("--topic-config: %w", err)
	}
	if c.SegmentBytes == 0 {
		return nil
	}
	if c.SegmentBytes < logs.MinSegmentBytes || c.SegmentBytes > logs.MaxSegmentBytes {
		return fmt.Errorf("--segment-bytes %d: want %d to %d", c.SegmentBytes, logs.MinSegmentBytes, int64(logs.MaxSegmentBytes))
	}
	text := strconv.FormatInt(c.SegmentBytes, 10)
	if other, set := c.TopicConfig["segment.bytes"]; set && other != text {
		return fmt.Errorf("--segment-bytes %s and --topic-config segment.bytes=%s say the same thing differently: give one of them", text, other)
	}
	c.TopicConfig = maps.Clone(c.TopicConfig) // the caller's
	if c.TopicConfig == nil {
		c.TopicConfig = map[string]string{}
	}
	c.TopicConfig["segment.bytes"] = text
	return nil
}

// checkOffsets fills in the defaults of the settings of offsets.
func (c *Config) checkOffsets() error {
	c.OffsetsTopicPartitions = cmp.Or(c.OffsetsTopicPartitions, defaultOffsetsPartitions)
	c.OffsetsRetention = cmp.Or(c.OffsetsRetention, defaultOffsetsRetention)
	c.OffsetsRetentionCheck = cmp.Or(c.OffsetsRetentionCheck, defaultOffsetsRetentionCheck)
	c.OffsetMetadataMaxBytes = cmp.Or(c.OffsetMetadataMaxBytes, defaultOffsetMetadataMax)
	c.OffsetsCommitTimeout = cmp.Or(c.OffsetsCommitTimeout, defaultOffsetsCommitTimeout)
	switch {
	case c.OffsetsTopicPartitions < 1 || c.OffsetsTopicPartitions > registry.MaxPartitions:
		return fmt.Errorf("--offsets-topic-num-partitions %d: want 1 to %d", c.OffsetsTopicPartitions, registry.MaxPartitions)
	case c.OffsetsRetention < 0:
		return fmt.Errorf("--offsets-retention-minutes: want 1 or more")
	case c.OffsetsRetentionCheck < time.Millisecond:
		return fmt.Errorf("--offsets-retention-check-interval-ms: want 1 or more")
	case c.OffsetMetadataMaxBytes < 0 || c.OffsetMetadataMaxBytes > maxOffsetMetadata:
		return fmt.Errorf("--offset-metadata-max-bytes %d: want 1 to %d", c.OffsetMetadataMaxBytes, maxOffsetMetadata)
	case c.OffsetsCommitTimeout < time.Millisecond:
		return fmt.Errorf("--offsets-commit-timeout-ms: want 1 or more")
	}
	return nil
}

// maxOffsetMetadata fits into a string of the record in any case: a unit of UTF-16 is at
// most three bytes.
const maxOffsetMetadata = (1<<15 - 1) / 3

// defaultRetentionCheck is Kafka's default.
const defaultRetentionCheck = 5 * time.Minute

// Defaults of the settings of offsets, as Kafka has them.
const (
	defaultOffsetsPartitions     = 50
	defaultOffsetsRetention      = 7 * 24 * time.Hour
	defaultOffsetsRetentionCheck = 10 * time.Minute
	defaultOffsetMetadataMax     = 4096
	defaultOffsetsCommitTimeout  = 5 * time.Second
)
