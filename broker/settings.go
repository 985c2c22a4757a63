package broker

import (
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coord/groupsettings"
	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/registry"
)

// DefaultConfig returns the settings of "muster server" without any flag. Begin each Config with it.
func DefaultConfig() Config {
	var c Config
	for _, s := range c.Settings() {
		s.setDefault()
	}
	return c
}

// Settings returns the flags of "muster server" that each set one field of c. Etcd and Root are not
// among them, because they are the options of any client of the registry.
//
// The rows of this file are the only source of flags, defaults, ranges and DescribeConfigs. A new
// setting is a field of Config and a row here.
func (c *Config) Settings() []Setting {
	all := slices.Concat(c.nodeSettings(), c.securitySettings(), c.upstreamSettings(), c.ZooKeeperCredentials.Settings(),
		c.etcdSettings(), c.backupSettings(), c.topicSettings(), c.offsetSettings(), c.classicSettings(), c.consumerSettings(), c.shareSettings())
	for i, s := range all {
		if s.isNumber() {
			all[i].Default = s.inFlagUnits(s.Default)
		}
	}
	return all
}

func (c *Config) nodeSettings() []Setting {
	return []Setting{
		{Flag: "broker-id", kafka: "broker.id", field: &c.ID, Default: 1, noDefaultInKafka: true, max: math.MaxInt32,
			Help: "broker id of this daemon, unique in the cluster"},
		{Flag: "data-dir", field: &c.DataDir, Default: "muster-data", validate: c.checkDataDir,
			Help: "directory for the partition logs and the embedded etcd"},
		{Flag: "listen", field: &c.Listen, Default: defaultListen, zero: zeroIsDefault,
			Help: "`HOST:PORT` to listen on for Kafka clients"},
		{Flag: "advertise", field: &c.Advertise, Default: "", DefaultText: "the --listen address",
			Help: "`HOST:PORT` at which clients reach this daemon; required if --listen is a wildcard"},
		{Flag: "inner-address", field: &c.InnerAddress, Default: "", DefaultText: "from the --listen address", validate: c.checkInnerAddress,
			Help: "`HOST:PORT` at which the other daemons and Muster's commands reach --listen without passing --advertise"},
		{Flag: "http", field: &c.HTTP, Default: "", DefaultText: "not served",
			Help: "`HOST:PORT` of the web page, /metrics, /healthz and /readyz"},
		{Flag: "http-page", field: &c.HTTPPage, Default: false,
			Help: "serve the web page even if --http is not a loopback address; the page is read-only and has no authentication without --http-login"},
		{Flag: "http-tls", field: &c.HTTPTLS, Default: false,
			Help: "serve --http over TLS, with --tls-cert and --tls-key"},
		{Flag: "http-login", field: &c.HTTPLogin, Default: false,
			Help: "serve /metrics and the web page, on any address, only to users who give their password and may describe the cluster; needs --http-tls beyond loopback"},
		{Flag: "http-public-metrics", field: &c.HTTPPublicMetrics, Default: false,
			Help: "with --http-login, serve /metrics without a login; it has the names of all groups and topics"},
		{Flag: "cluster-name", field: &c.ClusterName, Default: "", validate: c.checkClusterName,
			Help: "`NAME` of the cluster in the header and the title of the web page"},
		{Flag: "ignore-groups", field: &c.IgnoreGroups, Default: "",
			Help: "report no problems of the groups whose whole name matches `REGEX`, such as nightly-.*|try; give all daemons the same"},
		{Flag: "pprof-listen", field: &c.PprofListen, Default: "", DefaultText: "not served",
			Help: "`HOST:PORT` of the daemon's profiles for go tool pprof; they have no authentication"},
		{Flag: "zookeeper-listen", field: &c.ZooKeeperListen, Default: "", DefaultText: "not served",
			Help: "`HOST:PORT` to listen on for ZooKeeper clients, such as the consumers of Kafka 0.8"},
		{Flag: "zookeeper-allow", field: &c.ZooKeeperAllow, Default: []netip.Prefix(nil), DefaultText: "loopback only",
			Help: "`NETWORK,…` from which ZooKeeper clients may connect, such as 10.1.0.0/16,10.2.0.7; required to listen beyond loopback"},
		{Flag: "zookeeper-from", field: &c.ZooKeeperFrom, Default: "", DefaultText: "required at a cluster's first start with --kafka and --zookeeper-listen", validate: c.checkZooKeeperFrom,
			Help: "`HOST:PORT,…/CHROOT` of the ZooKeeper of --kafka; groups then leave it by a rolling deploy, with their offsets; with none, groups move only by hand"},
		{Flag: "zookeeper-max-bytes", field: &c.ZooKeeperMaxBytes, Default: 0, min: minZooKeeperBytes, zero: zeroIsUnset,
			DefaultText: "a quarter of the daemon's memory limit or of etcd's quota, whichever is less, with at most 32 MiB outside groups",
			Help:        "maximum total size of the nodes that ZooKeeper clients write; nodes outside groups may use a quarter of it"},
		{Flag: "local-socket", field: &c.LocalSocket, Default: "",
			Help: "socket `FILE` through which the daemon watches members that run in containers on this node"},
		{Flag: "session-timeout", field: &c.SessionTimeout, Default: registry.DefaultTTL, zero: zeroIsDefault, validate: c.checkSessionTimeout,
			Help: "time after which a silent daemon loses its registration, 2s to 60s"},
	}
}

