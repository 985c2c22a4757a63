package groups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

const (
	// detailsLimit bounds the look at the daemons if the registry has named the owner. A caller must not wait for them.
	detailsLimit = 2 * time.Second
	// ownerPoll is how often --wait looks for an owner that has no key in the registry.
	ownerPoll = time.Second
)

func ownerCommand() *cli.Command {
	return &cli.Command{
		Name: "owner", Usage: "print the owner of a partition wherever its group runs, with its address and fencing token; the exit status is 1 if it has none", ArgsUsage: "GROUP",
		Flags: connect.Flags(
			&cli.StringFlag{Name: "topic", Usage: "the `TOPIC`, or TOPIC:PARTITION; a group with one topic does not need it"},
			&cli.StringFlag{Name: "partition", Usage: "the partition's number `N`, or TOPIC:PARTITION"},
			&cli.StringFlag{Name: "key", Usage: "take the partition to which muster produce would write `KEY`; added partitions change it"},
			&cli.DurationFlag{Name: "wait", Usage: "wait at most this long until the partition has an owner"},
		),
		Action: printOwner,
	}
}

// partitionOwner is the result of muster groups owner. Nil stands for none or unknown.
type partitionOwner struct {
	Group     string  `json:"group"`
	Topic     string  `json:"topic"`
	Partition int32   `json:"partition"`
	Member    *string `json:"member"`
	Address   *string `json:"address"`
	Token     *int64  `json:"token"` // only an owner key at Muster has one
	At        *string `json:"at"`    // the address at which the member reads
	Host      *string `json:"host"`
	PID       *int32  `json:"pid"`
	Offset    *int64  `json:"offset"`
	Lag       *int64  `json:"lag"`

	AlsoOwned []groups.OtherOwner `json:"also_owned,omitempty"`

	noOffset, noLog bool // as far as that is known
}

var errOnePartition = cmdline.WrongUse("want one partition or one --key; muster groups describe lists all owners")

// ownerFlags returns the values of --topic and --partition. Each is nil if it is not given.
func ownerFlags(c *cli.Command) (topic, partition *cmdline.PartitionName, err error) {
	parse := func(flag string) (*cmdline.PartitionName, error) {
		if !c.IsSet(flag) {
			return nil, nil
		}
		names, err := cmdline.ParsePartitions("--"+flag, c.String(flag))
		if err != nil || len(names) > 1 {
			return nil, cmp.Or(err, errOnePartition)
		}
		return &names[0], nil
	}
	topic, errTopic := parse("topic")
	partition, errPartition := parse("partition")
	topicHasNumbers := topic != nil && topic.Topic() != ""
	switch err := cmp.Or(errTopic, errPartition); {
	case err != nil:
		return nil, nil, err
	case c.Duration("wait") < 0:
		return nil, nil, cmdline.WrongUse("--wait %s: want 0 or more", c.Duration("wait"))
	case c.IsSet("key") && (partition != nil || topicHasNumbers):
		return nil, nil, errOnePartition
	case !c.IsSet("key") && partition == nil && (topic == nil || !topic.MayBePartition()):
		return nil, nil, errOnePartition
	}
	return topic, partition, nil
}

// choosePartition returns no number if --key chooses it.
func choosePartition(ctx context.Context, c *cli.Command, cl *connect.Client, group string, topic, partition *cmdline.PartitionName) (p cmdline.Partitions, err error) {
	var known cmdline.Topics = cl.TopicsOf(ctx, group, nil)
	switch {
	case topic != nil:
		p, err = topic.ResolveOne(known)
	case partition == nil:
		if p.Topic, err = known.Default(); err != nil {
			err = cmdline.WrongUse("--key needs --topic: %w", err)
		}
	}
	if err == nil && partition != nil {
		if topic != nil {
			known = cmdline.OnlyTopic(p.Topic, cl.Topics(ctx))
		}
		whole := p
		if p, err = partition.ResolveOne(known); err == nil && topic != nil && (p.Topic != whole.Topic || len(whole.Numbers) > 0) {
			err = errOnePartition
		}
	}
	if err == nil && (c.IsSet("key") && len(p.Numbers) > 0 || !c.IsSet("key") && len(p.Numbers) != 1) {
		err = errOnePartition
	}
	return p, err
}

