package offsets

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/transfer"
)

func refuseStoreFlag(c *cli.Command) error {
	if c.IsSet("store") {
		return cmdline.WrongUse("--store: a share group keeps its state in neither store")
	}
	return nil
}

// showShareOffsets is offsets show and offsets lag for a share group.
func showShareOffsets(ctx context.Context, c *cli.Command, cl *connect.Client, group string) error {
	if err := refuseStoreFlag(c); err != nil {
		return err
	}
	return cl.WithBrokers(ctx, c, func(topic groups.Topic, logs groups.Logs) error {
		var d *groups.Description
		known, err := cl.WithObserved(ctx, group, func() (err error) {
			var bad []error
			d, bad, err = groups.Describe(ctx, cl.Store, cl.Root, group, logs, topic, groups.Elsewhere{})
			cl.WarnOfGaps(c, bad)
			return err
		})
		if err != nil {
			return err
		}
		if d.Share == nil {
			return fmt.Errorf("group %s is no longer a share group", safetext.Name(group))
		}
		f := d.Facts()
		f.Adopt(known.Groups[group])
		if f.LagPartial {
			err = transfer.ErrIncomplete
		}
		out := map[string]any{"group": group, "share": true, "members": f.Members, "lag": f.Lag, "records": f.Records, "partitions": d.Partitions}
		if f.OldestUnread != nil {
			out["oldest_unread"], out["unread"] = f.OldestUnread, f.Unread
		}
		if f.CaughtUpAt != nil {
			out["caught_up_at"] = f.CaughtUpAt
		}
		now := time.Now()
		return errors.Join(err, output.Show(c, out, func(w io.Writer) {
			output.PrintShareHeading(w, d)
			output.Say(w, "%s", strings.Join(append([]string{"lag " + output.LagText(f)}, output.LagTimeClauses(f.Progress, now)...), "; "))
			output.PrintSharePartitions(w, f, now)
		}))
	})
}

// planReset plans the reset of a group of any kind.
func planReset(ctx context.Context, c *cli.Command, s connect.Stores, r transfer.Reset) (*transfer.Plan, []error, error) {
	isShare := c.Bool("share")
	if !isShare {
		name, err := s.Client.FindShare(ctx, c, r.Group)
		if err != nil {
			return nil, nil, err
		}
		isShare = name != ""
	}
	if !isShare {
		return s.PlanReset(ctx, r, s.Logs(c))
	}
	if err := refuseStoreFlag(c); err != nil {
		return nil, nil, err
	}
	if s.Client.InKafka(ctx) {
		return nil, nil, errors.New("daemons with --kafka have no share groups; use kafka-share-groups.sh on Kafka itself")
	}
	return s.PlanShareReset(ctx, s.Brokers, r, s.Logs(c))
}

func deleteShareOffsets(ctx context.Context, c *cli.Command, s connect.Stores, d transfer.Deletion) error {
	if err := refuseStoreFlag(c); err != nil {
		return err
	}
	topics, err := s.DeleteShare(ctx, s.Brokers, d.Group, d.Only)
	if err != nil {
		return err
	}
	return output.Show(c, map[string]any{"group": d.Group, "share": true, "topics": topics}, func(w io.Writer) {
		output.Say(w, "deleted the state of share group %s in %s", safetext.Name(d.Group), strings.Join(topics, ", "))
	})
}
