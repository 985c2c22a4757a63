package upstream

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

// Dial returns a connection to a broker for a caller that reads the responses itself. The caller
// reports its requests with Observe.
func (c *Cluster) Dial(ctx context.Context, broker int32) (*client.Raw, error) {
	address := c.Routes().Brokers[broker]
	if address == "" {
		return nil, fmt.Errorf("broker %d is not in Kafka's metadata", broker)
	}
	conn, err := c.dialVerified(ctx, "tcp", address)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", address, c.opts.Dialer.Explain(err))
	}
	raw, err := c.opts.Dialer.Login(ctx, conn, c.clientID())
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", address, err)
	}
	return raw, nil
}

func (c *Cluster) clientID() string { return fmt.Sprint(private.HolderPrefix, c.opts.BrokerID) }

// Observe counts a request on a connection from Dial in the metrics and in Delays.
func (c *Cluster) Observe(ctx context.Context, broker int32, req kmsg.Request, began time.Time, throttled time.Duration, err error) {
	c.metrics.observe(ctx, req, began, err)
	quota := FetchQuota
	if req.Key() == kmsg.Produce.Int16() {
		quota = ProduceQuota
	}
	c.noteOutcome(ctx, c.Routes().Brokers[broker], began, quota, throttled, err)
	c.metrics.throttled.Add(max(throttled, 0).Seconds())
}
