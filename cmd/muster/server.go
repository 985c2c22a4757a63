package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/inspect/page"
	"github.com/muster-io/muster/registry"
)

func serverCommand() *cli.Command {
	flags := []cli.Flag{
		&cli.StringFlag{Name: "config", EnvVars: env("config"), Usage: "`FILE` with name=value lines; flags and environment variables override it"},
		&cli.IntFlag{Name: "broker-id", EnvVars: env("broker-id"), Value: 1, Usage: "id of this broker, unique in the cluster"},
		&cli.StringFlag{Name: "data-dir", EnvVars: env("data-dir"), Value: "muster-data", Usage: "directory for the partition logs and the embedded etcd"},
		&cli.StringFlag{Name: "listen", EnvVars: env("listen"), Value: "127.0.0.1:9092", Usage: "`HOST:PORT` to listen on for Kafka clients"},
		&cli.StringFlag{Name: "advertise", EnvVars: env("advertise"), Usage: "`HOST:PORT` at which clients reach this broker; required if --listen is a wildcard (default: the --listen address)"},
		&cli.StringFlag{Name: "http", EnvVars: env("http"), Usage: "`HOST:PORT` of the web page, /metrics, /healthz and /readyz (default: not served)"},
		&cli.BoolFlag{Name: "http-page", EnvVars: env("http-page"), Usage: "serve the web page even if --http is not a loopback address; it only reads, and has no authentication"},
		&cli.StringFlag{Name: "zookeeper-listen", EnvVars: env("zookeeper-listen"), Usage: "`HOST:PORT` to listen on for ZooKeeper clients, such as the consumers of Kafka 0.8 (default: not served)"},
		&cli.StringSliceFlag{Name: "zookeeper-allow", EnvVars: env("zookeeper-allow"), Usage: "`NETWORK,…` from which ZooKeeper clients may connect, such as 10.1.0.0/16,10.2.0.7; required to listen beyond loopback (default: loopback only)"},
		&cli.Int64Flag{Name: "zookeeper-max-bytes", EnvVars: env("zookeeper-max-bytes"), Usage: "limit of the nodes that ZooKeeper clients write; those outside consumer groups get a quarter of it; 0 means a quarter of the heap's limit or of etcd's quota, whichever is less, with at most 32 MiB outside groups"},
		&cli.StringFlag{Name: "local-socket", EnvVars: env("local-socket"), Usage: "socket `FILE` through which the daemon watches consumers in containers on this host"},
		&cli.StringFlag{Name: "etcd-listen-client", EnvVars: env("etcd-listen-client"), Value: defaultEndpoint, Usage: "`URL` on which the embedded etcd listens for clients"},
		&cli.StringFlag{Name: "etcd-listen-peer", EnvVars: env("etcd-listen-peer"), Value: "http://127.0.0.1:2380", Usage: "`URL` on which the embedded etcd listens for peers"},
		&cli.StringFlag{Name: "etcd-name", EnvVars: env("etcd-name"), Usage: "member name of the embedded etcd (default: muster-<broker id>)"},
		&cli.StringFlag{Name: "etcd-advertise-client", EnvVars: env("etcd-advertise-client"), Usage: "`URL` at which remote clients reach the embedded etcd (default: the --etcd-listen-client URL)"},
		&cli.StringFlag{Name: "etcd-initial-cluster", EnvVars: env("etcd-initial-cluster"), Usage: "`NAME=URL,…` with the peer URL of every member, including this one (default: this member alone)"},
		&cli.StringFlag{Name: "etcd-initial-cluster-state", EnvVars: env("etcd-initial-cluster-state"), Value: "new", Usage: "new to form a cluster, or existing to join one after etcdctl member add"},
		&cli.StringFlag{Name: "etcd-external", EnvVars: env("etcd-external"), Usage: "`URL,…` of an existing etcd to use instead of the embedded one"},
		&cli.BoolFlag{Name: "insecure", EnvVars: env("insecure"), Usage: "let the embedded etcd listen beyond loopback without TLS or authentication"},
		&cli.DurationFlag{Name: "session-timeout", EnvVars: env("session-timeout"), Value: registry.DefaultTTL, Usage: "time after which a silent daemon loses its registration, 2s to 60s"},
		&cli.BoolFlag{Name: "auto-create-topics", EnvVars: env("auto-create-topics"), Value: true, Usage: "create a missing topic when a client asks for it"},
		&cli.IntFlag{Name: "num-partitions", EnvVars: env("num-partitions"), Value: 1, Usage: "number of partitions of an automatically created topic"},
		&cli.Int64Flag{Name: "segment-bytes", EnvVars: env("segment-bytes"), Value: 1 << 30, Usage: "size at which a new log segment begins; short for --topic-config segment.bytes=N"},
		&cli.StringSliceFlag{Name: "topic-config", EnvVars: env("topic-config"), Usage: "default `NAME=VALUE` for topics, such as retention.ms=86400000; repeat the flag or separate settings with commas"},
		&cli.Int64Flag{Name: "log-retention-check-interval-ms", EnvVars: env("log-retention-check-interval-ms"), Value: 300_000, Usage: "interval between checks for segments past retention.ms or retention.bytes"},
		&cli.IntFlag{Name: "offsets-topic-num-partitions", EnvVars: env("offsets-topic-num-partitions"), Value: 50, Usage: "number of partitions of __consumer_offsets; applies only when that topic is created"},
		&cli.Int64Flag{Name: "offsets-retention-minutes", EnvVars: env("offsets-retention-minutes"), Value: 7 * 24 * 60, Usage: "time for which __consumer_offsets keeps the offsets of a group without members"},
		&cli.Int64Flag{Name: "offsets-retention-check-interval-ms", EnvVars: env("offsets-retention-check-interval-ms"), Value: 600_000, Usage: "interval between checks for expired offsets"},
		&cli.IntFlag{Name: "offset-metadata-max-bytes", EnvVars: env("offset-metadata-max-bytes"), Value: 4096, Usage: "maximum length of a commit's metadata, in UTF-16 code units"},
		&cli.Int64Flag{Name: "offsets-commit-timeout-ms", EnvVars: env("offsets-commit-timeout-ms"), Value: 5000, Usage: "time after which a commit that is not yet durable gets REQUEST_TIMED_OUT"},
		&cli.Int64Flag{Name: "group-max-size", EnvVars: env("group-max-size"), Value: math.MaxInt32, Usage: "maximum number of members of a classic group"},
		&cli.Int64Flag{Name: "group-min-session-timeout-ms", EnvVars: env("group-min-session-timeout-ms"), Value: 6000, Usage: "shortest session timeout that a member of a classic group may ask for"},
		&cli.Int64Flag{Name: "group-max-session-timeout-ms", EnvVars: env("group-max-session-timeout-ms"), Value: 1_800_000, Usage: "longest session timeout that a member of a classic group may ask for"},
		&cli.Int64Flag{Name: "group-initial-rebalance-delay-ms", EnvVars: env("group-initial-rebalance-delay-ms"), Value: 3000, Usage: "time for which an empty classic group waits for more members after the first; 0 for no wait"},
		&cli.Int64Flag{Name: "group-max-memory-bytes", EnvVars: env("group-max-memory-bytes"), Value: 512 << 20, DefaultText: "512 MiB, or a quarter of the daemon's memory limit if that is less", Usage: "memory for all classic and consumer groups of this daemon; new groups are refused from half of it, and new members at all of it"},
	}
	return &cli.Command{
		Name:   "server",
		Usage:  "run the daemon of this node",
		Flags:  slices.Concat(flags, consumerGroupFlags(), registryFlags("")),
		Before: readConfigFile,
		Action: server,
		// Whatever keeps a daemon from starting is one failure to its supervisor.
		OnUsageError: func(c *cli.Context, err error, _ bool) error {
			return fmt.Errorf("%w; see: %s --help", err, c.Command.HelpName)
		},
	}
}

