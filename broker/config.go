package broker

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// Config holds the settings of a daemon; [DefaultConfig] has their defaults. The comment of a field names its flag. The environment
// variable is MUSTER_ followed by the flag's name in capitals.
type Config struct {
	// ID is --broker-id, which no other live daemon may have. The data directory
	// stores it, and refuses any other id afterwards.
	ID int32
	// DataDir is --data-dir: the log, the embedded etcd, and a lock.
	DataDir string
	// Listen is --listen, where Kafka clients connect: host:port. Port 0 takes a
	// free one.
	Listen string
	// Advertise is --advertise, the address that the daemon gives to clients. Empty means Listen.
	// It is required if Listen is a wildcard.
	Advertise string
	// InnerAddress is --inner-address, at which Muster's own processes try to reach Listen before
	// they try Advertise. Empty derives it from Listen.
	InnerAddress string

	// Listeners is --listener: more ports for Kafka clients, each as NAME=PROTOCOL://HOST:PORT.
	Listeners []string
	// ListenerAdvertise is --listener-advertise: what their clients are told, each as NAME=HOST:PORT.
	ListenerAdvertise []string
	// ListenAllow is --listen-allow: the networks whose clients need neither a password nor a
	// certificate, besides loopback. Empty means all.
	ListenAllow []netip.Prefix
	// PEM files, which the daemon reads again while it runs.
	TLSCert   string // --tls-cert, of all listeners with TLS
	TLSKey    string // --tls-key
	TLSCACert string // --tls-cacert, the authorities of the clients of MTLS
	// ACLs is --acls: off, log or enforce. Empty means off, but is refused if a listener authenticates,
	// or is beyond loopback without ListenAllow.
	ACLs string
	// ConnectionsMaxReauth is --connections-max-reauth-ms, the lifetime of a SASL session; zero for none.
	ConnectionsMaxReauth time.Duration

	// HTTP is --http, where probes and Prometheus read health and metrics: host:port.
	// Empty for none. It only reads, so it may be open to the network.
	HTTP string
	// Page, if set, gets the GET requests to HTTP for all other paths. On a loopback address
	// it gets only those whose Host is local. On any other address it needs HTTPPage or HTTPLogin.
	Page http.Handler
	// HTTPPage is --http-page: serve Page beyond loopback too. It has no authentication, and
	// shows the names of groups, topics and hosts.
	HTTPPage bool
	// HTTPTLS is --http-tls: HTTP is served with TLSCert and TLSKey.
	HTTPTLS bool
	// HTTPLogin is --http-login: Page and the metrics are served on any address, but only to users who
	// give their password and may describe the cluster. Beyond loopback it needs HTTPTLS.
	HTTPLogin bool
	// HTTPPublicMetrics is --http-public-metrics: HTTPLogin leaves the metrics open.
	HTTPPublicMetrics bool
	// ClusterName is --cluster-name, for people to tell clusters apart. It may be empty.
	ClusterName string
	// IgnoreGroups is --ignore-groups, a regular expression for whole names.
	IgnoreGroups string
	// PprofListen is --pprof-listen, where the process's profiles are served: host:port. Empty means nowhere.
	PprofListen string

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
	// ZooKeeperFrom is --zookeeper-from: host:port,…[/chroot] of the ZooKeeper of Kafka. Groups then
	// move between that and Muster by themselves, and run on one side at a time.
	// A cluster's first ZooKeeper port in front of Kafka needs an address, or [NoOldZooKeeper].
	ZooKeeperFrom        string
	ZooKeeperCredentials ZooKeeperCredentials
	toldOrigin           bool // ZooKeeperFrom was given

	// LocalSocket is --local-socket, a socket file through which the daemon watches members in
	// containers on this node. Empty for none; members outside containers do not need it.
	LocalSocket string

	// Kafka is --kafka: host:port of brokers of the Kafka cluster that stores the records and the
	// offsets of groups. Empty means that the daemon stores them itself.
	Kafka            []string
	KafkaTopics      string // --kafka-topics, a regular expression for whole names; empty means all
	KafkaLanes       int    // --kafka-lanes
	KafkaBuffer      int64  // --kafka-buffer, in bytes
	KafkaCredentials KafkaCredentials

	// Etcd is an existing cluster to use: --etcd-external and the flags of a client.
	// Without endpoints the daemon runs an etcd server itself.
	Etcd etcdclient.Options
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
	EtcdViewerCACert        string
	EtcdProfileCACert       string
	// Insecure, --insecure, lets the embedded etcd listen where other machines can reach
	// it without TLS, and so without authentication. It also allows PLAIN passwords without
	// TLS, from clients and for Kafka.
	Insecure bool

	// BackupInterval is --backup-interval: how often the daemon backs up the registry. Zero means never.
	BackupInterval time.Duration
	BackupKeep     int    // --backup-keep
	BackupDir      string // --backup-dir; empty means "backups" in DataDir

	Root registry.Root // --registry-root; see [registry.Root.Check]
	// ExplicitRoot says that --registry-root was given. Without it, a new cluster refuses the root "/" of
	// an external etcd that has the keys of other programs.
	ExplicitRoot bool

	SessionTimeout time.Duration // --session-timeout

	AutoCreateTopics bool  // --auto-create-topics
	NumPartitions    int32 // --num-partitions of a topic that is created automatically
	SegmentBytes     int64 // --segment-bytes, short for segment.bytes in TopicConfig
	// TopicConfig is --topic-config: the settings of topics that do not set them
	// themselves, by their names. registry.ValidateTopicDefaults says which can be given.
	TopicConfig map[string]string

	// RetentionCheck is --log-retention-check-interval-ms: how often old segments are looked
	// for.
	RetentionCheck time.Duration

	// Offsets of groups.
	OffsetsTopicPartitions int32         // --offsets-topic-num-partitions of __consumer_offsets when it is created; 50
	OffsetsRetention       time.Duration // --offsets-retention-minutes; no offset expires by age
	OffsetsRetentionCheck  time.Duration // --offsets-retention-check-interval-ms; 10 minutes
	OffsetMetadataMaxBytes int           // --offset-metadata-max-bytes, in units of UTF-16; 4096
	OffsetsCommitTimeout   time.Duration // --offsets-commit-timeout-ms; 5 s

	// Transactions.
	TransactionMaxTimeout     time.Duration // --transaction-max-timeout-ms; 15 minutes
	TransactionalIDExpiration time.Duration // --transactional-id-expiration-ms; 7 days
	TransactionMaxMemoryBytes int64         // --transaction-max-memory-bytes; the default of GroupMaxMemoryBytes

	// Classic groups.
	GroupMaxSize               int32         // --group-max-size, in members; 2147483647
	GroupMinSessionTimeout     time.Duration // --group-min-session-timeout-ms; 6 s
	GroupMaxSessionTimeout     time.Duration // --group-max-session-timeout-ms; 30 minutes
	GroupInitialRebalanceDelay time.Duration // --group-initial-rebalance-delay-ms; 3 s
	GroupMaxMemoryBytes        int64         // --group-max-memory-bytes, for all Kafka groups together; 512 MiB, or a quarter of Go's memory limit if that is less

	// GroupDisconnectGrace is --group-disconnect-grace-ms: how late the next heartbeat of a dynamic
	// member may be once it has closed its connection. Zero waits for the session timeout.
	GroupDisconnectGrace time.Duration

	// Consumer-protocol groups (group.protocol=consumer). A group may set its own
	// session timeout, heartbeat interval and assignment interval between Min and Max.
	GroupConsumerSessionTimeout        time.Duration // --group-consumer-session-timeout-ms; 45 s
	GroupConsumerMinSessionTimeout     time.Duration // --group-consumer-min-session-timeout-ms; 45 s
	GroupConsumerMaxSessionTimeout     time.Duration // --group-consumer-max-session-timeout-ms; 60 s
	GroupConsumerHeartbeatInterval     time.Duration // --group-consumer-heartbeat-interval-ms; 5 s
	GroupConsumerMinHeartbeatInterval  time.Duration // --group-consumer-min-heartbeat-interval-ms; 5 s
	GroupConsumerMaxHeartbeatInterval  time.Duration // --group-consumer-max-heartbeat-interval-ms; 15 s
	GroupConsumerAssignmentInterval    time.Duration // --group-consumer-assignment-interval-ms; 1 s
	GroupConsumerMinAssignmentInterval time.Duration // --group-consumer-min-assignment-interval-ms; 0
	GroupConsumerMaxAssignmentInterval time.Duration // --group-consumer-max-assignment-interval-ms; 15 s
	GroupConsumerMaxSize               int32         // --group-consumer-max-size, in members; 2147483647
	GroupConsumerAssignors             []string      // --group-consumer-assignors, the default first; uniform and range
	GroupConsumerMigrationPolicy       string        // --group-consumer-migration-policy; bidirectional
	// GroupConsumerHeartbeatHold is --group-consumer-heartbeat-hold-ms: how long a heartbeat may
	// wait for news, in classic groups too. Zero answers at once.
	GroupConsumerHeartbeatHold time.Duration
	// GroupConsumerRebalanceHeartbeatInterval is --group-consumer-rebalance-heartbeat-interval-ms:
	// the shortest heartbeat interval while a group rebalances. By default it is a tenth of
	// GroupConsumerAssignmentInterval. Zero keeps the usual interval, as Kafka does.
	GroupConsumerRebalanceHeartbeatInterval time.Duration

	// Share groups. A group may set its own values between Min and Max.
	GroupShareSessionTimeout             time.Duration // --group-share-session-timeout-ms; 45 s
	GroupShareMinSessionTimeout          time.Duration // --group-share-min-session-timeout-ms; 45 s
	GroupShareMaxSessionTimeout          time.Duration // --group-share-max-session-timeout-ms; 60 s
	GroupShareHeartbeatInterval          time.Duration // --group-share-heartbeat-interval-ms; 5 s
	GroupShareMinHeartbeatInterval       time.Duration // --group-share-min-heartbeat-interval-ms; 5 s
	GroupShareMaxHeartbeatInterval       time.Duration // --group-share-max-heartbeat-interval-ms; 15 s
	GroupShareAssignmentInterval         time.Duration // --group-share-assignment-interval-ms; 1 s
	GroupShareMinAssignmentInterval      time.Duration // --group-share-min-assignment-interval-ms; 0
	GroupShareMaxAssignmentInterval      time.Duration // --group-share-max-assignment-interval-ms; 15 s
	GroupShareRecordLockDuration         time.Duration // --group-share-record-lock-duration-ms; 30 s
	GroupShareMinRecordLockDuration      time.Duration // --group-share-min-record-lock-duration-ms; 15 s
	GroupShareMaxRecordLockDuration      time.Duration // --group-share-max-record-lock-duration-ms; 60 s
	GroupShareDeliveryCountLimit         int32         // --group-share-delivery-count-limit; 5
	GroupShareMinDeliveryCountLimit      int32         // --group-share-min-delivery-count-limit; 2
	GroupShareMaxDeliveryCountLimit      int32         // --group-share-max-delivery-count-limit; 10
	GroupSharePartitionMaxRecordLocks    int32         // --group-share-partition-max-record-locks; 2000
	GroupShareMinPartitionMaxRecordLocks int32         // --group-share-min-partition-max-record-locks; 100
	GroupShareMaxPartitionMaxRecordLocks int32         // --group-share-max-partition-max-record-locks; 4000
	GroupShareMaxSize                    int32         // --group-share-max-size, in members; 2147483647
	GroupShareMaxShareSessions           int32         // --group-share-max-share-sessions; 2147483647
	// DeadLetterTopicPrefix is --errors-deadletterqueue-topic-name-prefix. Empty allows any name.
	DeadLetterTopicPrefix string

	// Waiting, if set, is called several times a minute while Start waits for the end of an
	// etcd alarm or for a quorum, so that a supervisor can extend its timeout.
	Waiting func(reason error)
	// AwaitRestore makes Start wait, instead of failing, while the registry has lost its keys or
	// is being restored.
	AwaitRestore bool
	// RecoveryWait is how long Recover waits for the former owners.
	RecoveryWait registry.RecoveryWait

	// FS is where logs are kept; nil for the machine's own file system. For tests.
	FS storage.FS

	Logger *slog.Logger // nil discards
}

