package groups

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

func ownerCommand() *cli.Command {
	return &cli.Command{
		Name: "owner", Usage: "print the owner of a partition, with its address and fencing token; the exit status is 1 if it has none", ArgsUsage: "GROUP",
		Flags: connect.Flags(
			&cli.StringFlag{Name: "topic", Usage: "the `TOPIC`, or TOPIC:PARTITION"},
			&cli.IntFlag{Name: "partition", DefaultText: "none", Usage: "the partition's number `N`"},
			&cli.StringFlag{Name: "key", Usage: "take the partition to which muster produce would write `KEY`; added partitions change it"},
			&cli.DurationFlag{Name: "wait", Usage: "wait at most this long until the partition has an owner"},
		),
		Action: printOwner,
	}
}

// partitionOwner is the result of muster groups owner. Its pointers are nil without an owner.
type partitionOwner struct {
	Group     string  `json:"group"`
	Topic     string  `json:"topic"`
	Partition int32   `json:"partition"`
	Member    *string `json:"member"`
	Address   *string `json:"address"` // also nil if the member has none
	Token     *int64  `json:"token"`
}

// ownerQuestion reads the argument and the flags. The partition is left out if --key chooses it.
func ownerQuestion(c *cli.Command) (q partitionOwner, err error) {
	if q.Group, err = cmdline.GroupArgument(c); err != nil {
		return q, err
	}
	if err := cmdline.Required(c, "topic"); err != nil {
		return q, err
	}
	var numbers []int32
	if q.Topic, numbers, err = cmdline.ParsePartitions(c.String("topic")); err != nil {
		return q, err
	}
	if n := c.Int("partition"); n < 0 || n >= registry.MaxPartitions {
		return q, cmdline.WrongUse("--partition %d: want 0 to %d", n, registry.MaxPartitions-1)
	} else if c.IsSet("partition") {
		numbers = append(numbers, int32(n))
	}
	if c.Duration("wait") < 0 {
		return q, cmdline.WrongUse("--wait %s: want 0 or more", c.Duration("wait"))
	}
	switch {
	case c.IsSet("key") && len(numbers) == 0:
	case !c.IsSet("key") && len(numbers) == 1:
		q.Partition = numbers[0]
	default:
		return q, cmdline.WrongUse("want one partition or one --key; muster groups describe lists all owners")
	}
	return q, nil
}

func printOwner(ctx context.Context, c *cli.Command) error {
	result, err := ownerQuestion(c)
	if err != nil {
		return err
	}
	return connect.WithLimit(ctx, c, c.Duration("wait")+connect.CallLimit, func(ctx context.Context, cl *connect.Client) error {
		owners, err := membership.OpenOwners(ctx, cl.Store, cl.Root, result.Group, result.Topic)
		if err != nil {
			return err
		}
		defer owners.Close()
		switch n := owners.Partitions(); {
		case n == 0:
			return fmt.Errorf("topic %s does not exist", result.Topic)
		case c.IsSet("key"):
			// This is the hash of franz-go's default partitioner, and of Kafka's.
			result.Partition = int32(kgo.StickyKeyPartitioner(nil).ForTopic(result.Topic).Partition(&kgo.Record{Key: append([]byte{}, c.String("key")...)}, n))
		case int(result.Partition) >= n:
			return fmt.Errorf("topic %s has %s, and no number %d", result.Topic, safetext.Count(n, "partition"), result.Partition)
		}
		if !result.find(ctx, owners, c.Duration("wait")) {
			err = explainNoOwner(ctx, cl, result)
		}
		return errors.Join(err, output.Show(c, result, func(w io.Writer) {
			if result.Member != nil {
				output.Row(w, "TOPIC", "PARTITION", "MEMBER", "ADDRESS", "TOKEN")
				output.Row(w, result.Topic, result.Partition, *result.Member, output.Or(result.Address, "-"), strconv.FormatInt(*result.Token, 10))
			}
		}))
	})
}

// find fills in the owner, and reports whether the partition has one within the wait.
func (p *partitionOwner) find(ctx context.Context, owners *membership.Owners, wait time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	owner, err := owners.Await(ctx, p.Partition, 0)
	if err != nil {
		return false
	}
	p.Member, p.Token = &owner.Member, &owner.Token
	if owner.Address != "" {
		p.Address = &owner.Address
	}
	return true
}

// explainNoOwner returns the error for a partition without an owner key. The members of a Kafka
// group have no such keys, so their partitions must not be called unowned.
func explainNoOwner(ctx context.Context, cl *connect.Client, p partitionOwner) error {
	see := "see: muster groups describe " + safetext.ShellWord(p.Group)
	protocol, _, err := registry.GetKey(ctx, cl.Store, cl.Root.Group(p.Group).Protocol())
	switch {
	case err != nil:
		return fmt.Errorf("find the owner of %s: %w", safetext.Partition(p.Topic, p.Partition), err)
	case protocol != nil:
		return fmt.Errorf("the members of group %s use Kafka's group protocol, and have no owner keys; %s", safetext.Name(p.Group), see)
	}
	if reason := whyUnowned(ctx, cl, p); reason != "" {
		return fmt.Errorf("%s has no owner in group %s, because %s; %s", safetext.Partition(p.Topic, p.Partition), safetext.Name(p.Group), reason, see)
	}
	return fmt.Errorf("%s has no owner in the registry for group %s; %s", safetext.Partition(p.Topic, p.Partition), safetext.Name(p.Group), see)
}

// whyUnowned returns the reason that an operator can act on, or "" if it finds none.
func whyUnowned(ctx context.Context, cl *connect.Client, p partitionOwner) string {
	group := cl.Root.Group(p.Group)
	first, err := cl.Store.Range(ctx, registry.RangeRequest{Key: group.Prefix(), Prefix: true, KeysOnly: true, Limit: 1})
	if err == nil && len(first.KVs) == 0 {
		return "the group does not exist"
	}
	kv, _, _ := registry.GetKey(ctx, cl.Store, group.Paused())
	if orders, _ := placement.Parse(kv); orders.PauseOf(registry.Partition{Topic: p.Topic, Number: p.Partition}, "") != nil {
		return "it is paused"
	}
	return ""
}
