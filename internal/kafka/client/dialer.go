package client

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/kafka/private"
)

// dialLimit bounds an attempt to connect if its context does not end sooner. It is
// franz-go's default.
const dialLimit = 10 * time.Second

// A Dialer says how a process reaches brokers. Every connection to a Kafka port comes from
// its DialContext, and every franz-go client from its NewClient. The zero value dials the
// advertised addresses over TCP; [NewDialer] returns the one for Muster's daemons.
type Dialer struct {
	// Dial opens a connection to host:port. Nil means TCP.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Redirects maps the advertised address of a broker to the one to dial instead.
	Redirects map[string]string

	directory *directory // nil unless the brokers are Muster's daemons

	security Security
}

// DialContext connects to the broker that advertises address.
func (d Dialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialLimit)
	defer cancel()
	if d.directory != nil {
		return d.dialDaemon(ctx, network, address)
	}
	conn, err := d.dialPort(ctx, network, cmp.Or(d.Redirects[address], address))
	if err != nil {
		return nil, err
	}
	return d.security.secure(ctx, conn, address)
}

func (d Dialer) dialPort(ctx context.Context, network, target string) (net.Conn, error) {
	if d.Dial != nil {
		return d.Dial(ctx, target)
	}
	return new(net.Dialer).DialContext(ctx, network, target)
}

// NewClient returns a franz-go client of the cluster at seeds (host:port). It connects on
// first use. If opts replace the dial function, the new one must call d.DialContext.
func (d Dialer) NewClient(seeds []string, opts ...kgo.Opt) (*kgo.Client, error) {
	own := []kgo.Opt{kgo.SeedBrokers(seeds...), kgo.Dialer(d.DialContext), kgo.MaxVersions(newestVersions())}
	if d.UsesSASL() {
		own = append(own, kgo.SASL(d.security.SASL))
	}
	client, err := kgo.NewClient(append(own, opts...)...)
	if err != nil {
		return nil, fmt.Errorf("client of brokers %v: %w", seeds, err)
	}
	return client, nil
}

// newestVersions returns the newest version of each request that a client may send. Callers
// share the table, which is costly to build, and must not change it.
var newestVersions = sync.OnceValue(func() *kversion.Versions {
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(kmsg.OffsetCommit.Int16(), Version)
	versions.SetMaxKeyVersion(kmsg.OffsetFetch.Int16(), Version)
	return versions
})

// connect opens the connection of a Channel.
func (d Dialer) connect(ctx context.Context, address string, limit time.Duration) (*conn, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	nc, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return newConn(nc, address), nil
}

func newConn(nc net.Conn, address string) *conn {
	return &conn{nc: nc, address: address, format: kmsg.NewRequestFormatter(kmsg.FormatterClientID(private.ClientConsumer))}
}