// ErrConfig is wrapped by errors about invalid settings.
var ErrConfig = errors.New("invalid setting")

// An address is a parsed host:port.
type address struct {
	host string
	port int32
}

// check works out the derived defaults, and validates c. It returns the address to listen on and the one to
// advertise, whose port is 0 if the listener's is to be used.
func (c *Config) check() (listen, advertise address, err error) {
	c.Listen = cmp.Or(c.Listen, defaultListen)
	c.PprofListen = spellWildcard(c.PprofListen)
	c.Listen, c.HTTP, c.ZooKeeperListen = spellWildcard(c.Listen), spellWildcard(c.HTTP), spellWildcard(c.ZooKeeperListen)
	listen, advertise, err = parseAddresses("--listen ", c.Listen, "--advertise ", c.Advertise)
	if err = cmp.Or(err, c.checkSettings()); err != nil {
		return address{}, address{}, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	c.EtcdName = cmp.Or(c.EtcdName, fmt.Sprintf("muster-%d", c.ID))
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return listen, advertise, nil
}

const defaultListen = "127.0.0.1:9092"

// Validate returns the error that [Start] would return for a setting, without using the network or
// the data directory. It does not check the settings of etcd.
func (c Config) Validate() error {
	_, _, err := c.check()
	if err == nil {
		_, _, err = c.kafkaAccess()
	}
	return err
}

// checkSettings checks each setting by its row, and then the rules that involve several.
func (c *Config) checkSettings() error {
	for _, s := range c.Settings() {
		if err := s.check(); err != nil {
			return err
		}
	}
	_, err := wholeNames("--ignore-groups", c.IgnoreGroups)
	return cmp.Or(err, c.checkSecurity(), c.checkHTTP(), c.checkPprof(), c.checkZooKeeper(), c.checkGroupBounds())
}

// parseAddresses parses an address to listen on, and the one to advertise for it, which may be empty.
// Each flag ends with what separates it from its address.
func parseAddresses(listenFlag, listenText, advertiseFlag, advertiseText string) (listen, advertise address, err error) {
	listen.host, listen.port, err = ParseAddress(listenText)
	if err != nil {
		return listen, advertise, fmt.Errorf("%s: %w", strings.TrimRight(listenFlag, " ="), err)
	}
	if advertiseText == "" {
		if wildcard(listen.host) {
			err = fmt.Errorf("%s%s is a wildcard: say with %shost:port where clients reach this daemon", listenFlag, listenText, advertiseFlag)
		}
		return listen, address{host: listen.host}, err
	}
	advertise.host, advertise.port, err = ParseAddress(advertiseText)
	if err != nil {
		return listen, advertise, fmt.Errorf("%s: %w", strings.TrimRight(advertiseFlag, " ="), err)
	}
	if wildcard(advertise.host) || advertise.port == 0 {
		err = fmt.Errorf("%s%s: no client can connect there", advertiseFlag, advertiseText)
	}
	return listen, advertise, err
}

func (c *Config) checkDataDir() error {
	if c.DataDir == "" {
		return errors.New("--data-dir is empty")
	}
	return nil
}

const maxClusterName = 64

func (c *Config) checkClusterName() error {
	if name := c.ClusterName; utf8.RuneCountInString(name) > maxClusterName || safetext.Escape(name) != name {
		return fmt.Errorf("--cluster-name %.80q: want at most %d printable characters", name, maxClusterName)
	}
	return nil
}

// checkEtcdName refuses the characters that separate the parts of --etcd-initial-cluster.
func (c *Config) checkEtcdName() error {
	if strings.ContainsAny(c.EtcdName, ",=") {
		return fmt.Errorf("--etcd-name %.80q: want the name of this member alone, without a comma or =; --etcd-initial-cluster lists all members", c.EtcdName)
	}
	return nil
}

// wholeNames compiles the expression of a flag so that it matches only whole names. It returns nil for "".
func wholeNames(flag, expression string) (re *regexp.Regexp, err error) {
	if expression == "" {
		return nil, nil
	}
	if _, err = regexp.Compile(expression); err == nil { // alone, so that the error quotes what was typed
		re, err = regexp.Compile(`^(?:` + expression + `)$`)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", flag, err)
	}
	return re, nil
}

func (c *Config) checkPprof() error {
	if _, _, err := parseAddress(c.PprofListen, defaultPprofPort); c.PprofListen != "" && err != nil {
		return fmt.Errorf("--pprof-listen: %w", err)
	}
	return nil
}

func (c *Config) checkHTTP() error {
	if c.HTTP == "" {
		switch {
		case c.HTTPPage:
			return errors.New("--http-page needs --http HOST:PORT")
		case c.HTTPTLS:
			return errors.New("--http-tls needs --http HOST:PORT")
		case c.HTTPLogin:
			return errors.New("--http-login needs --http HOST:PORT")
		}
		return nil
	}
	if c.HTTPTLS && (c.TLSCert == "" || c.TLSKey == "") {
		return errors.New("--http-tls needs --tls-cert and --tls-key")
	}
	if _, _, err := ParseAddress(c.HTTP); err != nil {
		return fmt.Errorf("--http: %w", err)
	}
	return nil
}

func (c *Config) checkSessionTimeout() error {
	if c.SessionTimeout < registry.MinTTL || c.SessionTimeout > registry.MaxTTL {
		return fmt.Errorf("--session-timeout %s: want %s to %s", c.SessionTimeout, registry.MinTTL, registry.MaxTTL)
	}
	return nil
}

// checkTopicConfig validates TopicConfig and merges SegmentBytes into it.
func (c *Config) checkTopicConfig() error {
	if err := registry.ValidateTopicDefaults(c.TopicConfig); err != nil {
		return fmt.Errorf("--topic-config: %w", err)
	}
	if c.SegmentBytes == 0 {
		return nil
	}
	text := strconv.FormatInt(c.SegmentBytes, 10)
	if other, set := c.TopicConfig["segment.bytes"]; set && other != text {
		return fmt.Errorf("--segment-bytes %s and --topic-config segment.bytes=%s disagree: give only one of them", text, other)
	}
	c.TopicConfig = maps.Clone(c.TopicConfig) // the caller's
	if c.TopicConfig == nil {
		c.TopicConfig = map[string]string{}
	}
	c.TopicConfig["segment.bytes"] = text
	return nil
}
