package page

import (
	"context"
	"errors"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// elsewhereInterval is the time between two looks at a group in the old ZooKeeper or at Kafka, which no Observer follows there.
const elsewhereInterval = 3 * time.Second

// described is the result of muster groups describe. Both fields are nil if there is no such group.
type described struct {
	group *groups.Description
	err   error
}

// describeElsewhere returns nil for a group of which the Observer knows all. g is nil if it does not know the group. pending
// means that the first look has not ended.
func (v *groupView) describeElsewhere(g *groups.Facts) (_ *described, pending bool) {
	wanted := g == nil || g.Description != nil && g.Description.MayRunElsewhere()
	if v.wantsElsewhere.Store(wanted); !wanted || v.Store == nil {
		return nil, false
	}
	if v.elsewhere == nil {
		v.elsewhere = newPoll(elsewhereInterval, v.describe)
		v.elsewhere.watch(v.watcher)
	}
	found := v.elsewhere.latest.Load()
	return found, found == nil
}

// describe returns nil, and asks nobody, once the group runs at Muster alone.
func (v *groupView) describe(ctx context.Context) *described {
	if !v.wantsElsewhere.Load() {
		return nil
	}
	if registry.ValidateGroupName(v.group) != nil {
		return &described{}
	}
	ctx, cancel := context.WithTimeout(ctx, readLimit)
	defer cancel()
	d, err := v.describeGroup(ctx)
	if errors.Is(err, groups.ErrNotFound) {
		err = nil
	}
	return &described{d, err}
}

func (v *groupView) describeGroup(ctx context.Context) (*groups.Description, error) {
	kafka, err := registry.KafkaClusterID(ctx, v.Store, v.Root)
	if err != nil || kafka == "" { // only a cluster with --kafka has other addresses
		return nil, err
	}
	seeds, _, err := client.Seeds(ctx, v.Store, v.Root) // the doctor reports unreadable ones
	if err != nil {
		return nil, err
	}
	dialer := client.WithRegistry(v.Dialer, v.Store, v.Root)
	daemons, err := groupapi.Open(dialer, seeds...)
	if err != nil {
		return nil, err
	}
	defer daemons.Close()
	d, _, err := groups.Describe(ctx, v.Store, v.Root, v.group, daemons, daemons, groups.Elsewhere{
		ZooKeeper: func(ctx context.Context) (groups.OldGroup, error) {
			return survey.AskOwners(ctx, dialer, v.Store, v.Root, v.group)
		},
		Kafka: func(ctx context.Context) (groupapi.Hold, error) {
			holds, err := daemons.Holds(ctx, v.group)
			return holds[v.group], err
		},
	})
	return d, err
}

// withObserved returns the facts of a description, with what the Observer knows of the group. observed may be nil.
func withObserved(d *groups.Description, observed *groups.Facts) *groups.Facts {
	f := d.Facts()
	f.Adopt(observed)
	if observed != nil {
		f.Moves = observed.Moves
		if !d.RunsInZooKeeper() { // the Observer plots the lag of the offsets at Muster
			f.LagHistory = observed.LagHistory
		}
	}
	return f
}