func server(c *cli.Context) error {
	cfg, err := serverConfig(c)
	if err != nil {
		return startError(err)
	}
	limitMemory(cfg.Logger)
	if !c.IsSet("group-max-memory-bytes") {
		cfg.GroupMaxMemoryBytes = defaultGroupMemory(memlimit.FromCgroup, cfg.Logger)
	}
	var current currentDaemon
	var stopping func()
	for start := broker.Start; ; start = startAgain {
		web := page.New()
		cfg.Page = web
		d, err := start(c.Context, cfg)
		if err != nil && c.Context.Err() != nil {
			cfg.Logger.Info("stopped while starting", "reason", err)
			return nil
		}
		if err != nil {
			return startError(err)
		}
		current.Store(d)
		web.Start(page.Sources{Observer: d.Observer(), Store: d.Registry(), Root: cfg.Root, Endpoints: d.EtcdEndpoints(), Broker: cfg.ID})
		fmt.Fprintln(c.App.Writer, readyLine(cfg, d))
		if stopping == nil {
			stopping = notify(&current, cfg.Logger)
		}
		if err = awaitEnd(c.Context, d, cfg.Logger); !errors.Is(err, broker.ErrRestored) {
			stopping()
			web.Close()
			return errors.Join(err, d.Close())
		}
		cfg.Logger.Warn("starting again", "reason", err)
		current.Store(nil)
		web.Close()
		if err := d.Close(); err != nil {
			cfg.Logger.Warn("stop was not clean", "error", err)
		}
	}
}

