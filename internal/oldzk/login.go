package oldzk

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/go-zookeeper/zk"
)

// handshakeLimit leaves time for another server within connectLimit.
const handshakeLimit = 4 * time.Second

// A Login says how to log in to a ZooKeeper. The zero value means plain TCP without a user.
type Login struct {
	// TLS, if not nil, returns the configuration for a server's host.
	TLS func(host string) *tls.Config
	// Digest, if not nil, returns USER:PASSWORD for the scheme digest. It is called for each session.
	Digest func() (string, error)
}

// A dialer opens the connections of a session, and keeps their failures, which the library only logs.
type dialer struct {
	login   Login
	servers int
	refused chan struct{} // closed when TLS has failed for good with every server

	mu       sync.Mutex
	last     error
	refusals map[string]bool
}

func (d *dialer) dial(network, address string, limit time.Duration) (net.Conn, error) {
	conn, err := net.DialTimeout(network, address, limit)
	if err != nil {
		d.noteFailure(address, err)
		return nil, err
	}
	if d.login.TLS != nil {
		ctx, cancel := context.WithTimeout(context.Background(), handshakeLimit)
		defer cancel()
		host, _, _ := net.SplitHostPort(address)
		encrypted := tls.Client(conn, d.login.TLS(host))
		if err := encrypted.HandshakeContext(ctx); err != nil {
			conn.Close()
			d.noteFailure(address, err)
			return nil, err
		}
		conn = encrypted
	}
	return &watchedConn{Conn: conn, failed: func(err error) { d.noteFailure(address, err) }}, nil
}

// A watchedConn reports the failure of its first read, where TLS 1.3 refuses a client's certificate.
type watchedConn struct {
	net.Conn
	failed func(error)
	used   bool
}

func (c *watchedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err != nil && !c.used {
		c.failed(err)
	}
	c.used = true
	return n, err
}

func (d *dialer) noteFailure(address string, err error) {
	unverified, _ := errors.AsType[*tls.CertificateVerificationError](err)
	_, otherHost := errors.AsType[x509.HostnameError](err)
	alert, _ := errors.AsType[*net.OpError](err)
	alerted := alert != nil && alert.Op == "remote error"
	closed := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
	switch {
	case unverified != nil && otherHost:
		err = fmt.Errorf("its certificate is not accepted (%w); check the server's host name; --zookeeper-tls-verify chain skips this check", unverified.Err)
	case unverified != nil:
		err = fmt.Errorf("its certificate is not accepted (%w); check --zookeeper-cacert", unverified.Err)
	case alerted:
		err = fmt.Errorf("it ended the TLS handshake (%w); check --zookeeper-cert and --zookeeper-key", alert.Err)
	case closed && d.login.TLS == nil:
		err = errors.New("it closed the connection, and may require --zookeeper-tls")
	case closed:
		err = errors.New("it closed the connection; check that this port uses TLS, and --zookeeper-cert")
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.refusals) > 0 && unverified == nil && !alerted {
		return // a refusal says more
	}
	d.last = err
	if (unverified != nil || alerted) && !d.refusals[address] {
		d.refusals[address] = true
		if len(d.refusals) == d.servers {
			close(d.refused)
		}
	}
}

func (d *dialer) lastFailure() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.last
}

// hosts returns the source of the addresses to dial.
func (l Login) hosts() zk.HostProvider {
	if l.TLS != nil {
		return &namedHosts{}
	}
	return zk.NewDNSHostProvider()
}

// namedHosts gives out the servers in turn. The library's own provider replaces their names, which
// the certificates are for, with IP addresses. Only the library's one goroutine calls it.
type namedHosts struct {
	servers      []string
	next, failed int
}

func (h *namedHosts) Init(servers []string) error {
	h.servers, h.next = servers, rand.N(len(servers))
	return nil
}

func (h *namedHosts) Len() int { return len(h.servers) }

func (h *namedHosts) Next() (server string, triedAll bool) {
	h.next = (h.next + 1) % len(h.servers)
	triedAll = h.failed > 0 && h.failed%len(h.servers) == 0
	h.failed++
	return h.servers[h.next], triedAll
}

func (h *namedHosts) Connected() { h.failed = 0 }

// explain says which user lacks a right. ZooKeeper accepts any password, and only denies the nodes.
func (c *Conn) explain(err error) error {
	switch {
	case !errors.Is(err, zk.ErrNoAuth):
		return err
	case c.user == "":
		return fmt.Errorf("%w (there is no --zookeeper-auth-file)", err)
	}
	return fmt.Errorf("%w (user %q lacks the right, or the password in --zookeeper-auth-file is wrong)", err, c.user)
}
