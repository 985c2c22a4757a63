package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/rebalance/groups"
)

func refuseStoreFlag(c *cli.Context) error {
	if c.IsSet("store") {
		return wrongUse("--store: a share group keeps its state in neither store")
	}
	return nil
}

// showShareOffsets is offsets show and offsets lag for a share group.
func (cl *client) showShareOffsets(ctx context.Context, c *cli.Context, group string) error {
	if err := refuseStoreFlag(c); err != nil {
		return err
	}
	return cl.withBrokers(ctx, c, func(topic groups.Topic, logs groups.Logs) error {
		d, bad, err := groups.DescribeWith(ctx, cl.store, cl.root, group, logs, topic)
		cl.warnOfGaps(c, bad)
		if err != nil {
			return err
		}
		if d.Share == nil {
			return fmt.Errorf("group %s is no longer a share group", safetext.Name(group))
		}
		f := d.Facts()
		if f.LagPartial {
			err = transfer.ErrIncomplete
		}
		out := map[string]any{"group": group, "share": true, "members": f.Members, "lag": f.Lag, "records": f.Records, "partitions": d.Partitions}
		return errors.Join(err, show(c, out, func(w io.Writer) {
			printShareHeading(w, d)
			say(w, "lag %s", lagText(f))
			printSharePartitions(w, d)
		}))
	})
}

// planReset plans the reset of a group of any kind.
func (s stores) planReset(ctx context.Context, c *cli.Context, r transfer.Reset) (*transfer.Plan, []error, error) {
	if !c.Bool("share") && s.cl.findShare(ctx, r.Group) == "" {
		return s.PlanReset(ctx, r, s.logs(c))
	}
	if err := refuseStoreFlag(c); err != nil {
		return nil, nil, err
	}
	if s.cl.inKafka(ctx) {
		return nil, nil, errors.New("daemons with --kafka have no share groups; use kafka-share-groups.sh on Kafka itself")
	}
	return s.PlanShareReset(ctx, s.brokers, r, s.logs(c))
}

func deleteShareOffsets(ctx context.Context, c *cli.Context, s stores, d transfer.Deletion) error {
	if err := refuseStoreFlag(c); err != nil {
		return err
	}
	topics, err := s.DeleteShare(ctx, s.brokers, d.Group, d.Only)
	if err != nil {
		return err
	}
	return show(c, map[string]any{"group": d.Group, "share": true, "topics": topics}, func(w io.Writer) {
		say(w, "deleted the state of share group %s in %s", safetext.Name(d.Group), strings.Join(topics, ", "))
	})
}