func (c *Config) etcdSettings() []Setting {
	return []Setting{
		{Flag: "etcd-name", field: &c.EtcdName, Default: "", DefaultText: "muster-<broker id>", validate: c.checkEtcdName,
			Help: "name of the embedded etcd in its cluster"},
		{Flag: "etcd-listen-client", field: &c.EtcdListenClient, Default: "http://127.0.0.1:2379", zero: zeroIsDefault,
			Help: "`URL` on which the embedded etcd listens for clients"},
		{Flag: "etcd-listen-peer", field: &c.EtcdListenPeer, Default: "http://127.0.0.1:2380", zero: zeroIsDefault,
			Help: "`URL` on which the embedded etcd listens for peers"},
		{Flag: "etcd-advertise-client", field: &c.EtcdAdvertiseClient, Default: "", DefaultText: "the --etcd-listen-client URL",
			Help: "`URL` at which remote clients reach the embedded etcd"},
		{Flag: "etcd-initial-cluster", field: &c.EtcdInitialCluster, Default: "", DefaultText: "this etcd alone",
			Help: "`NAME=URL,…` with the peer URL of every etcd member, including this one"},
		{Flag: "etcd-initial-cluster-state", field: &c.EtcdInitialClusterState, Default: "new",
			Help: `what a node without etcd data does: "new" or "all" joins a running cluster, or founds one if each member is empty; "existing" only joins`},
		{Flag: "etcd-viewer-cacert", field: &c.EtcdViewerCACert, Default: "",
			Help: "PEM `FILE` of a second CA for the embedded etcd, whose clients may only read and get no secrets"},
		{Flag: "etcd-profile-cacert", field: &c.EtcdProfileCACert, Default: "",
			Help: "PEM `FILE` of a third CA for the embedded etcd, which signs the profiles of users"},
		{Flag: "insecure", field: &c.Insecure, Default: false,
			Help: "let the embedded etcd listen beyond loopback without TLS or authentication, and allow SASL with a plain password or a token without TLS"},
	}
}

