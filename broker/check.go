package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/muster-io/muster/broker/internal/cutovercoord"
	"github.com/muster-io/muster/broker/internal/datadir"
	"github.com/muster-io/muster/broker/internal/enforcement"
	"github.com/muster-io/muster/broker/internal/telemetry"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/registry/etcd"
	"github.com/muster-io/muster/registry/etcdclient"
)

// A Checked says what CheckStart has found, and so what it could not check.
type Checked struct {
	IsNew bool // no daemon has run in the data directory
	// Runs says that a daemon has the data directory. Its ports and etcd's files are then not checked.
	Runs bool
	// SawRegistry is false if the registry is that of the stopped daemon.
	SawRegistry bool
}

// CheckStart returns the error with which [Start] would refuse cfg, or for which it would wait for an operator.
// It changes nothing, and works beside the running daemon. Its steps are those of Start, in the same order.
func CheckStart(ctx context.Context, cfg Config) (c Checked, err error) {
	listen, advertise, err := cfg.check()
	if err != nil {
		return c, err
	}
	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	d := newDaemon(cfg)
	defer func() { err = errors.Join(err, d.Close()) }()
	if d.dir, c.Runs, err = datadir.Inspect(cfg.DataDir, cfg.ID); err != nil {
		return c, err
	}
	c.IsNew, d.anyPorts = d.dir.ClusterID() == "", c.Runs
	d.metrics = telemetry.New(d.log)
	if err = d.listen(listen, advertise); err != nil {
		return c, err
	}
	if err = d.connectKafka(ctx); err != nil {
		return c, err
	}
	for _, open := range []func() (net.Listener, error){d.listenForProfiles, d.listenForHTTP} {
		ln, err := open()
		if err != nil {
			return c, err
		}
		if ln != nil {
			d.undo = append(d.undo, ln.Close)
		}
	}
	d.store = &connectedStore{}
	d.assembleGuard()
	d.assembleRegistration()
	if err = d.checkEtcd(ctx, c.Runs); err != nil || d.client == nil {
		return c, err
	}
	c.SawRegistry = true
	return c, d.checkRegistry(ctx)
}

// checkEtcd also connects to the registry, unless that is in the stopped daemon.
func (d *Daemon) checkEtcd(ctx context.Context, runs bool) (err error) {
	server, client := d.cfg.etcdServer(d.dir), d.cfg.Etcd
	server.Rights = d.guard
	embedded := len(client.Endpoints) == 0
	if embedded {
		if client, err = etcd.CheckSettings(server, d.dir.ClusterID() != "", client); err != nil {
			return err
		}
		if !runs {
			return etcd.CheckStopped(server)
		}
	}
	client.Logger = d.log
	client.DialTimeout = cmp.Or(client.DialTimeout, etcdclient.BriefDialTimeout)
	store, err := etcdclient.Open(ctx, client)
	if err != nil && embedded {
		return fmt.Errorf("cannot tell whether a start would be refused, because the running daemon's etcd does not answer with these settings: %w", err)
	}
	if err != nil {
		return err
	}
	d.client, d.store.Store = store, store
	d.undo = append(d.undo, store.Close)
	if !embedded {
		return d.checkEtcdLimits(ctx)
	}
	members, err := store.Members(ctx)
	return cmp.Or(err, etcd.CheckSize(server, members))
}

func (d *Daemon) checkRegistry(ctx context.Context) error {
	if err := d.cfg.Root.Check(ctx, d.store, d.log); err != nil {
		return err
	}
	var reached string
	if d.kafka != nil {
		reached = d.kafka.ID()
	}
	if err := d.registration.Check(ctx, d.kafka != nil, reached); err != nil {
		return err
	}
	if err := d.checkCutover(ctx, reached); err != nil {
		return err
	}
	keeper, err := enforcement.Open(ctx, d.enforcementOptions())
	if err != nil {
		return err
	}
	d.undo = append(d.undo, keeper.Close)
	return keeper.Refusal()
}

// checkCutover has the refusals of openCutover.
func (d *Daemon) checkCutover(ctx context.Context, kafkaID string) error {
	if d.kafka == nil {
		return nil
	}
	if d.cfg.needsOrigin() {
		if err := d.registration.CheckOrigin(ctx); err != nil {
			return err
		}
	}
	estate, err := cutover.Read(ctx, d.store, d.cfg.Root)
	if isNew := d.cfg.ZooKeeperFrom != "" && estate.Sources[d.cfg.ID] != d.cfg.ZooKeeperFrom; err != nil || !isNew {
		return err
	}
	session, err := cutovercoord.Dial(ctx, d.cfg.ZooKeeperFrom, d.zooKeeperLogin, kafkaID)
	if err != nil {
		return fmt.Errorf("--zookeeper-from: %w", err)
	}
	session.Close()
	return nil
}
