package broker

import (
	"context"
	"fmt"

	"github.com/muster-io/muster/broker/internal/enforcement"
	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/base/monitor"
)

// admitsNetwork reports whether everybody who reaches a listener from another host gets in without a login.
// Only the socket tells what a host's name stands for.
func (d *Daemon) admitsNetwork(l *listener) bool {
	return !l.protocol.authenticates() && !monitor.IsLoopback(l.socket) && len(d.cfg.ListenAllow) == 0
}

// checkOpening keeps a listener from opening by omission. The start fails instead of refusing the
// clients, because a producer with acks=0 would not notice a refusal.
func (d *Daemon) checkOpening(flag string, l *listener) error {
	if d.cfg.ACLs != "" || !d.admitsNetwork(l) {
		return nil
	}
	return fmt.Errorf("%w: whoever reaches %s at %s could read, write and delete everything: name the clients' networks in --listen-allow, "+
		"or set --acls enforce; --acls off serves everybody", ErrConfig, flag, JoinAddress(l.listen.host, l.listen.port))
}

func (d *Daemon) enforcementOptions() enforcement.Options {
	o := enforcement.Options{
		BrokerID: d.cfg.ID, Mode: d.cfg.ACLs, SessionTimeout: d.cfg.SessionTimeout, Voters: func() int { return 0 },
		Store: d.store, Root: d.cfg.Root, Failures: d.failures, Logger: d.log,
	}
	if d.server != nil {
		o.Voters = d.server.Voters
	}
	return o
}

// awaitEnforcement waits while the cluster has recorded --acls enforce and this daemon is laxer.
func (d *Daemon) awaitEnforcement(ctx context.Context) (keeper *enforcement.Keeper, err error) {
	err = d.retryStep(ctx, func(ctx context.Context) (err error) {
		keeper, err = enforcement.Open(ctx, d.enforcementOptions())
		return err
	})
	if err != nil {
		return nil, err
	}
	d.undo = append(d.undo, keeper.Close)
	refusal := keeper.Refusal()
	if refusal == nil {
		return keeper, nil
	}
	// A request that waited in the backlog would be served when the mode is lowered, long after its client has given up.
	for _, l := range d.allListeners() {
		if socket, ok := l.socket.(*forksafe.Listener); ok {
			defer refuseClients(socket)()
		}
	}
	said := false
	err = keeper.Await(ctx, func(cause error) {
		d.phase.explain(cause.Error())
		if !said {
			d.log.Warn("start waits for an operator", "error", cause)
		}
		said = true
		if d.cfg.Waiting != nil {
			d.cfg.Waiting(cause)
		}
	})
	if err != nil {
		return nil, err
	}
	// The record also vanishes when the registry loses all its keys.
	return keeper, d.retryStep(ctx, d.registration.Identify)
}

// keepEnforcement must be called when the daemon has registered, and before it serves.
func (d *Daemon) keepEnforcement(ctx context.Context, keeper *enforcement.Keeper) error {
	if err := d.retryStep(ctx, keeper.Start); err != nil {
		return err
	}
	d.work.Go(func() {
		if err := keeper.Run(d.ctx); err != nil {
			d.fail(err)
		}
	})
	return nil
}
