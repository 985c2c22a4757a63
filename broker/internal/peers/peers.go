// Package peers sends a daemon's requests to the other daemons.
package peers

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

// A Client has one connection to each daemon. The handlers of its requests may wait for a sync, but
// never for another such request, which could be queued behind them.
type Client struct {
	Dialer  client.Dialer
	Timeout time.Duration // of each request

	mu      sync.Mutex
	cluster *client.Cluster
	closed  bool
}

func (c *Client) open(seed string) (_ *client.Cluster, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, kgo.ErrClientClosed
	}
	if c.cluster == nil {
		c.cluster, err = c.Dialer.NewCluster([]string{seed}, private.ClientDaemon, false)
	}
	return c.cluster, err
}

// Close closes the connections. Later requests fail.
func (c *Client) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	if c.cluster != nil {
		c.cluster.Close()
	}
}

// Request sends a request, perhaps twice, and returns the response.
func (c *Client) Request(ctx context.Context, to api.Broker, req kmsg.Request) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	node := client.NewNode(to.ID, to.Host, to.Port)
	cluster, err := c.open(node.Address)
	if err != nil {
		return nil, err
	}
	b, err := cluster.Connect(ctx, node)
	if err != nil {
		return nil, err
	}
	return b.Request(ctx, req)
}