func (c *Config) topicSettings() []Setting {
	return []Setting{
		{Flag: "auto-create-topics", kafka: "auto.create.topics.enable", field: &c.AutoCreateTopics, Default: true,
			Help: "create a missing topic when a client asks for it"},
		{Flag: "num-partitions", kafka: "num.partitions", field: &c.NumPartitions, Default: 1, min: 1, max: registry.MaxPartitions,
			Help: "number of partitions of a new topic if the client gives no number"},
		{Flag: "segment-bytes", field: &c.SegmentBytes, Default: 0, DefaultText: "1073741824", min: logs.MinSegmentBytes, max: logs.MaxSegmentBytes, zero: zeroIsUnset,
			Help: "size at which a new log segment begins; short for --topic-config segment.bytes=N"},
		{Flag: "topic-config", field: &c.TopicConfig, Default: map[string]string(nil), validate: c.checkTopicConfig,
			Help: "default `NAME=VALUE` for topics, such as retention.ms=86400000; repeat the flag or separate settings with commas"},
		{Flag: "log-retention-check-interval-ms", field: &c.RetentionCheck, unit: time.Millisecond, Default: 5 * time.Minute, flagMin: 1, flagMax: 86_400_000,
			Help: "interval between checks for segments that exceed retention.ms or retention.bytes"},
	}
}

func (c *Config) offsetSettings() []Setting {
	// In a record, metadata has at most 32,767 bytes, and a UTF-16 code unit takes up to three.
	const maxMetadata = math.MaxInt16 / 3
	return []Setting{
		{Flag: "offsets-topic-num-partitions", kafka: "offsets.topic.num.partitions", field: &c.OffsetsTopicPartitions,
			Default: 50, min: 1, max: registry.MaxPartitions,
			Help: "number of partitions of __consumer_offsets; applies only when that topic is created"},
		{Flag: "offsets-retention-minutes", kafka: "offsets.retention.minutes", field: &c.OffsetsRetention,
			unit: time.Minute, Default: 0, flagMin: 1, flagMax: 100 * 365 * 24 * 60, zero: zeroIsUnset,
			DefaultText: "no limit", unsetInKafka: math.MaxInt32,
			Help: "how long __consumer_offsets keeps the offsets of a group without members"},
		{Flag: "offsets-retention-check-interval-ms", kafka: "offsets.retention.check.interval.ms", long: true, field: &c.OffsetsRetentionCheck,
			unit: time.Millisecond, Default: 10 * time.Minute, min: 1, flagMax: 86_400_000,
			Help: "interval between checks for expired offsets"},
		{Flag: "offset-metadata-max-bytes", kafka: "offset.metadata.max.bytes", field: &c.OffsetMetadataMaxBytes,
			Default: 4096, min: 1, max: maxMetadata,
			Help: "maximum length of a commit's metadata, in UTF-16 code units"},
		{Flag: "offsets-commit-timeout-ms", kafka: "offsets.commit.timeout.ms", field: &c.OffsetsCommitTimeout,
			unit: time.Millisecond, Default: 5 * time.Second, min: 1, flagMax: 3_600_000,
			Help: "how long a commit may take to become durable before it gets REQUEST_TIMED_OUT"},
		{Flag: "transaction-max-timeout-ms", kafka: "transaction.max.timeout.ms", field: &c.TransactionMaxTimeout,
			unit: time.Millisecond, Default: 15 * time.Minute, min: 1, flagMax: math.MaxInt32,
			Help: "longest transaction.timeout.ms that a producer may ask for"},
		{Flag: "transactional-id-expiration-ms", kafka: "transactional.id.expiration.ms", field: &c.TransactionalIDExpiration,
			unit: time.Millisecond, Default: 7 * 24 * time.Hour, min: 1, flagMax: math.MaxInt32,
			Help: "how long a transactional id is kept after its last transaction"},
		{Flag: "transaction-max-memory-bytes", kafka: "transaction.max.memory.bytes", long: true, field: &c.TransactionMaxMemoryBytes,
			Default: 0, derive: defaultGroupMemory, min: minGroupMemory,
			DefaultText: "512 MiB, or a quarter of the daemon's memory limit if that is less",
			Help:        "memory for the transactional ids and pending offsets of this daemon; the daemon refuses new ids when half of it is used"},
	}
}

