package main

import (
	"context"
	"errors"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry"
)

// withBrokers gives f what the brokers know of groups. Both arguments share one client,
// which waits only once for a silent broker.
func (cl *client) withBrokers(ctx context.Context, c *cli.Context, f func(groups.Topic, groups.LogEnds) error) error {
	err := cl.openStores(ctx, transfer.Which{Registry: true, Topic: true}, false, func(s stores) error {
		if s.brokers == nil {
			return f(s.asGroups(), nil)
		}
		return f(s.asGroups(), groups.AskClient(s.brokers, func(err error) { notice(c, "some log ends are unknown: %v", err) }))
	})
	if errors.Is(err, transfer.ErrNoTopic) {
		return f(offlineTopic{}, nil)
	}
	return err
}

// offlineTopic is the offsets topic while no broker is alive.
type offlineTopic struct{}

func (offlineTopic) Groups(context.Context) ([]groupapi.Group, error) {
	return nil, registry.ErrNoBroker
}
func (offlineTopic) DeleteGroup(context.Context, string) error { return registry.ErrNoBroker }
func (offlineTopic) Fetch(context.Context, ...string) (map[string]map[groupapi.Partition]groupapi.Offset, error) {
	return nil, registry.ErrNoBroker
}

// warnOfGaps prints why a list or description is incomplete.
func (cl *client) warnOfGaps(c *cli.Context, bad []error) {
	for _, err := range bad {
		if errors.Is(err, groups.ErrUnknownOffsets) {
			notice(c, "%v", err)
		} else {
			cl.warn([]error{err})
		}
	}
}
