package oldzk

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/base/hedge"
	"github.com/muster-io/muster/internal/base/libtext"
	"github.com/muster-io/muster/internal/base/pause"
)

const (
	// nextServerAfter is how long a server may be silent before the next one is asked as well.
	nextServerAfter = time.Second
	// handshakeLimit leaves time to report the causes within connectLimit.
	handshakeLimit = connectLimit - time.Second
)

// A Login says how to log in to a ZooKeeper. The zero value means plain TCP without a user.
type Login struct {
	// TLS, if not nil, returns the configuration for a server's host.
	TLS func(host string) *tls.Config
	// Digest, if not nil, returns USER:PASSWORD for the scheme digest. It is called for each session.
	Digest func() (string, error)

	dial func(ctx context.Context, address string) (net.Conn, error)
}

// Through returns a Login that connects by dial instead of TCP, unless dial is nil.
func Through(l Login, dial func(ctx context.Context, address string) (net.Conn, error)) Login {
	l.dial = dial
	return l
}

func (l Login) connect(ctx context.Context, address string) (net.Conn, error) {
	if l.dial != nil {
		return l.dial(ctx, address)
	}
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

// A dialer opens the connections of a session, and keeps their failures, which the library only logs.
// To the library it is one server. The library itself would fail for one name that does not resolve,
// and wait a minute for a silent server.
type dialer struct {
	ctx     context.Context // ends with the session
	login   Login
	refused chan struct{} // gets a token when the handshake has failed for good with every server

	// Only the library's one goroutine uses these.
	servers []string
	tried   bool // since the last connection

	mu   sync.Mutex
	last error
}

// Init, Len, Next and Connected implement zk.HostProvider.
func (d *dialer) Init([]string) error { return nil }
func (d *dialer) Len() int            { return 1 }
func (d *dialer) Connected()          { d.tried = false }

func (d *dialer) Next() (server string, triedAll bool) {
	triedAll = d.tried
	d.tried = true
	return d.servers[0], triedAll
}

func (d *dialer) dial(string, string, time.Duration) (net.Conn, error) {
	placeholder, _ := net.Pipe()
	return &lateConn{Conn: placeholder, dialer: d}, nil
}

// A lateConn chooses its server at the first write, which is the library's handshake.
type lateConn struct {
	net.Conn
	dialer *dialer
	in     *bufio.Reader
}

func (c *lateConn) Read(b []byte) (int, error) { return c.in.Read(b) }

func (c *lateConn) Write(b []byte) (int, error) {
	if c.in != nil {
		// The read reports the failure. The library would answer a failed write twice, which can block it for ever.
		if _, err := c.Conn.Write(b); err != nil {
			c.Close()
		}
		return len(b), nil
	}
	g, err := c.dialer.greetAny(b)
	if err != nil {
		return 0, err
	}
	c.Conn, c.in = g.conn, g.in
	return len(b), nil
}

// A greeted is a connection on which the answer to a handshake has begun.
type greeted struct {
	server string
	conn   net.Conn
	in     *bufio.Reader
	keep   func() bool // otherwise it is closed when the search ends
}

var errSilent = errors.New("it does not answer")

func (d *dialer) greetAny(handshake []byte) (greeted, error) {
	search, cancel := context.WithTimeout(d.ctx, handshakeLimit)
	defer cancel()
	g, failures := hedge.First(search, d.servers, nextServerAfter, func(ctx context.Context, server string) (greeted, error) {
		return hedge.Resolved(ctx, server, nextServerAfter, func(ctx context.Context, target string) (greeted, error) {
			conn, err := d.login.connect(ctx, target)
			if err != nil {
				return greeted{}, err
			}
			hangUp := func() { conn.Close() }
			defer context.AfterFunc(ctx, hangUp)()
			g := greeted{server: server, conn: conn, keep: context.AfterFunc(search, hangUp)}
			err = g.greet(d.login, handshake)
			if ctx.Err() != nil {
				err = errSilent
			}
			return g, err
		})
	})
	if failures != nil {
		d.noteFailures(failures)
		return g, failures
	}
	g.keep()
	d.servers = hedge.Prefer(d.servers, g.server)
	return g, nil
}

// greet also waits for the answer, because only there does TLS 1.3 refuse a client's certificate.
func (g *greeted) greet(login Login, handshake []byte) error {
	if login.TLS != nil {
		host, _, _ := net.SplitHostPort(g.server)
		g.conn = tls.Client(g.conn, login.TLS(host))
	}
	if _, err := g.conn.Write(handshake); err != nil {
		return err
	}
	g.in = bufio.NewReader(g.conn)
	size, err := g.in.Peek(4)
	if err == nil && binary.BigEndian.Uint32(size) > 1024 {
		return errors.New("its answer is not ZooKeeper's: it is another service, or may require --zookeeper-tls")
	}
	if err != nil {
		return err
	}
	return g.refuseDaemon()
}

func (d *dialer) noteFailures(failures hedge.Failures) {
	allFinal := true
	for server, err := range failures {
		var final bool
		final, failures[server] = d.login.explainFailure(err)
		allFinal = allFinal && final
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.last = failures
	if len(failures) == 1 {
		d.last = failures[d.servers[0]]
	}
	if allFinal {
		pause.Signal(d.refused)
	}
}

// explainFailure also reports whether another attempt would be in vain.
func (l Login) explainFailure(err error) (final bool, _ error) {
	const crowded = "or this host has reached its maxClientCnxns, or it has no quorum"
	unverified, _ := errors.AsType[*tls.CertificateVerificationError](err)
	_, otherHost := errors.AsType[x509.HostnameError](err)
	alert, _ := errors.AsType[*net.OpError](err)
	closed := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
	switch {
	case errors.Is(err, ErrDaemon):
		return true, err
	case unverified != nil && otherHost:
		return true, fmt.Errorf("its certificate is not accepted (%w); check the server's host name; --zookeeper-tls-verify chain skips this check", unverified.Err)
	case unverified != nil:
		return true, fmt.Errorf("its certificate is not accepted (%w); check --zookeeper-cacert", unverified.Err)
	case alert != nil && alert.Op == libtext.RemoteAlert:
		return true, fmt.Errorf("it ended the TLS handshake (%w); check --zookeeper-cert and --zookeeper-key", alert.Err)
	case closed && l.TLS == nil:
		return false, errors.New("it closed the connection, and may require --zookeeper-tls; " + crowded)
	case closed:
		return false, errors.New("it closed the connection; check that this port uses TLS, and --zookeeper-cert; " + crowded)
	}
	return false, err
}

func (d *dialer) lastFailure() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.last
}

// explain says which user lacks a right. ZooKeeper accepts any password, and only denies the nodes.
func (c *Conn) explain(err error) error {
	switch {
	case !errors.Is(err, zk.ErrNoAuth), errors.Is(err, errMasked):
		return err
	case c.user == "":
		return fmt.Errorf("%w (there is no --zookeeper-auth-file)", err)
	}
	return fmt.Errorf("%w (user %q lacks the right, or the password in --zookeeper-auth-file is wrong)", err, c.user)
}
