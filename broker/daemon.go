// Package broker is not for users: it is the daemon, and a test can start one with broker/brokertest.
// It checks the configuration, assembles the parts below broker/internal, and starts and stops them in
// order. No part refers back to this package. docs/architecture.md describes the parts.
package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/admin"
	"github.com/muster-io/muster/broker/internal/alarms"
	"github.com/muster-io/muster/broker/internal/backups"
	"github.com/muster-io/muster/broker/internal/catalog"
	"github.com/muster-io/muster/broker/internal/clients"
	"github.com/muster-io/muster/broker/internal/cluster"
	"github.com/muster-io/muster/broker/internal/coord/groupcoord"
	"github.com/muster-io/muster/broker/internal/coord/groupmetrics"
	"github.com/muster-io/muster/broker/internal/coord/groupsettings"
	"github.com/muster-io/muster/broker/internal/coord/host"
	"github.com/muster-io/muster/broker/internal/coord/leaders"
	"github.com/muster-io/muster/broker/internal/coord/offsetroute"
	"github.com/muster-io/muster/broker/internal/coord/txncoord"
	"github.com/muster-io/muster/broker/internal/copier"
	"github.com/muster-io/muster/broker/internal/cutovercoord"
	"github.com/muster-io/muster/broker/internal/datadir"
	"github.com/muster-io/muster/broker/internal/disk"
	"github.com/muster-io/muster/broker/internal/drops"
	"github.com/muster-io/muster/broker/internal/guard"
	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/broker/internal/lostlogs"
	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/broker/internal/share/delivery"
	"github.com/muster-io/muster/broker/internal/telemetry"
	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/broker/internal/upstream/fetchcache"
	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/broker/internal/upstream/mirror"
	"github.com/muster-io/muster/broker/internal/upstream/produce"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access/audit"
	"github.com/muster-io/muster/internal/agent"
	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/internal/base/monitor"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcd"
	"github.com/muster-io/muster/registry/etcdclient"
)

// Daemon is a running broker. Use Start, and Close it.
type Daemon struct {
	cfg       Config
	log       *slog.Logger
	dir       *datadir.Dir
	listener  net.Listener
	advertise address
	listeners listeners         // besides that one
	anyPorts  bool              // CheckStart leaves the right ports to the running daemon
	server    *etcd.Server      // nil with an external etcd
	client    *etcdclient.Store // below store, whose wrappers hide what only etcd can tell
	store     *connectedStore
	direct    registry.Store // the embedded etcd without a connection, or nil
	view      *registry.View
	dialer    groupapi.Dialer
	dial      func(context.Context, string) (net.Conn, error) // replaces TCP in tests
	statDisk  func(path string) (total, free int64)           // replaces diskspace.Stat in tests

	agents       *agent.Desk        // nil with noDeathwatch
	deathwatch   *deathwatch.Server // likewise, and until the daemon serves it
	noDeathwatch bool               // simulations have no sockets

	guard         *guard.Guard
	confirmer     *guard.Confirmer
	certificates  *guard.Certificates // nil without TLS
	expiries      *expiries
	disk          *disk.Budget
	alarms        *alarms.Monitor
	backups       *backups.Keeper
	registration  *registration.Registration
	logs          *logs.Manager
	failures      *retrylog.Tracker // of the work on the disk and in etcd; the upstream cluster has its own
	clients       *clients.Keeper
	drops         *drops.Table
	state         *cluster.State
	groupSettings *groupsettings.Table
	host          *host.Host // of the offsets topic
	coordinator   *groupcoord.Manager
	offsets       *offsetroute.Router
	transactions  *txncoord.Coordinator
	shares        *delivery.Service
	groupMemory   atomic.Int64 // of coordinator and shares
	leaders       *leaders.Leaders
	reconciler    *cluster.Reconciler
	producerIDs   *admin.ProducerIDs
	rosterStore   connectedStore
	roster        *follower.Roster
	observer      *groups.Observer
	groupMetrics  *groupmetrics.Collector
	metrics       *telemetry.Metrics

	// These are nil without --kafka.
	kafka          *upstream.Cluster
	mirror         *mirror.Mirror
	lanes          *produce.Lanes
	windows        *fetchcache.Cache
	holds          *holds.Holds
	gate           *cutover.Gate
	cutover        *cutovercoord.Coordinator
	oldZooKeeper   *cutovercoord.Reader
	cutoverStore   connectedStore
	copier         *copier.Copier
	copierStore    connectedStore
	zooKeeperLogin oldzk.Login

	wire        *wire.Server
	zk          zooKeeperWire
	serving     atomic.Bool   // the wire takes connections
	topicsPulse monitor.Pulse // of the reconciler
	phase       phase
	http        net.Listener // nil without --http

	ctx     context.Context
	cancel  context.CancelFunc
	work    sync.WaitGroup
	failed  chan error
	failure atomic.Pointer[error] // the first that was sent there
	undo    []func() error        // what Start did, in order; Close goes backwards
}