func readyLine(cfg broker.Config, d *broker.Daemon) string {
	ready := fmt.Sprintf("ready broker=%d listen=%s etcd=%s", cfg.ID, d.Address(), strings.Join(d.EtcdEndpoints(), ","))
	if address := d.ZooKeeperAddress(); address != "" {
		ready += " zookeeper=" + address
	}
	if address := d.HTTPAddress(); address != "" {
		ready += " http=" + address
	}
	return ready
}

// awaitEnd paces the garbage collector until ctx ends or the daemon fails.
func awaitEnd(ctx context.Context, d *broker.Daemon, log *slog.Logger) error {
	ctx, cancel := context.WithCancel(ctx)
	var pacer sync.WaitGroup
	pacer.Go(func() { paceGC(ctx) })
	defer pacer.Wait()
	defer cancel()
	select {
	case <-ctx.Done():
		log.Info("stopping")
		return nil
	case err := <-d.Failed():
		return err
	}
}

// startError keeps the message to one line and the status to 1.
func startError(err error) error {
	return errors.New(strings.ReplaceAll(err.Error(), "\n", "; "))
}

func serverConfig(c *cli.Context) (broker.Config, error) {
	var cfg broker.Config
	if err := noArguments(c); err != nil {
		return cfg, err
	}
	log, err := logger(c)
	if err != nil {
		return cfg, err
	}
	root, err := registry.ParseRoot(c.String("registry-root"))
	if err != nil {
		return cfg, fmt.Errorf("--registry-root: %w", err)
	}
	options, err := etcdOptions(c, c.String("etcd-external"))
	if err != nil {
		return cfg, err
	}
	if n := c.Int("broker-id"); n < 0 || n > 1<<31-1 {
		return cfg, fmt.Errorf("--broker-id %d: want 0 to 2147483647", n)
	}
	if n := c.Int("num-partitions"); n < 1 || n > registry.MaxPartitions {
		return cfg, fmt.Errorf("--num-partitions %d: want 1 to %d", n, registry.MaxPartitions)
	}
	if err := limitedFlags(c); err != nil {
		return cfg, err
	}
	topics, err := topicDefaults(c.StringSlice("topic-config"))
	if err != nil {
		return cfg, err
	}
	segmentBytes := int64(0)
	if c.IsSet("segment-bytes") {
		segmentBytes = c.Int64("segment-bytes")
	}
	cfg = broker.Config{
		ID:                      int32(c.Int("broker-id")),
		DataDir:                 c.String("data-dir"),
		Listen:                  c.String("listen"),
		Advertise:               c.String("advertise"),
		HTTP:                    c.String("http"),
		HTTPPage:                c.Bool("http-page"),
		ZooKeeperListen:         c.String("zookeeper-listen"),
		ZooKeeperMaxBytes:       c.Int64("zookeeper-max-bytes"),
		LocalSocket:             c.String("local-socket"),
		Etcd:                    options,
		EtcdListenClient:        c.String("etcd-listen-client"),
		EtcdListenPeer:          c.String("etcd-listen-peer"),
		EtcdAdvertiseClient:     c.String("etcd-advertise-client"),
		EtcdName:                c.String("etcd-name"),
		EtcdInitialCluster:      c.String("etcd-initial-cluster"),
		EtcdInitialClusterState: c.String("etcd-initial-cluster-state"),
		Insecure:                c.Bool("insecure"),
		Root:                    root,
		SessionTimeout:          c.Duration("session-timeout"),
		AutoCreateTopics:        c.Bool("auto-create-topics"),
		NumPartitions:           int32(c.Int("num-partitions")),
		SegmentBytes:            segmentBytes,
		TopicConfig:             topics,
		RetentionCheck:          time.Duration(c.Int64("log-retention-check-interval-ms")) * time.Millisecond,
		OffsetsTopicPartitions:  int32(c.Int("offsets-topic-num-partitions")),
		OffsetsRetention:        time.Duration(c.Int64("offsets-retention-minutes")) * time.Minute,
		OffsetsRetentionCheck:   time.Duration(c.Int64("offsets-retention-check-interval-ms")) * time.Millisecond,
		OffsetMetadataMaxBytes:  c.Int("offset-metadata-max-bytes"),
		OffsetsCommitTimeout:    time.Duration(c.Int64("offsets-commit-timeout-ms")) * time.Millisecond,
		Waiting:                 notifyWaiting,
		Logger:                  log,
	}
	cfg.ZooKeeperAllow, err = allowedNetworks(c.StringSlice("zookeeper-allow"))
	err = cmp.Or(err, readGroupFlags(c, &cfg), readConsumerGroupFlags(c, &cfg))
	return cfg, err
}