func (c *Config) classicSettings() []Setting {
	return []Setting{
		{Flag: "group-max-size", kafka: "group.max.size", field: &c.GroupMaxSize,
			Default: group.DefaultMaxSize, min: 1, max: math.MaxInt32,
			Help: "maximum number of members of a classic group"},
		{Flag: "group-min-session-timeout-ms", kafka: "group.min.session.timeout.ms", field: &c.GroupMinSessionTimeout,
			unit: time.Millisecond, Default: group.DefaultMinSessionTimeout, min: 1, flagMax: math.MaxInt32, zero: zeroIsMin,
			Help: "shortest session timeout that a member of a classic group may ask for"},
		{Flag: "group-max-session-timeout-ms", kafka: "group.max.session.timeout.ms", field: &c.GroupMaxSessionTimeout,
			unit: time.Millisecond, Default: group.DefaultMaxSessionTimeout, min: 1, flagMax: math.MaxInt32,
			Help: "longest session timeout that a member of a classic group may ask for"},
		{Flag: "group-initial-rebalance-delay-ms", kafka: "group.initial.rebalance.delay.ms", field: &c.GroupInitialRebalanceDelay,
			unit: time.Millisecond, Default: group.DefaultInitialRebalanceDelay, flagMax: math.MaxInt32,
			Help: "how long an empty classic group waits for more members after the first one joins; 0 turns the wait off"},
		{Flag: "group-disconnect-grace-ms", kafka: "group.disconnect.grace.ms", field: &c.GroupDisconnectGrace,
			unit: time.Millisecond, Default: 0, max: groupsettings.MaxDisconnectGrace.Milliseconds(),
			Help: "how late the next heartbeat of a dynamic member of any Kafka group or share group may be once it has closed its connection; 0 waits for the session timeout, as Kafka does"},
		{Flag: "group-max-memory-bytes", kafka: "group.max.memory.bytes", long: true, field: &c.GroupMaxMemoryBytes,
			Default: 0, derive: defaultGroupMemory, min: minGroupMemory,
			DefaultText: "512 MiB, or a quarter of the daemon's memory limit if that is less",
			Help:        "memory for all Kafka groups of this daemon; the daemon refuses new groups when half of it is used, and new members when all of it is used"},
	}
}

