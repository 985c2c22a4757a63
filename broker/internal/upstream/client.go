package upstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// ErrNotSent marks the error of a request that Kafka has certainly not received.
var ErrNotSent = errors.New("not sent")

// notSent adds ErrNotSent to an error without changing its text.
type notSent struct{ error }

func (e notSent) Unwrap() []error { return []error{e.error, ErrNotSent} }

// A Client has its own connections to Kafka, which it opens on first use. Kafka answers the
// requests of a connection in order, so a part whose requests must not wait for others needs its
// own Client. It is safe for concurrent use.
type Client struct {
	cluster *Cluster
	opts    []kgo.Opt

	mu     sync.Mutex
	closed bool
	// links has a franz-go client for each address, whose only seed is that address. Such a client
	// needs no metadata of its own, and a silent broker cannot delay it. The one for Ask is under "".
	links map[string]*link
}

type link struct {
	*kgo.Client
	writes [kmsg.MaxKey + 1]atomic.Int64 // by request key
}

// OnBrokerWrite implements kgo.HookBrokerWrite.
func (l *link) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, written int, _, _ time.Duration, _ error) {
	if written > 0 {
		l.writes[key].Add(1)
	}
}

// NewClient returns a Client that has no connection yet.
func (c *Cluster) NewClient() *Client { return c.newClient(c.dialVerified, nil) }

func (c *Cluster) newClient(dial func(context.Context, string, string) (net.Conn, error), opts []kgo.Opt) *Client {
	own := []kgo.Opt{kgo.Dialer(dial), kgo.ClientID(c.clientID()), kgo.DisableClientMetrics(), kgo.WithHooks(c.metrics)}
	return &Client{cluster: c, opts: append(own, opts...), links: map[string]*link{}}
}

func (c *Client) linkTo(address string) (*link, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, kgo.ErrClientClosed
	}
	if l := c.links[address]; l != nil {
		return l, nil
	}
	seeds := []string{address}
	if address == "" {
		seeds = c.cluster.opts.Seeds
	}
	l := new(link)
	created, err := c.cluster.opts.Dialer.NewClient(seeds, slices.Concat(c.opts, []kgo.Opt{kgo.WithHooks(l)})...)
	if err != nil {
		return nil, err
	}
	l.Client, c.links[address] = created, l
	return l, nil
}

// Send sends a request once, to one broker, in the newest version that both know. The error
// wraps ErrNotSent if the broker has certainly not received it.
func (c *Client) Send(ctx context.Context, broker int32, req kmsg.Request) (kmsg.Response, error) {
	address := c.cluster.Routes().Brokers[broker]
	if address == "" {
		return nil, notSent{fmt.Errorf("broker %d is not in Kafka's metadata", broker)}
	}
	resp, err := c.sendTo(ctx, address, req)
	if err != nil {
		return nil, fmt.Errorf("broker %d of Kafka (%s): %w", broker, address, err)
	}
	return resp, nil
}

func (c *Client) sendTo(ctx context.Context, address string, req kmsg.Request) (kmsg.Response, error) {
	l, err := c.linkTo(address)
	if err != nil {
		return nil, notSent{err}
	}
	began, writes := time.Now(), l.writes[req.Key()].Load()
	resp, err := l.SeedBrokers()[0].Request(ctx, req)
	c.cluster.metrics.observe(ctx, req, began, err)
	if err == nil {
		return resp, nil
	}
	// A request whose context has ended may still be in the middle of its write.
	if ctx.Err() == nil && !errors.Is(err, kgo.ErrClientClosed) && l.writes[req.Key()].Load() == writes {
		return nil, notSent{c.cluster.opts.Dialer.Explain(err)}
	}
	return nil, cmp.Or(context.Cause(ctx), c.cluster.opts.Dialer.Explain(err))
}

// Ask sends a request as franz-go's Request does: it splits, routes, retries and merges.
func (c *Client) Ask(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	l, err := c.linkTo("")
	if err != nil {
		return nil, err
	}
	began := time.Now()
	resp, err := l.Request(ctx, req)
	c.cluster.metrics.observe(ctx, req, began, err)
	if err != nil {
		err = fmt.Errorf("%s: %w", c.cluster, c.cluster.opts.Dialer.Explain(err))
	}
	return resp, err
}

// AskSharded is like Ask, but returns the response or error of each broker.
func (c *Client) AskSharded(ctx context.Context, req kmsg.Request) []kgo.ResponseShard {
	l, err := c.linkTo("")
	if err != nil {
		return []kgo.ResponseShard{{Req: req, Err: err}}
	}
	began := time.Now()
	shards := l.RequestSharded(ctx, req)
	for _, s := range shards {
		err = cmp.Or(err, s.Err)
	}
	c.cluster.metrics.observe(ctx, req, began, err)
	return shards
}

// Close ends the connections, and the requests that are under way.
func (c *Client) Close() {
	c.mu.Lock()
	links := c.links
	c.closed, c.links = true, nil
	c.mu.Unlock()
	for _, l := range links {
		l.Close()
	}
}
