package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// A dial is repeated so often if the keys differ, because the daemon may not have seen the newest
// yet. The first repetition follows at once, and each later one waits keyPause longer.
const (
	keyRetries = 4
	keyPause   = 50 * time.Millisecond
)

var (
	// errGreeting marks a failure after the port has accepted the connection.
	errGreeting = errors.New("the handshake failed")
	// errOutdated wraps net.ErrClosed, after which franz-go connects again.
	errOutdated = fmt.Errorf("the daemon has registered with other settings: %w", net.ErrClosed)
)

// NewDialer returns the Dialer of the daemons that are registered below root. It uses the cluster
// key towards those that take it, unless st denies it the key, and prefers their inner addresses.
// It refuses a broker of another cluster at a daemon's address. Any other address gets plain TCP.
func NewDialer(st registry.Store, root registry.Root) Dialer { return WithRegistry(Dialer{}, st, root) }

// WithRegistry returns d with the abilities of NewDialer, unless it has them already.
func WithRegistry(d Dialer, st registry.Store, root registry.Root) Dialer {
	if d.directory == nil && st != nil {
		d.directory = &directory{store: st, root: root, daemons: map[int32]daemon{}, foreign: map[string]error{}, asked: map[string]int{}}
	}
	return d
}

// dialDaemon is DialContext with a directory. Only the registry decides between TLS and plain
// text; a failed handshake merely makes it ask again.
func (d Dialer) dialDaemon(ctx context.Context, network, address string) (net.Conn, error) {
	if d.directory.route(address) == (route{}) {
		d.directory.await(ctx, d.directory.ask(address), readPatience)
	}
	d.directory.refresh()
	for retries := 0; ; retries++ {
		conn, err := d.follow(ctx, network, d.directory.route(address), address)
		if err == nil {
			return conn, nil
		}
		d.directory.doubt()
		if !errors.Is(err, errGreeting) {
			return nil, err
		}
		again := ctx.Err() == nil && (retries == 0 || keysDiffer(err) && retries < keyRetries)
		if !again || !pause.Sleep(ctx, time.Duration(retries)*keyPause) {
			return nil, &net.OpError{Op: "dial", Net: network, Err: err} // franz-go retries by this type
		}
	}
}

func keysDiffer(err error) bool {
	return errors.Is(err, access.ErrWrongKey) || errors.Is(err, errNoKey)
}

// follow makes one attempt to reach the daemon that advertises address.
func (d Dialer) follow(ctx context.Context, network string, r route, address string) (net.Conn, error) {
	if d.hasChoice(r) {
		conn, err := d.dialEither(ctx, network, r)
		d.directory.noteIdentity(address, err)
		return conn, err
	}
	conn, err := d.dialPort(ctx, network, cmp.Or(d.Redirects[address], address))
	if err != nil {
		return nil, err
	}
	conn, err = d.directory.greet(ctx, conn, r, address)
	if plain, ok := conn.(*plainConn); ok && plain.route.clusterID != "" {
		return d.directory.checkBeforeUse(conn, plain.route), nil
	}
	return conn, err
}

// greet shows the cluster key on a new connection, if the daemon takes it. It closes conn after an
// error. The wait for the registry comes only now, so that a dead daemon is found at once.
func (d *directory) greet(ctx context.Context, conn net.Conn, dialed route, address string) (_ net.Conn, err error) {
	brief, cancel := context.WithTimeout(ctx, timeLeft(ctx)/4)
	d.await(brief, d.refresh(), readPatience)
	known := d.awaitAddress(brief, address)
	cancel()
	switch r := d.route(address); {
	case !known:
		err = errNoListing
	case r.inner != dialed.inner:
		err = errOutdated
	case !r.keyed:
		return &plainConn{Conn: conn, directory: d, address: address, route: r}, nil
	case r.key == nil:
		err = errNoKey
	default:
		encrypted := keyClient(conn, r.key)
		err = encrypted.HandshakeContext(ctx)
		if err == nil {
			return encrypted, nil
		}
	}
	conn.Close()
	return nil, fmt.Errorf("%w: %w", errGreeting, err)
}

// keyClient returns the client's end of TLS with the key. It hangs up without an alert if the daemon
// has another key, which would otherwise count as a failed login at each rotation.
func keyClient(conn net.Conn, key *access.Key) *tls.Conn {
	config := key.TLS().Clone()
	config.VerifyConnection = func(s tls.ConnectionState) error {
		err := key.TLS().VerifyConnection(s)
		if err != nil {
			conn.Close()
		}
		return err
	}
	return tls.Client(conn, config)
}

// timeLeft returns the time until the deadline that DialContext has given ctx.
func timeLeft(ctx context.Context) time.Duration {
	deadline, _ := ctx.Deadline()
	return time.Until(deadline)
}

// A plainConn is a connection without the key. It fails if the daemon turns out to take the key,
// because it would otherwise stay without rights for as long as it lasts. It also fails if the cluster
// id has become known or has changed, because it was not checked against that id.
//
// A daemon opens its port before it registers, and answers only afterwards. So only a read of the
// registry that follows the first answer is sure to find its record.
type plainConn struct {
	net.Conn
	directory *directory
	address   string
	route     route // as it was when the connection opened
	deciding  int   // the number of that read; 0 before the first answer
	confirmed bool  // by that read
}

// Read must not be called concurrently.
func (c *plainConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.confirmed || n == 0 {
		return n, err
	}
	if c.deciding == 0 {
		c.deciding = c.directory.doubt()
	}
	c.confirmed = c.directory.await(context.Background(), c.deciding, readPatience)
	if now := c.directory.route(c.address); c.confirmed && (now.keyed || now.clusterID != c.route.clusterID) {
		c.Close()
		return 0, errOutdated
	}
	return n, err
}
