package broker

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// zooKeeperWire is what a daemon has with --zookeeper-listen, and zero without it.
type zooKeeperWire struct {
	listener     net.Listener
	stopRefusing func()
	server       *zookeeper.Server

	// These are set before the server serves.
	maxTreeBytes int64
	admin        api.Admin

	// connectZooKeeper sets these.
	store connectedStore
	quota func(context.Context) (int64, error) // of etcd
	renew func(context.Context, registry.LeaseID) error
}

// ZooKeeperAddress returns where the daemon listens for ZooKeeper clients, or "" if it does not.
func (d *Daemon) ZooKeeperAddress() string {
	if d.zk.listener == nil {
		return ""
	}
	host, _, _ := parseAddress(d.cfg.ZooKeeperListen, defaultZooKeeperPort) // the listener calls 0.0.0.0 [::]
	return JoinAddress(host, int32(d.zk.listener.Addr().(*net.TCPAddr).Port))
}

// listenZooKeeper takes the port early, so that a port in use ends the start at once.
func (d *Daemon) listenZooKeeper() error {
	if d.cfg.ZooKeeperListen == "" {
		if len(d.cfg.ZooKeeperAllow) > 0 {
			d.log.Warn("--zookeeper-allow has no effect without --zookeeper-listen")
		}
		return nil
	}
	host, port, _ := parseAddress(d.cfg.ZooKeeperListen, defaultZooKeeperPort) // checked before
	ln, err := d.openListener("--zookeeper-listen", host, port)
	if err != nil {
		return err
	}
	d.zk.listener = ln
	d.zk.stopRefusing = refuseClients(ln.(*forksafe.Listener))
	d.undo = append(d.undo, func() error {
		d.zk.stopRefusing()
		return closeListener(ln)
	})
	return nil
}

// refuseClients closes each new connection until stop is called. A client that waited in
// the backlog during a long start would lose its session instead of trying another daemon.
func refuseClients(ln *forksafe.Listener) (stop func()) {
	var refusing sync.WaitGroup
	refusing.Go(func() {
		for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
			_ = c.Close()
		}
	})
	return func() {
		_ = ln.SetDeadline(time.Unix(1, 0)) // fails only if ln is closed
		refusing.Wait()
		_ = ln.SetDeadline(time.Time{})
	}
}

func (d *Daemon) assembleZooKeeper() {
	if d.zk.listener == nil {
		return
	}
	otherBytes := int64(defaultOtherZooKeeperBytes)
	if d.cfg.ZooKeeperMaxBytes != 0 {
		otherBytes = 0
	}
	var gate zookeeper.Cutover
	var kafka zookeeper.Upstream
	if d.gate != nil {
		gate, kafka = d.gate, d.copier
	}
	d.zk.server = zookeeper.New(zookeeper.Options{
		BrokerID: d.cfg.ID, Store: &d.zk.store, Root: d.cfg.Root, MaxTxnOps: d.cfg.maxTxnOps(), Allow: d.cfg.ZooKeeperAllow,
		Renew:          func(ctx context.Context, id registry.LeaseID) error { return d.zk.renew(ctx, id) },
		Lease:          d.registration.Lease,
		MaxConnections: func() int { return d.logs.SpareFiles() },
		MaxTreeBytes:   func() int64 { return d.zk.maxTreeBytes },
		Access:         d.guard.Authorizer(),
		MaxOtherBytes:  otherBytes,
		Memory:         memoryLimit(),
		CreateTopic:    d.zk.createTopic,
		KafkaSettings:  d.kafkaTopicSettings,
		Offsets:        d.offsets, Cutover: gate, Upstream: kafka, Mode: d.zooKeeperMode, Metrics: d.metrics, Logger: d.log,
		ReadOld: d.oldZooKeeper.Read, ReadOldUnrooted: d.oldZooKeeper.ReadUnrooted,
	})
}

func (w *zooKeeperWire) createTopic(ctx context.Context, t zookeeper.NewTopic) error {
	_, err := w.admin.CreateTopic(ctx, api.NewTopic{Name: t.Name, Partitions: t.Partitions, ReplicationFactor: t.ReplicationFactor, Config: t.Settings})
	return err
}

func (d *Daemon) kafkaTopicSettings(ctx context.Context, topic string) (map[string]string, error) {
	if d.kafka == nil {
		return nil, errors.New("the topic is in Kafka, but the daemon has no --kafka")
	}
	s := d.kafka.Settings(ctx, topic)[topic]
	return s.Overrides, s.Err
}

