package upstream

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/peerclosed"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
)

// maxIdle is how long a Producer's connection may be unused. A firewall may drop it without a word,
// and Kafka would then seem to have got the next request.
const maxIdle = 30 * time.Second

// busyIdle is the pause below which a connection is not worth the millisecond that Alive takes.
const busyIdle = 50 * time.Millisecond

// A Producer sends Produce requests on its own connections. Unlike a Client it does not copy the
// records, and it does all work in the caller's goroutine. It is safe for concurrent use, with one
// request at a time to each broker.
type Producer struct {
	cluster *Cluster

	mu   sync.Mutex
	idle map[int32]*producerConn // by broker
}

type producerConn struct {
	*client.Raw
	socket net.Conn
	used   time.Time // of the last response
}

// usable reports whether a request that is written now will reach the broker. Kafka and proxies close
// connections at times of their own.
func (c *producerConn) usable() bool {
	idle := time.Since(c.used)
	if c.Expired() || idle >= maxIdle {
		return false
	}
	if peerclosed.Detectable {
		return !peerclosed.Happened(c.socket)
	}
	return idle < busyIdle || c.Alive()
}

// NewProducer returns a Producer that connects on first use.
func (c *Cluster) NewProducer() *Producer {
	return &Producer{cluster: c, idle: map[int32]*producerConn{}}
}

// Produce sends a request once, and sets its version. The error wraps ErrNotSent if the broker has
// certainly not received it. The caller must wait for the throttle time of the last response.
func (p *Producer) Produce(ctx context.Context, broker int32, req *kmsg.ProduceRequest) (*kmsg.ProduceResponse, error) {
	began := time.Now()
	conn, err := p.take(ctx, broker)
	if err != nil {
		p.cluster.Observe(ctx, broker, req, began, 0, err)
		return nil, notSent{err}
	}
	unwatch := context.AfterFunc(ctx, conn.Close)
	resp, err := conn.Produce(req, time.Duration(req.TimeoutMillis)*time.Millisecond+SilenceLimit)
	var throttled time.Duration
	if err == nil {
		throttled = time.Duration(resp.ThrottleMillis) * time.Millisecond
	}
	p.cluster.Observe(ctx, broker, req, began, throttled, err)
	if open := unwatch(); err != nil || !open {
		conn.Close()
		return resp, err
	}
	conn.used = time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle[broker] = conn
	return resp, nil
}

// take returns a connection that is ready for a request.
func (p *Producer) take(ctx context.Context, broker int32) (*producerConn, error) {
	p.mu.Lock()
	conn := p.idle[broker]
	delete(p.idle, broker)
	p.mu.Unlock()
	if conn != nil {
		if ctx.Err() == nil && conn.usable() {
			return conn, nil
		}
		conn.Close()
	}
	raw, socket, err := p.cluster.dialRaw(ctx, broker)
	if err != nil {
		return nil, err
	}
	if err := upstreaminfo.CheckVersions(raw.Supports, kmsg.Produce); err != nil {
		raw.Close()
		return nil, fmt.Errorf("broker %d: %w", broker, err)
	}
	return &producerConn{Raw: raw, socket: socket}, nil
}

// Close ends the connections. No request may be under way.
func (p *Producer) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, conn := range p.idle {
		conn.Close()
	}
	clear(p.idle)
}
