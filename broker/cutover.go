package broker

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-io/muster/broker/internal/copier"
	"github.com/muster-io/muster/broker/internal/cutovercoord"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// assembleCutover creates the parts for --zookeeper-from. A daemon without that flag has them too,
// because its clients must wait while another daemon has it.
func (d *Daemon) assembleCutover() {
	if d.kafka == nil {
		return
	}
	d.gate = cutover.NewGate(d.store, d.cfg.Root)
	dial := func(ctx context.Context) (cutovercoord.ZooKeeper, error) {
		address := d.cfg.ZooKeeperFrom
		if address == "" { // this daemon only reads there, without a login
			address = d.gate.Source()
		}
		if address == "" {
			return nil, errors.New(cutover.NoFlag)
		}
		return cutovercoord.Dial(ctx, address, d.zooKeeperLogin, d.kafka.ID())
	}
	d.oldZooKeeper = cutovercoord.NewReader(dial)
	d.copier = copier.New(copier.Options{
		BrokerID: d.cfg.ID, Kafka: d.kafka, Holds: d.holds, Gate: d.gate,
		Address: d.Address(), Dialer: d.Dialer(), Session: d.registration.Session,
		Store: d.store, ViewStore: &d.copierStore, Root: d.cfg.Root, Logger: d.log,
	})
	d.cutover = cutovercoord.New(cutovercoord.Options{
		ClusterID: d.dir.ClusterID, Fill: d.copier.FillAtTake, Audit: d.copier.Audit, AuditReturn: d.copier.AuditReturn, ClientsAtKafka: d.copier.ClientsAtKafka,
		BrokerID: d.cfg.ID, Address: d.cfg.ZooKeeperFrom, Release: d.releaseHold, Session: d.registration.Session,
		NoteAttempt: d.kafka.NoteAttempt,
		Dial:        dial, Store: d.store, ViewStore: &d.cutoverStore, Root: d.cfg.Root, Metrics: d.metrics, Logger: d.log,
	})
}

// ZooKeeperLogin returns how the daemon logs in to the ZooKeeper of --zookeeper-from, for its web page.
func (d *Daemon) ZooKeeperLogin() oldzk.Login { return d.zooKeeperLogin }

// openCutover runs before the daemon registers, so that no client of it can start too early.
func (d *Daemon) openCutover(ctx context.Context) error {
	if d.kafka == nil {
		return nil
	}
	d.cutoverStore.Store, d.copierStore.Store = d.store, d.store
	if d.server != nil {
		d.cutoverStore.Store = d.server.Filtered(d.store, cutovercoord.Keep(d.cfg.Root))
		d.copierStore.Store = d.server.Filtered(d.store, copier.Keep(d.cfg.Root))
	}
	if d.cfg.needsOrigin() {
		if err := d.registration.CheckOrigin(ctx); err != nil {
			return err
		}
	}
	if err := d.cutover.Announce(ctx); err != nil {
		return err
	}
	if d.cfg.toldOrigin || d.cfg.ZooKeeperListen != "" { // not before Announce, which refuses a wrong address
		if err := d.registration.RememberOrigin(ctx); err != nil {
			return err
		}
	}
	run, err := d.gate.Open(ctx, registry.ViewOptions{Stall: d.cfg.SessionTimeout / 2, Logger: d.log})
	if err == nil {
		d.work.Go(func() { run(d.ctx) })
		d.work.Go(func() { d.oldZooKeeper.Run(d.ctx) })
	}
	return err
}

// releaseHold asks a group's coordinator to leave the group in Kafka.
func (d *Daemon) releaseHold(ctx context.Context, group string) error {
	ctx, cancel := context.WithTimeout(ctx, 2*d.cfg.OffsetsCommitTimeout)
	defer cancel()
	daemons, err := groupapi.Open(d.Dialer(), d.Address())
	if err != nil {
		return err
	}
	defer daemons.Close()
	holds, err := daemons.Holds(ctx, group)
	switch hold := holds[group]; {
	case err != nil:
	case hold.Held:
		_, err = daemons.Release(ctx, group)
	case hold.Passing:
		err = errors.New(hold.Problem)
	}
	if err != nil {
		return fmt.Errorf("release the group in Kafka: %w", err)
	}
	return nil
}
