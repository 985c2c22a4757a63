package broker

import (
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/monitor/contain"
	"github.com/muster-io/muster/internal/observe/watch"
	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry"
)

// seniorityCheck is how often a daemon checks whether it has become the oldest.
const seniorityCheck = 3 * time.Second

// Observer knows the facts of all groups. It runs if the daemon serves HTTP, and otherwise
// from the time that the daemon is the oldest of its cluster, which the tools ask first.
// Without HTTP it rests while the groups exceed its limits.
func (d *Daemon) Observer() *groups.Observer { return d.observer }

func (d *Daemon) observe() {
	for d.cfg.HTTP == "" && !d.isOldest() {
		if !pause.Sleep(d.ctx, seniorityCheck) {
			return
		}
	}
	o := groups.ObserverOptions{Store: d.store, Root: d.cfg.Root, Logger: d.log,
		AllOrNothing: d.cfg.HTTP == "", // nobody has asked for it, so it must cost little
		Dialer:       d.Dialer()}
	o.Ignore, _ = wholeNames("--ignore-groups", d.cfg.IgnoreGroups) // checked before
	if d.direct != nil {
		o.Store = d.direct
	}
	if d.server != nil {
		o.Filter = func(keep func(string) bool) registry.Store { return d.server.Filtered(d.store, keep) }
	}
	d.metrics.Guard.Run(d.ctx, contain.Observer, func() { d.observer.Run(d.ctx, o) })
}

func (d *Daemon) isOldest() bool {
	brokers := watch.OldestFirst(d.view.Snapshot().WithPrefix(d.cfg.Root.Brokers()))
	return len(brokers) > 0 && brokers[0].Key == d.cfg.Root.Broker(d.cfg.ID)
}