func printOwner(ctx context.Context, c *cli.Command) error {
	group, err := cmdline.GroupArgument(c)
	if err != nil {
		return err
	}
	topic, partition, err := ownerFlags(c)
	if err != nil {
		return err
	}
	return connect.WithLimit(ctx, c, c.Duration("wait")+connect.CallLimit, func(ctx context.Context, cl *connect.Client) error {
		p, err := choosePartition(ctx, c, cl, group, topic, partition)
		if err != nil {
			return err
		}
		owners, err := membership.OpenOwners(ctx, cl.Store, cl.Root, group, p.Topic)
		if err != nil {
			return err
		}
		defer owners.Close()
		result := partitionOwner{Group: group, Topic: p.Topic}
		switch n := owners.Partitions(); {
		case n == 0:
			return fmt.Errorf("topic %s does not exist", p.Topic)
		case c.IsSet("key"):
			// This is the hash of franz-go's default partitioner, and of Kafka's.
			result.Partition = int32(kgo.StickyKeyPartitioner(nil).ForTopic(p.Topic).Partition(&kgo.Record{Key: append([]byte{}, c.String("key")...)}, n))
		case int(p.Numbers[0]) >= n:
			return fmt.Errorf("topic %s has %s, and no number %d", p.Topic, safetext.Count(n, "partition"), p.Numbers[0])
		default:
			result.Partition = p.Numbers[0]
		}
		err = result.await(ctx, c, cl, owners)
		return errors.Join(err, output.Show(c, result, result.print))
	})
}

func (p *partitionOwner) print(w io.Writer) {
	if p.Member == nil {
		return
	}
	offset, lag := output.OrUnknown(p.Offset, p.Offset == nil && !p.noOffset, "none"), output.OrUnknown(p.Lag, p.Lag == nil && !p.noOffset && !p.noLog, "-")
	output.Row(w, "TOPIC", "PARTITION", "MEMBER", "ADDRESS", "TOKEN", "AT", "HOST", "PID", "OFFSET", "LAG")
	output.Row(w, p.Topic, p.Partition, *p.Member, output.Or(p.Address, "-"), output.Or(p.Token, "-"), *p.At, output.Cell(output.Or(p.Host, "-")), output.Or(p.PID, "-"), offset, lag)
	for _, o := range p.AlsoOwned {
		output.Row(w, p.Topic, p.Partition, output.Or(o.Member, o.Owner), "-", "-", o.At, output.Cell(output.Or(o.Host, "-")), "-", "-", "-")
	}
}

// await fills in the owner, or says why the partition has none at the end of --wait.
func (p *partitionOwner) await(ctx context.Context, c *cli.Command, cl *connect.Client, owners *membership.Owners) error {
	until := time.Now().Add(c.Duration("wait"))
	for wait := time.Duration(0); ; wait = min(time.Until(until), ownerPoll) {
		if p.findKey(ctx, owners, wait) {
			p.addDetails(ctx, c, cl)
			return nil
		}
		d, err := cl.Describe(ctx, p.Group)
		row := p.rowIn(d)
		// A key that has appeared meanwhile is left to findKey, which knows the owner's address.
		if row != nil && row.Owner != nil && row.Token == nil {
			p.setRow(d, row)
			return nil
		}
		if !time.Now().Before(until) || ctx.Err() != nil {
			if p.findKey(ctx, owners, 0) {
				p.addDetails(ctx, c, cl)
				return nil
			}
			return p.explainNoOwner(ctx, cl, d, err)
		}
	}
}