func (c *Config) consumerSettings() []Setting {
	standard := groupsettings.Standard().Consumer
	return []Setting{
		{Flag: "group-consumer-session-timeout-ms", kafka: "group.consumer.session.timeout.ms", field: &c.GroupConsumerSessionTimeout,
			unit: time.Millisecond, Default: standard.Session.Value, min: 1, max: math.MaxInt32,
			Help: "time after which a consumer-protocol group removes a silent member"},
		{Flag: "group-consumer-min-session-timeout-ms", kafka: "group.consumer.min.session.timeout.ms", field: &c.GroupConsumerMinSessionTimeout,
			unit: time.Millisecond, Default: standard.Session.Min, min: 1, max: math.MaxInt32,
			Help: "shortest session timeout that a consumer-protocol group may have"},
		{Flag: "group-consumer-max-session-timeout-ms", kafka: "group.consumer.max.session.timeout.ms", field: &c.GroupConsumerMaxSessionTimeout,
			unit: time.Millisecond, Default: standard.Session.Max, min: 1, max: math.MaxInt32,
			Help: "longest session timeout that a consumer-protocol group may have"},
		{Flag: "group-consumer-heartbeat-interval-ms", kafka: "group.consumer.heartbeat.interval.ms", field: &c.GroupConsumerHeartbeatInterval,
			unit: time.Millisecond, Default: standard.Heartbeat.Value, min: 1, max: math.MaxInt32,
			Help: "interval between a member's heartbeats in a stable consumer-protocol group"},
		{Flag: "group-consumer-min-heartbeat-interval-ms", kafka: "group.consumer.min.heartbeat.interval.ms", field: &c.GroupConsumerMinHeartbeatInterval,
			unit: time.Millisecond, Default: standard.Heartbeat.Min, min: 1, max: math.MaxInt32,
			Help: "shortest heartbeat interval that may be set for a consumer-protocol group"},
		{Flag: "group-consumer-max-heartbeat-interval-ms", kafka: "group.consumer.max.heartbeat.interval.ms", field: &c.GroupConsumerMaxHeartbeatInterval,
			unit: time.Millisecond, Default: standard.Heartbeat.Max, min: 1, max: math.MaxInt32,
			Help: "longest heartbeat interval that may be set for a consumer-protocol group"},
		{Flag: "group-consumer-assignment-interval-ms", kafka: "group.consumer.assignment.interval.ms", field: &c.GroupConsumerAssignmentInterval,
			unit: time.Millisecond, Default: standard.Assignment.Value, max: math.MaxInt32,
			Help: "minimum time between two target assignments of a consumer-protocol group; 0 turns the wait off"},
		{Flag: "group-consumer-min-assignment-interval-ms", kafka: "group.consumer.min.assignment.interval.ms", field: &c.GroupConsumerMinAssignmentInterval,
			unit: time.Millisecond, Default: standard.Assignment.Min, max: math.MaxInt32,
			Help: "shortest assignment interval that a consumer-protocol group may have"},
		{Flag: "group-consumer-max-assignment-interval-ms", kafka: "group.consumer.max.assignment.interval.ms", field: &c.GroupConsumerMaxAssignmentInterval,
			unit: time.Millisecond, Default: standard.Assignment.Max, max: math.MaxInt32,
			Help: "longest assignment interval that a consumer-protocol group may have"},
		{Flag: "group-consumer-max-size", kafka: "group.consumer.max.size", field: &c.GroupConsumerMaxSize,
			Default: group.DefaultMaxSize, min: 1, max: math.MaxInt32,
			Help: "maximum number of members of a consumer-protocol group"},
		{Flag: "group-consumer-assignors", kafka: "group.consumer.assignors", field: &c.GroupConsumerAssignors,
			Default: []string{assignor.Uniform, assignor.Range}, zero: zeroIsDefault, validate: c.checkAssignors,
			Help: "`NAME,…` of the assignors that members may ask for; the first is the default"},
		{Flag: "group-consumer-migration-policy", kafka: "group.consumer.migration.policy", field: &c.GroupConsumerMigrationPolicy,
			Default: string(group.MigrationBidirectional), zero: zeroIsDefault, validate: c.checkMigrationPolicy,
			Help: "how a Kafka group with members may change between the classic and the consumer protocol: bidirectional, upgrade, downgrade or disabled"},
		// This row follows that of the assignment interval, which its default needs.
		{Flag: "group-consumer-rebalance-heartbeat-interval-ms", kafka: "group.consumer.rebalance.heartbeat.interval.ms", field: &c.GroupConsumerRebalanceHeartbeatInterval,
			unit: time.Millisecond, Default: 0, derive: c.defaultRebalanceHeartbeatMillis, flagMax: math.MaxInt32,
			DefaultText: "a tenth of --group-consumer-assignment-interval-ms",
			Help:        "shortest heartbeat interval while a consumer-protocol group rebalances; 0 keeps the usual interval, as Kafka does"},
		{Flag: "group-consumer-heartbeat-hold-ms", kafka: "group.consumer.heartbeat.hold.ms", field: &c.GroupConsumerHeartbeatHold,
			unit: time.Millisecond, Default: group.DefaultHeartbeatHold, flagMax: math.MaxInt32,
			Help: "how long the coordinator may delay its answer to a consumer's heartbeat, of either protocol, while it waits for a rebalance; 0 answers at once, as Kafka does"},
	}
}

