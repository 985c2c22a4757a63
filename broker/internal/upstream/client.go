package upstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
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
	// needs no metadata of its own, and a silent broker cannot delay it.
	links map[string]*link

	coordinators      map[string]int32 // by group
	coordinatorsSince time.Time
	coordinatorsAmong map[int32]string // the live brokers at that time
	lackSeen          time.Time        // when a lookup last confirmed a lasting lack of a coordinator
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
func (c *Cluster) NewClient() *Client {
	return c.newClient(checkingWrites(c.dialVerified, func() {}), nil)
}

func (c *Cluster) newClient(dial dialFunc, opts []kgo.Opt) *Client {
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
	l := new(link)
	created, err := c.cluster.opts.Dialer.NewClient([]string{address}, slices.Concat(c.opts, []kgo.Opt{kgo.WithHooks(l)})...)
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
		return nil, notSent{fmt.Errorf("broker %d is not in Kafka's metadata: %w", broker, kerr.BrokerNotAvailable)}
	}
	began := time.Now()
	ctx, stop := c.cluster.whileListed(ctx, broker, address)
	defer stop()
	resp, err := c.sendTo(ctx, address, req)
	if err == nil || mayPass(err) {
		c.cluster.noteOutcome(ctx, address, began, RequestQuota, throttleOf(resp), err)
	}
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

func throttleOf(resp kmsg.Response) time.Duration {
	if throttled, ok := resp.(kmsg.ThrottleResponse); ok {
		millis, _ := throttled.Throttle()
		return time.Duration(millis) * time.Millisecond
	}
	return 0
}

// whileListed returns a context that ends when a slow broker has left the routes. A broker that
// stands still neither answers nor closes the connection.
func (c *Cluster) whileListed(ctx context.Context, broker int32, address string) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	watch := time.AfterFunc(hedgeDelay, func() {
		for changed := c.Changed(); c.Routes().Brokers[broker] == address; changed = c.Changed() {
			select {
			case <-ctx.Done():
				return
			case <-changed:
			}
		}
		cancel(errBrokerLeft)
	})
	return ctx, func() { watch.Stop(); cancel(nil) }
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