const (
	// startLimit bounds each attempt at a step of a start that calls the registry. The wait for an
	// embedded etcd's quorum has no limit, because the other members may start much later.
	startLimit = 2 * time.Minute
	// quorumSaid is how often Config.Waiting hears of that wait.
	quorumSaid = 5 * time.Second
	// drainLimit is how long a stop waits for requests in progress.
	drainLimit = 5 * time.Second
	// dismissLimit is how long a stop with --kafka waits for old producers before that. Kafka
	// takes up to 10 s to replace a leader that was killed.
	dismissLimit = 12 * time.Second
)

// Start brings a daemon up; when it returns, clients can connect. Every error
// says what to do about it. While etcd has an alarm, Start waits until that or ctx ends.
// It waits for the quorum of an embedded etcd likewise, and tells Config.Waiting of both waits.
// If Config.ACLs is not "enforce", it also waits while the cluster has recorded that mode.
// It also waits up to a minute for the other members of an embedded etcd to reach this one.
// Listen and the addresses of the embedded etcd have the defaults of their flags.
func Start(ctx context.Context, cfg Config) (_ *Daemon, err error) {
	listen, advertise, err := cfg.check()
	if err != nil {
		return nil, err
	}
	d := newDaemon(cfg)
	defer func() {
		if err != nil {
			err = errors.Join(err, d.Close())
		}
	}()
	d.phase.enter(stepDataDir)
	if d.dir, err = datadir.Open(ctx, cfg.DataDir, cfg.ID); err != nil {
		return nil, err
	}
	d.undo = append(d.undo, d.dir.Close)
	d.phase.enter(stepListen)
	if err = d.listen(listen, advertise); err != nil {
		return nil, err
	}
	d.metrics = telemetry.New(d.log)
	if err = d.connectKafka(ctx); err != nil {
		return nil, err
	}
	d.assemble()
	if err = d.serveProfiles(); err != nil {
		return nil, err
	}
	if err = d.serveHTTP(); err != nil {
		return nil, err
	}
	if err = d.openRegistry(ctx); err != nil {
		return nil, err
	}
	if err = d.runParts(ctx); err != nil {
		return nil, err
	}
	return d, nil
}

func newDaemon(cfg Config) *Daemon {
	d := &Daemon{cfg: cfg, log: cfg.Logger.With("broker", cfg.ID), failed: make(chan error, 1)}
	d.ctx, d.cancel = context.WithCancel(context.Background())
	return d
}

// runParts registers an assembled daemon, starts its parts in order, and serves clients. The
// simulations call it too, with a registry and a listener in memory.
func (d *Daemon) runParts(ctx context.Context) (err error) {
	d.phase.enter(stepIdentify)
	if err = d.retryStep(ctx, func(ctx context.Context) error { return d.cfg.Root.Check(ctx, d.store, d.log) }); err != nil {
		return err
	}
	if err = d.retryStep(ctx, d.registration.Identify); err != nil {
		return err
	}
	if err = d.checkEtcdLimits(ctx); err != nil {
		return err
	}
	if err = d.retryStep(ctx, d.checkKafkaCluster); err != nil {
		return err
	}
	if err = d.retryStep(ctx, d.openCutover); err != nil {
		return err
	}
	d.phase.enter(stepRegister)
	if err = d.openGuard(ctx); err != nil {
		return err
	}
	keeper, err := d.awaitEnforcement(ctx)
	if err != nil {
		return err
	}
	if err = d.retryStep(ctx, d.registration.Register); err != nil {
		return err
	}
	if err = d.keepEnforcement(ctx, keeper); err != nil {
		return errors.Join(err, d.registration.Close())
	}
	d.disk.Refill() // not earlier, so that a refused start leaves no reserve behind
	d.work.Go(func() { d.disk.Run(d.ctx) })
	d.undo = append(d.undo, d.confirmer.Close)
	if err = d.retryStep(ctx, d.confirmer.Start); err != nil {
		return errors.Join(err, d.registration.Close())
	}
	d.phase.enter(stepTopics)
	if err = d.loadTopics(ctx); err != nil {
		return errors.Join(err, d.registration.Close())
	}
	d.undo = append(d.undo, d.registration.Close) // unregister before the logs close
	marker := d.newMarker()
	d.phase.enter(stepServe)
	if err = d.serveDeathwatch(); err != nil {
		return err
	}
	d.registration.Pulse.Beat()
	d.work.Go(func() { d.registration.Run(d.ctx) })
	d.work.Go(func() { d.coordinator.Run(d.ctx) })
	d.work.Go(func() { d.shares.Run(d.ctx) })
	d.work.Go(func() { d.offsets.Run(d.ctx, d.direct, d.server.Alone) })
	d.work.Go(func() { d.leaders.Run(d.ctx, d.direct) })
	if err = d.startKafka(ctx); err != nil {
		return err
	}
	d.work.Go(d.runBackups)
	d.work.Go(func() { d.clients.Run(d.ctx) })
	d.serve()
	d.logListeners()
	d.work.Go(d.observe)
	d.work.Go(func() { marker.Run(d.ctx) })
	d.work.Go(func() { marker.CheckEnds(d.ctx) })
	if err = d.serveZooKeeper(ctx); err != nil {
		return err
	}
	if err = d.awaitPeers(ctx, d.server.OneWayPeers); err != nil {
		return err
	}
	marker.Await(ctx)
	d.phase.enter(stepServing)
	d.logReady()
	return nil
}