// findKey reports whether the partition has an owner key within the wait.
func (p *partitionOwner) findKey(ctx context.Context, owners *membership.Owners, wait time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	owner, err := owners.Await(ctx, p.Partition, 0)
	if err != nil {
		return false
	}
	p.Member, p.Token, p.At = &owner.Member, &owner.Token, new(groups.AtMuster)
	if owner.Address != "" {
		p.Address = &owner.Address
	}
	return true
}

// addDetails adds what the group's description says about the owner of a key.
func (p *partitionOwner) addDetails(ctx context.Context, c *cli.Command, cl *connect.Client) {
	ctx, cancel := context.WithTimeout(ctx, detailsLimit)
	defer cancel()
	d, err := cl.Describe(ctx, p.Group)
	switch row := p.rowIn(d); {
	case row == nil && err != nil:
		output.Notice(c, "the owner's host, offset and lag are unknown: %v", connect.NameRight(err))
	case row == nil:
	case row.OwnerAt != "": // the member here only waits
		p.Address, p.Token = nil, nil
		p.setRow(d, row)
	case row.Token != nil && *row.Token == *p.Token:
		p.setRow(d, row)
		if p.Offset == nil && d.TopicError != nil {
			output.Notice(c, "%s", *d.TopicError)
		}
	}
}

// rowIn takes a description that may be nil.
func (p *partitionOwner) rowIn(d *groups.Description) *groups.Row {
	if d == nil {
		return nil
	}
	i := slices.IndexFunc(d.Partitions, func(r groups.Row) bool { return r.Topic == p.Topic && r.Partition == p.Partition })
	if i < 0 {
		return nil
	}
	return &d.Partitions[i]
}

func (p *partitionOwner) setRow(d *groups.Description, r *groups.Row) {
	if p.Token == nil {
		p.Member = cmp.Or(r.Member, r.Owner)
	}
	p.At, p.Host, p.AlsoOwned = new(cmp.Or(r.OwnerAt, groups.AtMuster)), r.Host, r.AlsoOwned
	p.Offset, p.Lag = r.Offset, r.Lag
	p.noOffset, p.noLog = r.Offset == nil && !r.OffsetUnknown, r.NoLog
	if i := slices.IndexFunc(d.Members, func(m groups.Member) bool { return m.ID == *p.Member && m.PID != 0 }); i >= 0 {
		p.PID = &d.Members[i].PID
	}
}

// explainNoOwner takes the result of the group's description.
func (p *partitionOwner) explainNoOwner(ctx context.Context, cl *connect.Client, d *groups.Description, err error) error {
	name, see := safetext.Partition(p.Topic, p.Partition), "see: muster groups describe "+safetext.ShellWord(p.Group)
	none := func(because string) error {
		return fmt.Errorf("%s has no owner in group %s%s; %s", name, safetext.Name(p.Group), because, see)
	}
	if err == nil && d.OwnersUnknown() != "" {
		err = errors.New(d.OwnersUnknown())
	}
	switch row := p.rowIn(d); {
	case errors.Is(err, groups.ErrNotFound):
		return none(", because the group does not exist")
	case err != nil:
		return fmt.Errorf("the owner of %s in group %s is unknown: %w; %s", name, safetext.Name(p.Group), connect.NameRight(err), see)
	case p.isPaused(ctx, cl):
		return none(", because it is paused")
	case row != nil && row.Why != nil:
		return none(": " + *row.Why)
	case row == nil && len(d.Members)+len(d.Outside) > 0, row != nil && row.Unsubscribed:
		return none(", because no member reads that topic")
	}
	return none("")
}

// isPaused reads the orders, because a partition without a subscriber or an offset has no row.
func (p *partitionOwner) isPaused(ctx context.Context, cl *connect.Client) bool {
	kv, _, _ := registry.GetKey(ctx, cl.Store, cl.Root.Group(p.Group).Paused()) // the description has just read it
	orders, _ := placement.Parse(kv)
	return orders.PauseOf(registry.Partition{Topic: p.Topic, Number: p.Partition}, "") != nil
}