func (w *zooKeeperWire) connections() int {
	if w.server == nil {
		return 0
	}
	return w.server.Connections()
}

func (w *zooKeeperWire) piggyback(to registry.Store, maxOps int) (registry.Txn, func(int64)) {
	if w.server == nil {
		return registry.Txn{}, nil
	}
	return w.server.Piggyback(to, maxOps)
}

// zooKeeperMode returns the embedded etcd's role in ZooKeeper's terms.
func (d *Daemon) zooKeeperMode() string {
	switch {
	case d.server == nil || d.server.Alone():
		return "standalone"
	case d.server.IsLeader():
		return "leader"
	}
	return "follower"
}

// connectZooKeeper gives the wire the shortest ways to etcd.
func (d *Daemon) connectZooKeeper(client *etcdclient.Store) {
	if d.zk.server == nil {
		return
	}
	d.zk.quota = func(ctx context.Context) (int64, error) {
		health, err := client.Health(ctx, d.cfg.Root)
		return health.Quota, err
	}
	if d.server == nil {
		d.zk.store.Store, d.zk.renew = d.store, client.Renew
		return
	}
	d.zk.store.Store = d.server.Filtered(d.shortcut(), zookeeper.Keep(d.cfg.Root))
	d.zk.renew = func(ctx context.Context, id registry.LeaseID) error { return d.server.Renew(ctx, client, id) }
	if d.server.Alone() {
		d.work.Go(d.holdZooKeeperSessions)
	}
}

// holdInterval is short compared with the shortest session timeout, 4 s.
const holdInterval = 500 * time.Millisecond

// holdZooKeeperSessions renews the sessions of this daemon's clients until they can
// reconnect. Their leases run from the start of the embedded etcd, and the recovery of the
// logs may take longer than they last.
func (d *Daemon) holdZooKeeperSessions() {
	ctx, cancel := context.WithTimeout(d.ctx, startLimit)
	defer cancel()
	sessions, _, err := registry.List(ctx, d.store, keys.ZooKeeperPrefix(d.cfg.Root)+keys.ZooKeeperSessionsDir+"/", 0)
	if err != nil {
		return // the start reports what is wrong with etcd
	}
	for pause.Sleep(ctx, holdInterval) {
		select {
		case <-d.zk.server.Ready():
			return
		default:
		}
		var renewals sync.WaitGroup
		for _, kv := range sessions {
			var r keys.ZooKeeperSessionRecord
			if json.Unmarshal(kv.Value, &r) == nil && r.Broker == d.cfg.ID {
				renewals.Go(func() { _ = d.zk.renew(ctx, kv.Lease) })
			}
		}
		renewals.Wait()
	}
}

// serveZooKeeper returns when clients can connect. The wire starts after the broker has
// registered and ends with d.ctx, before it unregisters: a consumer of Kafka 0.8 that
// rebalances while it finds no broker stops reading.
func (d *Daemon) serveZooKeeper(ctx context.Context) error {
	if d.zk.server == nil {
		return nil
	}
	d.phase.enter(stepZooKeeper)
	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	quota, err := d.zk.quota(ctx)
	if err != nil {
		d.log.Warn("the limit of the ZooKeeper tree assumes etcd's default quota", "error", err)
	}
	d.zk.maxTreeBytes = cmp.Or(d.cfg.ZooKeeperMaxBytes, defaultZooKeeperBytes(memoryLimit(), quota))
	d.zk.stopRefusing()
	d.work.Go(func() {
		if err := d.zk.server.Serve(d.ctx, d.zk.listener); err != nil && d.ctx.Err() == nil {
			d.fail(fmt.Errorf("serve ZooKeeper clients: %w", err))
		}
	})
	select {
	case <-d.zk.server.Ready():
		d.log.Info("serving ZooKeeper clients", "listen", d.ZooKeeperAddress(), "allow", d.cfg.ZooKeeperAllow, "chroot", d.cfg.Root.Key("/"),
			"max_bytes", d.zk.maxTreeBytes)
		return nil
	case err := <-d.failed:
		return err
	case <-ctx.Done():
		return fmt.Errorf("load the tree for --zookeeper-listen: %w", ctx.Err())
	}
}

func (d *Daemon) checkZooKeeper() Check {
	if !d.zk.server.Serving() {
		return Check{Name: "zookeeper", Reason: "refuses clients until the registry answers"}
	}
	return Check{Name: "zookeeper", OK: true, Reason: "serving at " + d.ZooKeeperAddress()}
}