// newMarker must be called when the logs are open, and before anything is served.
func (d *Daemon) newMarker() *lostlogs.Marker {
	now := func() lostlogs.Start { return lostlogs.Start{Revision: d.view.Revision(), Time: time.Now()} }
	return &lostlogs.Marker{
		Logs: d.logs, Store: d.store, Root: d.cfg.Root, Dialer: d.Dialer(), Logger: d.log, Failures: d.failures,
		Start: now(), Now: now,
		HasTopic: func(id uuid.UUID) bool {
			_, ok := d.state.Snapshot().Topics.ByID(id)
			return ok
		},
	}
}

// openRegistry starts the embedded etcd, or finds the external one.
func (d *Daemon) openRegistry(ctx context.Context) error {
	o := d.cfg.Etcd
	o.Logger = d.log
	o.DialTimeout = cmp.Or(o.DialTimeout, etcdclient.BriefDialTimeout)
	var isLeader func() bool
	if len(o.Endpoints) == 0 {
		d.phase.enter(stepEtcd)
		server, err := d.startEtcd(ctx)
		if err != nil {
			return err
		}
		d.server, isLeader = server, server.IsLeader
		d.undo = append(d.undo, func() error {
			server.Close()
			if d.disk.Full() {
				d.disk.Refill() // etcd has freed space that its next start needs
			}
			return nil
		})
		d.work.Go(func() {
			select {
			case <-server.Stopped():
				d.fail(fmt.Errorf("embedded etcd has stopped; if the cluster has removed this member, it can join again once %s is moved away", d.dir.Etcd()))
			case err, failed := <-server.Err():
				if failed {
					d.fail(fmt.Errorf("embedded etcd failed: %w", err))
				}
			case <-d.ctx.Done():
			}
		})
		o = server.Reach(o)
	}
	d.phase.enter(stepConnect)
	store, err := etcdclient.Open(ctx, o)
	// To give up on the embedded member would stop it, and take its vote from a cluster that is slow or lacks a leader.
	for d.server != nil && (errors.Is(err, registry.ErrSlow) || errors.Is(err, registry.ErrNoLeader)) && ctx.Err() == nil {
		d.log.Warn("start waits for the embedded etcd", "error", err)
		if d.cfg.Waiting != nil {
			d.cfg.Waiting(err)
		}
		o.DialTimeout = max(o.DialTimeout, startLimit)
		store, err = etcdclient.Open(ctx, o)
	}
	if err != nil {
		return err
	}
	d.client, d.store.Store = store, registry.Measured(store, d.metrics.StoreCall)
	d.rosterStore.Store = d.store
	if d.server != nil {
		d.rosterStore.Store = d.server.Filtered(d.store, d.roster.Keep())
	}
	d.undo = append(d.undo, store.Close)
	d.work.Go(func() { d.alarms.Run(d.ctx, store, isLeader) })
	if d.server != nil && o.User == "" { // direct calls carry no credentials
		d.direct = registry.Measured(d.server.Direct(store), d.metrics.StoreCall)
	}
	d.connectZooKeeper(store)
	return nil
}

