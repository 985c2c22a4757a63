package broker

import (
	"context"

	"github.com/muster-io/muster/broker/internal/admin"
	"github.com/muster-io/muster/broker/internal/alarms"
	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/clients"
	"github.com/muster-io/muster/broker/internal/cluster"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coord/groupcoord"
	"github.com/muster-io/muster/broker/internal/coord/groupmetrics"
	"github.com/muster-io/muster/broker/internal/coord/groupsettings"
	"github.com/muster-io/muster/broker/internal/coord/host"
	"github.com/muster-io/muster/broker/internal/coord/offsetroute"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/coord/txncoord"
	"github.com/muster-io/muster/broker/internal/disk"
	"github.com/muster-io/muster/broker/internal/drops"
	"github.com/muster-io/muster/broker/internal/guard"
	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/broker/internal/share/delivery"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/diskspace"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// connectedStore lets the parts be assembled, and their metrics be served, while the
// daemon still waits for etcd. openRegistry sets Store before any part uses it.
type connectedStore struct{ registry.Store }

// assemble creates the daemon's parts, each from those before it. It starts nothing.
func (d *Daemon) assemble() {
	cfg := &d.cfg
	d.store = &connectedStore{}
	d.failures = retrylog.NewTracker(d.log)
	d.assembleGuard()
	d.confirmer = &guard.Confirmer{Guard: d.guard, BrokerID: cfg.ID, Dir: d.dir, Failures: d.failures}
	d.dialer = groupapi.NewDialer(d.store, cfg.Root)
	d.dialer.Dial = d.dial
	d.groupMetrics = groupmetrics.New(d.metrics)
	d.groupMetrics.Guard = d.metrics.Guard
	d.observer = groups.NewObserver()
	d.groupMetrics.Observed = d.observer.Latest
	groupmetrics.RegisterLag(d.metrics, d.observer.Latest)
	groupmetrics.RegisterStatus(d.metrics, d.observer.Latest)
	d.roster = follower.NewRoster(&d.rosterStore, cfg.Root, registry.ViewOptions{Stall: cfg.SessionTimeout / 2, Logger: d.log}, d.groupMetrics.Observe)
	d.roster.Guard = d.metrics.Guard
	d.alarms = alarms.New(cfg.Root, d.metrics, d.log)
	if d.statDisk == nil {
		d.statDisk = diskspace.Stat
	}
	d.disk = disk.New(disk.Options{DataDir: cfg.DataDir, Etcd: len(cfg.Etcd.Endpoints) == 0, Stat: d.statDisk, Metrics: d.metrics, Logger: d.log})
	d.dir.Spend = d.disk.Spend
	d.assembleBackups()
	d.assembleRegistration()
	d.clients = clients.New(clients.Options{BrokerID: cfg.ID, Store: d.store, Root: cfg.Root, VerifyCluster: d.registration.VerifyCluster, Failures: d.failures})
	d.drops = drops.New(d.metrics, d.clients.NoteDrop)
	maxLogs, _, _ := shareOpenFiles(openFileLimit())
	d.logs = logs.New(logs.Options{
		DataDir: cfg.DataDir, FS: cfg.FS, Disk: d.disk, RetentionCheck: cfg.RetentionCheck,
		MaxOpen: maxLogs, ExtraInternal: maxLogs / 8, ExpectedInternal: int(cfg.OffsetsTopicPartitions), Borrowed: d.zk.connections,
		SetClosed: d.registration.SetClosed, VerifyCluster: d.registration.VerifyCluster, Pulse: &d.topicsPulse, Metrics: d.metrics, Logger: d.log,
		ClusterID: d.dir.ClusterID, Failures: d.failures,
	})
	d.state = cluster.NewState(cfg.ID, d.logs, d.metrics)
	d.groupSettings = groupsettings.NewTable(cfg.groupLimits(), cfg.Root, d.log)
	d.producerIDs = admin.NewProducerIDs(d.store, cfg.Root, d.registration.CheckSession, d.metrics)
	d.assembleAgents()
	d.assembleShares()
	d.assembleHolds()
	d.assembleCutover()
	d.assembleCoordinator()
	d.assembleLeaders()
	d.reconciler = cluster.NewReconciler(d.state, cluster.Options{
		TopicDefaults: cfg.TopicConfig, Store: d.store, Root: cfg.Root,
		Coordinator: d.coordinator, Leaders: d.leaders, Shares: d.shares, Registration: d.registration, Pulse: &d.topicsPulse, Logger: d.log,
		Failures: d.failures,
	})
	d.assembleKafka()
	d.assembleZooKeeper()
	metric.BoolFunc(d.metrics, "ready", "1 while /readyz answers 200, else 0.", func() bool { ready, _ := d.Ready(); return ready })
}

func (d *Daemon) assembleRegistration() {
	cfg := &d.cfg
	d.registration = registration.New(registration.Options{
		BrokerID: cfg.ID, Host: d.advertise.host, Port: d.advertise.port, Record: d.brokerRecord(), SessionTimeout: cfg.SessionTimeout,
		Store: d.store, Root: cfg.Root, Dir: d.dir, Fail: d.fail, Metrics: d.metrics, Logger: d.log, Failures: d.failures,
		ExternalEtcd: len(cfg.Etcd.Endpoints) > 0, ExplicitRoot: cfg.ExplicitRoot,
	})
}

// assembleShares creates the part that delivers records to share groups.
func (d *Daemon) assembleShares() {
	cfg := &d.cfg
	d.shares = delivery.New(delivery.Options{
		BrokerID: cfg.ID, Cluster: d.state, Dialer: d.Dialer(), Settings: d.groupSettings.Delivery,
		Memory:      share.Memory{Used: &d.groupMemory, Limit: cfg.GroupMaxMemoryBytes},
		MaxSessions: int(cfg.GroupShareMaxShareSessions), DeadLetterPrefix: cfg.DeadLetterTopicPrefix,
		CheckSession: d.registration.CheckSession,
		Store:        d.store, Root: cfg.Root, Metrics: d.metrics, Logger: d.log, Failures: d.failures,
	})
}

// assembleCoordinator creates the host of the offsets topic, the coordinators of groups and
// transactions that run on it, and the router of offsets.
func (d *Daemon) assembleCoordinator() {
	cfg := &d.cfg
	d.host = host.New(host.Options{
		BrokerID: cfg.ID, Topic: groupcoord.Topic(cfg.OffsetsTopicPartitions), PreferEtcd: d.prefersEtcd,
		Store: d.store, Root: cfg.Root, Cluster: d.state, Session: d.registration, Logger: d.log,
	})
	order, commits := offsetstore.NewOrder(), offsetstore.NewCounters(d.metrics)
	transactions := groupcoord.Transactions{
		Config:  txn.Config{MaxTimeout: cfg.TransactionMaxTimeout, Expiration: cfg.TransactionalIDExpiration},
		Memory:  &txn.Memory{Limit: cfg.TransactionMaxMemoryBytes},
		Decided: func(ctx context.Context, p int32, t txn.Transaction) { d.transactions.Decided(ctx, p, t) },
	}
	var shareStates share.States
	if d.kafka == nil {
		shareStates = d.shares.States()
	}
	d.coordinator = groupcoord.New(groupcoord.Options{
		BrokerID: cfg.ID, Host: d.host, Holds: d.holds, Gate: d.gate, Order: order, Commits: commits, GroupMemory: &d.groupMemory, ShareStates: shareStates,
		Retention: cfg.OffsetsRetention, RetentionCheck: cfg.OffsetsRetentionCheck,
		CommitTimeout: cfg.OffsetsCommitTimeout, MetadataMaxBytes: cfg.OffsetMetadataMaxBytes,
		Groups: group.Config{MinSessionTimeout: cfg.GroupMinSessionTimeout, MaxSessionTimeout: cfg.GroupMaxSessionTimeout, HidesTopics: cfg.ACLs == access.ModeEnforce,
			InitialRebalanceDelay: cfg.GroupInitialRebalanceDelay, MaxSize: int(cfg.GroupMaxSize), ShareMaxSize: int(cfg.GroupShareMaxSize),
			MaxMemory: cfg.GroupMaxMemoryBytes, Consumer: cfg.consumerConfig()},
		GroupSettings: d.groupSettings.Settings, ShareSettings: d.groupSettings.ShareMembers, DisconnectGrace: d.groupSettings.DisconnectGrace,
		MaxOffsetMemory: coordinatorMemory(), Transactions: transactions,
		EtcdShare: func() int64 { return groupsEtcdShare(d.alarms.Quota()) },
		Store:     d.store, Root: cfg.Root, Cluster: d.state, Session: d.registration, Roster: d.roster,
		GroupMetrics: d.groupMetrics, Guard: d.metrics.Guard, Metrics: d.metrics, Logger: d.log, Failures: d.failures,
	})
	d.offsets = offsetroute.New(offsetroute.Options{
		BrokerID: cfg.ID, Address: d.Address(), Dialer: d.Dialer(), Topic: d.coordinator, InKafka: d.kafka != nil,
		Gate: d.gate, ReadOld: d.oldZooKeeper.Read, Rescue: d.copier.Rescue, Order: order, Commits: commits,
		Store: d.store, Root: cfg.Root, Cluster: d.state, Session: d.registration, Roster: d.roster, Metrics: d.metrics, Logger: d.log,
	})
	d.transactions = txncoord.New(txncoord.Options{
		BrokerID: cfg.ID, Dialer: d.Dialer(), Host: d.host, Shards: d.coordinator, Cluster: d.state, Memory: transactions.Memory,
		ProducerID: d.producerIDs.ProducerID, VerifyCluster: d.registration.VerifyCluster,
		Store: d.store, Root: cfg.Root, Metrics: d.metrics, Logger: d.log, Failures: d.failures,
	})
	d.coordinator.SetRouter(d.offsets)
	d.roster.OnOffsetKey = d.offsets.SawOffsetKey
}

// newWireServer returns a Kafka server whose handlers use the daemon's parts.
func (d *Daemon) newWireServer() *wire.Server {
	cfg := &d.cfg
	_, connections, _ := shareOpenFiles(openFileLimit())
	hooks := d.metrics.Wire.Hooks()
	count := hooks.OnConnect
	hooks.OnConnect = func(remote string) { count(remote); d.offsets.Connected() }
	hooks.OnProducerCutOff = d.noteCutOff
	if d.kafka != nil { // only "muster cutover finish" asks about the clients without drops
		hooks.OnReceive = d.noteRequest
	}
	srv := wire.New(wire.Options{Logger: d.log, Hooks: hooks, MaxConnections: connections,
		MaxRequestMemory: requestMemory(memoryLimit())})
	listen, advertise := d.listenerLists()
	topics := &admin.Service{
		DefaultPartitions: cfg.NumPartitions, TopicDefaults: cfg.TopicConfig,
		Settings: cfg.kafkaSettings(listen, advertise, d.logs.Usage().Path),
		Store:    d.store, Root: cfg.Root, Cluster: d.state, Offsets: d.host, Groups: d.groupSettings,
		CheckSession: d.registration.CheckSession, CheckCapacity: d.logs.CheckCapacity, DiskUsage: d.logs.Usage, Logger: d.log,
	}
	options := d.kafkaOptions(api.Options{
		Self: d.self(), AutoCreateTopics: cfg.AutoCreateTopics, OffsetMetadataMaxBytes: cfg.OffsetMetadataMaxBytes,
		Offsets: d.offsets, Members: d.coordinator, ShareGroups: d.coordinator.ShareGroups(),
		Describer: d.coordinator, Transactions: d.transactions, Shares: d.shares, Locators: api.Locators{Group: d.host, Transaction: d.host, Share: d.shares},
		Access: d.guard.Rights(), AccessEditor: d.accessEditor(),
		Admin: topics, Agents: d.agents,
		Quorum: d.client, Usage: d.metrics.Wire.Usage, SaveClients: d.clients.Save, Drops: d.drops,
		Observer: d.observer, Checkup: selfCheck{d}, Guard: d.metrics.Guard, Logger: d.log,
		OldOwners: survey.NewOwnersDesk(d.store, cfg.Root, cfg.ZooKeeperFrom, d.zooKeeperLogin),
	})
	d.zk.admin = options.Admin
	api.Register(srv, apiCluster{d.state, d.producerIDs, topics}, options)
	return srv
}

// apiCluster joins the parts that implement api.Cluster.
type apiCluster struct {
	*cluster.State
	*admin.ProducerIDs
	topics *admin.Service
}

func (c apiCluster) HasTopic(ctx context.Context, name string) (bool, error) {
	return c.topics.HasTopic(ctx, name)
}

func (c apiCluster) CreateTopic(ctx context.Context, name string) error {
	return c.topics.AutoCreateTopic(ctx, name)
}
