// Package kafkagroup is the tools' view of a Kafka group of either protocol: it asks the
// coordinator, tells the group's kind, and compares the assignment with the topics.
package kafkagroup

import (
	"context"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Client finds coordinators through the registry. It connects on first use and again after
// a failure, because a daemon may return at another address. It is not safe for concurrent use.
type Client struct {
	Store registry.Store
	Root  registry.Root

	brokers *groupapi.Client
}

// Describe asks once, with a Client of its own.
func Describe(ctx context.Context, st registry.Store, root registry.Root, group string) groupapi.Classic {
	c := Client{Store: st, Root: root}
	defer c.Close()
	return c.Describe(ctx, group)
}

// Describe returns what the coordinator says of the group.
func (c *Client) Describe(ctx context.Context, group string) groupapi.Classic {
	if c.brokers == nil {
		exists, err := client.HasOffsetsTopic(ctx, c.Store, c.Root)
		if err != nil {
			return groupapi.Classic{Err: err}
		}
		if !exists { // asking would create it
			return groupapi.Classic{State: groupapi.StateDead}
		}
		seeds, _, err := client.Seeds(ctx, c.Store, c.Root)
		if err == nil {
			c.brokers, err = groupapi.Open(client.NewDialer(c.Store, c.Root), seeds...)
		}
		if err != nil {
			return groupapi.Classic{Err: err}
		}
	}
	found := c.brokers.DescribeClassic(ctx, group)[group]
	if found.Err != nil {
		c.Close()
	}
	return found
}

// Records counts the records of a share group that Describe has just described. It reports whether
// all partitions have answered.
func (c *Client) Records(ctx context.Context, group string) (sum groupapi.ShareCounts, complete bool) {
	found := c.brokers.DescribeShares(ctx, 0, group)[group]
	complete = found.Err == nil
	for _, p := range found.Partitions {
		sum.Add(p.ShareCounts)
		complete = complete && p.Error == ""
	}
	return sum, complete
}

// Close ends the connections.
func (c *Client) Close() {
	if c.brokers != nil {
		c.brokers.Close()
		c.brokers = nil
	}
}

// Connect returns a client of the brokers, or registry.ErrNoBroker if there are none.
func Connect(d client.Dialer, brokers map[int32]registry.BrokerRecord) (*groupapi.Client, error) {
	return groupapi.Open(d, client.SeedsOf(brokers)...)
}