// startEtcd keeps the directory of one cluster from joining the etcd of another. It also
// reports the wait for the other members, so that a supervisor does not end a start that only they delay.
func (d *Daemon) startEtcd(ctx context.Context) (*etcd.Server, error) {
	o := d.cfg.etcdServer(d.dir)
	o.Reserve = d.disk
	o.Logger = d.log
	o.Rights = d.guard
	o.WaitsToJoin = d.phase.explain
	o.ClusterKey = d.cfg.Root.ClusterID()
	known := d.dir.ClusterID() != ""
	if known {
		o.CheckCluster = d.dir.CheckCluster
	}
	hasOthers := strings.Contains(d.cfg.EtcdInitialCluster, ",")
	if hasOthers {
		const usual = "etcd is starting, and needs most members of its cluster: start them, and see that they reach each other"
		d.phase.explain(usual)
		o.WaitsToJoin = func(reason string) { d.phase.explain(cmp.Or(reason, usual)) }
	}
	if hasOthers && d.cfg.Waiting != nil {
		stop := d.reportQuorumWait(ctx)
		defer stop()
	}
	return etcd.Start(ctx, o, known, d.cfg.Etcd)
}

// reportQuorumWait calls Config.Waiting until stop, with the reason that /readyz gives.
func (d *Daemon) reportQuorumWait(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var reporter sync.WaitGroup
	reporter.Go(func() {
		for pause.Sleep(ctx, quorumSaid) {
			d.cfg.Waiting(errors.New(d.phase.explanation()))
		}
	})
	return func() {
		cancel()
		reporter.Wait()
	}
}

// checkEtcdLimits refuses an external etcd that takes smaller transactions than the daemon sends.
func (d *Daemon) checkEtcdLimits(ctx context.Context) error {
	if len(d.cfg.Etcd.Endpoints) == 0 {
		return nil
	}
	err := d.client.CheckLimits(ctx, d.cfg.Root)
	if err == nil || errors.Is(err, registry.ErrTxnLimit) {
		return err
	}
	d.log.Warn("cannot test etcd's limits", "error", err) // the next step waits for etcd
	return nil
}

func (d *Daemon) fail(err error) {
	d.failure.CompareAndSwap(nil, &err)
	select {
	case d.failed <- err:
	default:
	}
}

// retryStep repeats an idempotent step of the start while its outcome is unknown: etcd
// members that start together often change their leader once more. It also waits out an
// alarm or a lost quorum, without a limit, because the repair needs the embedded etcd.
func (d *Daemon) retryStep(ctx context.Context, step func(context.Context) error) error {
	deadline, said := time.Now().Add(startLimit), ""
	for {
		limited, cancel := context.WithDeadline(ctx, deadline)
		err := step(limited)
		cancel()
		var waits string
		switch {
		case errors.Is(err, etcdclient.ErrNoSpace) || errors.Is(err, etcdclient.ErrCorrupt) || d.awaitsRestore(err):
			waits = "start waits until the registry accepts writes"
		case errors.Is(err, etcdclient.ErrUnknown) && time.Now().Before(deadline):
			d.log.Warn("start was interrupted, trying again", "error", err)
		case etcdStoodStill(err) && ctx.Err() == nil:
			waits = "start waits until etcd answers again"
			d.phase.explain(err.Error())
		default:
			d.phase.explain("")
			return err
		}
		delay := startRetry
		if waits != "" {
			if waits != said {
				d.log.Warn(waits, "error", err)
			}
			if d.cfg.Waiting != nil {
				d.cfg.Waiting(err)
			}
			deadline, said, delay = time.Now().Add(startLimit), waits, alarmRetry
		}
		if !pause.Sleep(ctx, delay) {
			return err
		}
	}
}

// etcdStoodStill reports whether etcd has not served a call in time, or not for as long as a new session lasts.
func etcdStoodStill(err error) bool {
	causes := []error{etcdclient.ErrNoQuorum, registry.ErrSlow, registry.ErrSessionExpired, registry.ErrLeaseGone, registry.ErrLeaseNotFound}
	return slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) })
}

const startRetry, alarmRetry = 200 * time.Millisecond, time.Second

