package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/rebalance/groups"
)

// withBrokers gives f what the brokers know of groups. Both arguments share one client,
// which waits only once for a silent broker.
func (cl *client) withBrokers(ctx context.Context, c *cli.Context, f func(groups.Topic, groups.Logs) error) error {
	return cl.blameKafka(ctx, c, func() error {
		return cl.readStores(ctx, transfer.Which{Registry: true, Topic: true}, func(s stores) error {
			if s.brokers == nil {
				return f(s.Topic, nil)
			}
			return f(s.Topic, noticingLogs{s.brokers, c})
		})
	})
}

// noticingLogs prints why some log ends are unknown.
type noticingLogs struct {
	groups.Logs
	c *cli.Context
}

func (l noticingLogs) Ends(ctx context.Context, partitions []groupapi.Partition, readers func(groupapi.Partition) []int64, probes *groupapi.Probes) (groupapi.Ends, error) {
	ends, err := l.Logs.Ends(ctx, partitions, readers, probes)
	if err != nil {
		notice(l.c, "some log ends are unknown: %v", err)
	}
	return ends, err
}

// warnOfGaps prints why a list or description is incomplete.
func (cl *client) warnOfGaps(c *cli.Context, bad []error) {
	for _, err := range bad {
		if errors.Is(err, groups.ErrUnknownOffsets) || errors.Is(err, groups.ErrUnknownMembers) {
			notice(c, "%v", err)
		} else {
			cl.warn([]error{err})
		}
	}
}

// groupRemover returns a function that deletes one of the groups in the arguments. A
// deletion would wait long for a coordinator that is down, so a read finds those first.
func (cl *client) groupRemover(ctx context.Context, c *cli.Context, topic groups.Topic) func(name string) (groups.Deleted, error) {
	var cause error
	unreachable := c.Args().Slice()
	if topic != nil {
		_, cause = topic.Fetch(ctx, unreachable...)
	}
	if partial, ok := errors.AsType[*groupapi.PartialError](cause); ok {
		unreachable, cause = partial.Groups, partial.Err
	}
	return func(name string) (groups.Deleted, error) {
		ctx, cancel := context.WithTimeout(c.Context, callLimit)
		defer cancel()
		if cause == nil || !slices.Contains(unreachable, name) {
			return groups.Delete(ctx, cl.store, cl.root, name, topic)
		}
		// No broker can register with a full etcd, and deleting groups is a way to make room.
		if h, err := cl.store.Health(ctx, cl.root); err == nil && h.NoSpace {
			notice(c, "any offsets of group %s in the topic remain: delete it again when its coordinator is back", name)
			return groups.Delete(ctx, cl.store, cl.root, name, nil)
		}
		return groups.Deleted{}, fmt.Errorf("group %s is not deleted, because its coordinator is unavailable: %w", name, cause)
	}
}
