package upstream

import (
	"context"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/peerclosed"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

// Dial returns a connection to a broker for a caller that reads the responses itself. The caller
// reports its requests with Observe.
func (c *Cluster) Dial(ctx context.Context, broker int32) (*client.Raw, error) {
	raw, _, err := c.dialRaw(ctx, broker)
	return raw, err
}

// dialRaw is Dial, and also returns the connection below.
func (c *Cluster) dialRaw(ctx context.Context, broker int32) (*client.Raw, net.Conn, error) {
	address := c.Routes().Brokers[broker]
	if address == "" {
		return nil, nil, fmt.Errorf("broker %d is not in Kafka's metadata", broker)
	}
	conn, err := c.dialVerified(ctx, "tcp", address)
	if err != nil {
		return nil, nil, fmt.Errorf("connect to %s: %w", address, c.opts.Dialer.Explain(err))
	}
	raw, err := c.opts.Dialer.Login(ctx, conn, address, c.clientID())
	if err != nil {
		return nil, nil, fmt.Errorf("connect to %s: %w", address, err)
	}
	return raw, conn, nil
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

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// checkingWrites returns connections that write nothing once the broker has closed them, as it does
// after connections.max.idle.ms. franz-go then sends the request on a new one. After a write, nobody
// could tell whether the broker has got it.
func checkingWrites(dial dialFunc, onHangUp func()) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return &checkedConn{Conn: conn, onHangUp: onHangUp}, nil
	}
}

type checkedConn struct {
	net.Conn
	onHangUp func()
	used     bool // the first request is not checked, because only a read finds the alert that refuses a certificate
}

func (c *checkedConn) Write(b []byte) (int, error) {
	if c.used && peerclosed.Happened(c.Conn) {
		c.onHangUp()
		return 0, io.EOF
	}
	c.used = true
	return c.Conn.Write(b)
}