// readGroupFlags reads the settings of classic groups into cfg.
func readGroupFlags(c *cli.Context, cfg *broker.Config) error {
	for _, name := range []string{"group-min-session-timeout-ms", "group-initial-rebalance-delay-ms"} {
		if n := c.Int64(name); n < 0 || n > math.MaxInt32 {
			return fmt.Errorf("--%s %d: want 0 to %d", name, n, math.MaxInt32)
		}
	}
	ms := func(name string) time.Duration { return time.Duration(c.Int64(name)) * time.Millisecond }
	cfg.GroupMaxSize = int32(c.Int64("group-max-size"))
	cfg.GroupMaxSessionTimeout = ms("group-max-session-timeout-ms")
	cfg.GroupMaxMemoryBytes = c.Int64("group-max-memory-bytes")
	// In a Config, zero means the default.
	cfg.GroupMinSessionTimeout = cmp.Or(ms("group-min-session-timeout-ms"), time.Millisecond)
	cfg.GroupInitialRebalanceDelay = cmp.Or(ms("group-initial-rebalance-delay-ms"), -1)
	if cfg.GroupMaxMemoryBytes == 0 {
		return errors.New("--group-max-memory-bytes 0: want 1048576 or more")
	}
	return nil
}

// topicDefaults reads --topic-config. Settings come one by one or with commas between
// them; the comma in cleanup.policy=compact,delete belongs to the value.
func topicDefaults(given []string) (map[string]string, error) {
	config := map[string]string{}
	last := ""
	for _, text := range given {
		for i, part := range strings.Split(text, ",") {
			name, value, ok := strings.Cut(part, "=")
			switch name = strings.TrimSpace(name); {
			case ok && name != "":
				last, config[name] = name, strings.TrimSpace(value)
			case !ok && i > 0:
				config[last] += "," + name
			default:
				return nil, fmt.Errorf("--topic-config %q: want NAME=VALUE", text)
			}
		}
	}
	return config, nil
}

// limitedFlags refuses what broker.Config would take for "the default", or what does
// not fit into a duration.
func limitedFlags(c *cli.Context) error {
	for name, most := range map[string]int64{
		"offsets-topic-num-partitions":        registry.MaxPartitions,
		"log-retention-check-interval-ms":     24 * 60 * 60 * 1000,
		"offsets-retention-minutes":           100 * 365 * 24 * 60,
		"offsets-retention-check-interval-ms": 24 * 60 * 60 * 1000,
		"offset-metadata-max-bytes":           10_922,
		"offsets-commit-timeout-ms":           60 * 60 * 1000,
		"group-max-size":                      math.MaxInt32,
		"group-max-session-timeout-ms":        math.MaxInt32,
	} {
		if n := c.Int64(name); n < 1 || n > most {
			return fmt.Errorf("--%s %d: want 1 to %d", name, n, most)
		}
	}
	return nil
}