func (c *Config) shareSettings() []Setting {
	standard := groupsettings.Standard()
	return slices.Concat(
		withBounds(Setting{Flag: "group-share-session-timeout-ms", kafka: "group.share.session.timeout.ms", field: &c.GroupShareSessionTimeout,
			unit: time.Millisecond, Default: standard.Share.Session.Value, min: 1, max: math.MaxInt32,
			Help: "time after which a share group removes a silent member"},
			"session timeout", &c.GroupShareMinSessionTimeout, &c.GroupShareMaxSessionTimeout, standard.Share.Session.Min, standard.Share.Session.Max),
		withBounds(Setting{Flag: "group-share-heartbeat-interval-ms", kafka: "group.share.heartbeat.interval.ms", field: &c.GroupShareHeartbeatInterval,
			unit: time.Millisecond, Default: standard.Share.Heartbeat.Value, min: 1, max: math.MaxInt32,
			Help: "interval between a member's heartbeats in a stable share group"},
			"heartbeat interval", &c.GroupShareMinHeartbeatInterval, &c.GroupShareMaxHeartbeatInterval, standard.Share.Heartbeat.Min, standard.Share.Heartbeat.Max),
		withBounds(Setting{Flag: "group-share-assignment-interval-ms", kafka: "group.share.assignment.interval.ms", field: &c.GroupShareAssignmentInterval,
			unit: time.Millisecond, Default: standard.Share.Assignment.Value, max: math.MaxInt32,
			Help: "minimum time between two target assignments of a share group; a new member gets a partition at once"},
			"assignment interval", &c.GroupShareMinAssignmentInterval, &c.GroupShareMaxAssignmentInterval, standard.Share.Assignment.Min, standard.Share.Assignment.Max),
		withBounds(Setting{Flag: "group-share-record-lock-duration-ms", kafka: "group.share.record.lock.duration.ms", field: &c.GroupShareRecordLockDuration,
			unit: time.Millisecond, Default: standard.LockDuration.Value, min: 1000, max: 3_600_000,
			Help: "how long a member of a share group may hold a record before it goes to another"},
			"lock duration", &c.GroupShareMinRecordLockDuration, &c.GroupShareMaxRecordLockDuration, standard.LockDuration.Min, standard.LockDuration.Max),
		withBounds(Setting{Flag: "group-share-delivery-count-limit", kafka: "group.share.delivery.count.limit", field: &c.GroupShareDeliveryCountLimit,
			Default: standard.DeliveryLimit.Value, min: 2, max: 25,
			Help: "how often a record is delivered before its share group dead-letters it"},
			"delivery limit", &c.GroupShareMinDeliveryCountLimit, &c.GroupShareMaxDeliveryCountLimit, standard.DeliveryLimit.Min, standard.DeliveryLimit.Max),
		withBounds(Setting{Flag: "group-share-partition-max-record-locks", kafka: "group.share.partition.max.record.locks", field: &c.GroupSharePartitionMaxRecordLocks,
			Default: standard.MaxLocks.Value, min: 100, max: share.MaxRecordLocks,
			Help: "how many offsets of one partition a share group may have in flight"},
			"limit of offsets in flight", &c.GroupShareMinPartitionMaxRecordLocks, &c.GroupShareMaxPartitionMaxRecordLocks, standard.MaxLocks.Min, standard.MaxLocks.Max),
		[]Setting{
			{Flag: "group-share-max-size", kafka: "group.share.max.size", field: &c.GroupShareMaxSize,
				Default: group.DefaultMaxSize, min: 1, max: math.MaxInt32,
				Help: "maximum number of members of a share group"},
			{Flag: "group-share-max-share-sessions", kafka: "group.share.max.share.sessions", field: &c.GroupShareMaxShareSessions,
				Default: math.MaxInt32, min: 1, max: math.MaxInt32,
				Help: "maximum number of members of share groups that fetch from this daemon"},
			{Flag: "errors-deadletterqueue-topic-name-prefix", kafka: "errors.deadletterqueue.topic.name.prefix", field: &c.DeadLetterTopicPrefix,
				Default: "dlq.",
				Help:    "`PREFIX` that the name of a dead-letter topic must have; empty allows any name"},
		})
}

// withBounds returns a row of share groups, and the two rows that bound a group's own value.
func withBounds[T any](s Setting, noun string, minField, maxField *T, minDefault, maxDefault T) []Setting {
	bound := func(name, adjective string, field *T, value T) Setting {
		b := s
		b.kafka = strings.Replace(s.kafka, ".share.", ".share."+name+".", 1)
		b.Flag, b.field, b.Default = strings.ReplaceAll(b.kafka, ".", "-"), field, value
		b.Help = adjective + " " + noun + " that a share group may have"
		return b
	}
	return []Setting{s, bound("min", "lowest", minField, minDefault), bound("max", "highest", maxField, maxDefault)}
}