// loadTopics opens the partitions of this daemon and follows the registry from then on.
func (d *Daemon) loadTopics(ctx context.Context) error {
	follow := func(now registry.Snapshot, events []registry.Event) {
		if d.registration.Restored(now) { // clients must not hear that all topics are gone
			d.fail(ErrRestored)
			return
		}
		audit.LogCommands(d.log, d.cfg.Root, events)
		d.groupSettings.Apply(now, events)
		d.reconciler.Enqueue(now, events)
	}
	prefixes := append(catalog.Prefixes(d.cfg.Root), d.cfg.Root.GroupConfigs(), d.cfg.Root.ClusterID(), audit.Key(d.cfg.Root))
	if d.listeners.any(protocol.usesTLS) {
		prefixes = append(prefixes, daemons.Prefix(d.cfg.Root)) // for otherDaemonAt
	}
	var view *registry.View
	err := d.retryStep(ctx, func(ctx context.Context) (err error) {
		options := registry.ViewOptions{Stall: d.cfg.SessionTimeout / 2, Listener: d.metrics.ViewEvent, Logger: d.log}
		view, err = registry.OpenView(ctx, d.store, prefixes, options, follow)
		return err
	})
	if err != nil {
		return err
	}
	d.view = view
	d.registration.SetView(view)
	d.undo = append(d.undo, func() error {
		view.Close()
		d.offsets.Close()
		d.coordinator.Close() // before the logs that it uses
		d.transactions.Close()
		d.shares.Close()
		return d.logs.Close()
	})
	metric.GaugeFunc(d.metrics, "view_lag_seconds", "Time since the registry last confirmed the view of brokers and topics.",
		func() float64 { return view.Heard().Seconds() })
	metric.GaugeFunc(d.metrics, "view_revision", "Latest revision of the registry that the daemon has applied.", view.Revision)
	if err := d.reconciler.Load(ctx, d.dir.ClusterID()); err != nil {
		return err
	}
	d.work.Go(func() { d.reconciler.Run(d.ctx, view.Trouble()) })
	d.work.Go(func() { d.logs.Run(d.ctx) })
	if d.server != nil {
		d.work.Go(func() { d.server.WatchBacklog(d.ctx, view.Revision) })
	}
	d.roster.Lags = d.server.Lags
	d.roster.TimesLagged = d.server.TimesLagged
	d.work.Go(func() { d.roster.Run(d.ctx) })
	if d.cfg.HTTP != "" { // /metrics counts rebalances from the start
		d.roster.Start()
	}
	return nil
}

func (d *Daemon) serve() {
	d.wire = d.newWireServer()
	d.serving.Store(true)
	for _, l := range d.allListeners() {
		e := d.endpoint(l)
		d.work.Go(func() {
			defer d.serving.Store(false)
			if err := d.wire.ServeEndpoint(d.ctx, l.socket, e); err != nil && d.ctx.Err() == nil {
				d.fail(fmt.Errorf("serve Kafka clients: %w", err))
			}
		})
	}
	d.work.Go(func() { d.guard.Run(d.ctx, d.wire.CloseRevoked) })
	d.work.Go(func() { d.confirmer.Run(d.ctx, d.wire.CloseRevoked) })
	d.undo = append(d.undo, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), drainLimit)
		defer cancel()
		return d.wire.Shutdown(ctx)
	})
}

// Address is where clients connect: host and port as advertised.
func (d *Daemon) Address() string { return JoinAddress(d.advertise.host, d.advertise.port) }

// EtcdEndpoints is where the registry is.
func (d *Daemon) EtcdEndpoints() []string {
	if d.server != nil {
		return []string{d.server.Endpoint}
	}
	return d.cfg.Etcd.Endpoints
}

// Failed receives an error if the daemon cannot go on; Close it then.
func (d *Daemon) Failed() <-chan error { return d.failed }

// Close stops the daemon. While it still serves, it hands the lead of etcd and its partitions
// in etcd to other daemons, and with --kafka its producers too. It then answers what is under
// way, takes its keys out of the registry, closes its logs, and only then its etcd.
func (d *Daemon) Close() error {
	d.phase.enter(stepStopping)
	var errs []error
	stop := func() {
		if n := len(d.undo); n > 0 {
			f := d.undo[n-1]
			d.undo = d.undo[:n-1]
			if err := f(); err != nil {
				errs = append(errs, err)
			}
		}
	}
	if d.wire != nil {
		if d.server != nil {
			d.server.HandOver(d.ctx)
		}
		d.leaders.Leave(d.ctx)
		if d.kafka != nil { // any other daemon can take the producers
			ctx, cancel := context.WithTimeout(d.ctx, dismissLimit)
			d.wire.DismissProducers(ctx)
			cancel()
		}
		stop() // requests under way still need everything else
		d.drainLanes()
	}
	d.cancel()
	d.work.Wait()
	for len(d.undo) > 0 {
		stop()
	}
	return errors.Join(errs...)
}
