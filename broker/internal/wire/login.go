package wire

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"time"

	"github.com/muster-io/muster/internal/access"
)

// loginTimeout bounds TLS and SASL together.
const loginTimeout = 10 * time.Second

// Why a login fails, besides wrong credentials and faults of the protocol.
var (
	ErrLoginTimeout = fmt.Errorf("the client has not logged in within %s", loginTimeout)
	ErrEvicted      = errors.New("too many connections are waiting to log in")
	ErrNotAllowed   = errors.New("the address may not connect without a password or a certificate")
)

var errRevoked = errors.New("the user was deleted, its profile revoked, or its password or the cluster key replaced")

var errMisdirected = errors.New("the client has dialed the name of another server")

// An Endpoint says how the clients of a listener log in.
type Endpoint struct {
	// Name becomes Request.Listener.
	Name string
	// Users has the passwords and the cluster key. It is required.
	Users *access.Table

	// TLS, if set, returns the settings for a new connection. If they verify the client's
	// certificate, its subject is the principal.
	TLS func() *tls.Config
	// Misdirected, if set, reports whether the server name of a client's TLS is that of another server. The
	// connection is then closed after the handshake.
	Misdirected func(client access.Client, serverName string) bool
	// ClusterKey makes a listener without TLS also accept TLS with the cluster key.
	ClusterKey bool
	// Viewers makes it accept the keys of viewers and profiles too. The handlers must then check rights.
	Viewers bool
	// Allow, if not empty, limits clients without the cluster key to these networks and loopback.
	Allow []netip.Prefix

	// SASL requires a password. The server must have called RegisterSASL.
	SASL bool
	// InsecurePlain offers the mechanism PLAIN without TLS beyond loopback too.
	InsecurePlain bool
	// SessionLifetime is how soon a client must authenticate again (KIP-368); zero for never.
	SessionLifetime time.Duration

	// OnLogin is required. It hears how each login ends, unless the client hangs up first or has
	// nothing to prove. The server does not log failed logins, because anybody can cause them.
	OnLogin func(client access.Client, err error)
}

// login runs before the reader's loop, and finds out who the client is.
func (c *conn) login() error {
	if c.endpoint == nil {
		return nil
	}
	timeout := time.AfterFunc(loginTimeout, func() { c.abort(ErrLoginTimeout) })
	defer timeout.Stop()
	e := c.endpoint
	allowed := len(e.Allow) == 0 || access.InNetworks(c.client.Address, e.Allow)
	open := allowed && e.TLS == nil && !e.SASL
	if !allowed && !e.ClusterKey {
		return c.refusePlain(c.nc, ErrNotAllowed)
	}
	if open { // old clients connect long before their first request
		timeout.Stop()
	}
	if err := c.armRead(c.srv.opts.IdleTimeout); err != nil {
		return err
	}
	var first [1]byte
	if _, err := c.nc.Read(first[:]); err != nil {
		return c.loginCut(err)
	}
	if open {
		timeout.Reset(loginTimeout)
	}
	c.srv.heardFrom(c)

	in := &input{rest: c.nc, first: first[0], pushed: true}
	switch {
	case e.ClusterKey && in.first == tlsHandshake:
		return c.loginWithKey(in)
	case !allowed:
		return c.refusePlain(in, ErrNotAllowed)
	case e.TLS != nil:
		return c.loginWithTLS(in)
	case e.SASL:
		return c.loginWithSASL(in)
	}
	c.wake(in.first)
	return c.admit(nil)
}

func (c *conn) loginWithKey(in io.Reader) error {
	users := c.endpoint.Users
	key := users.Key()
	if key == nil {
		return errors.New("the registry has no cluster key")
	}
	config := key.TLS()
	if c.endpoint.Viewers {
		config = key.ServerTLS(users)
	}
	if err := c.startTLS(in, config); err != nil {
		return fmt.Errorf("this port takes TLS only with the cluster key: %w", err)
	}
	client, valid, err := key.Identify(users, c.tls.ConnectionState(), c.client)
	if err != nil {
		return err
	}
	c.client.Principal = client.Principal
	c.client.Profile, c.client.Viewer, c.client.Agent = client.Profile, client.Viewer, client.Agent
	return c.admit(valid)
}

func (c *conn) loginWithTLS(in *input) (err error) {
	if in.first != tlsHandshake {
		return c.refusePlain(in, errors.New("the listener requires TLS, and the client does not use it"))
	}
	if err := c.startTLS(in, c.endpoint.TLS()); err != nil {
		return err
	}
	// A client that takes this server for another would repeat its requests here for ever, whereas a new
	// connection makes it ask DNS again.
	if name := c.tls.ConnectionState().ServerName; name != "" && c.endpoint.Misdirected != nil && c.endpoint.Misdirected(c.client, name) {
		return errMisdirected
	}
	if c.endpoint.SASL {
		return c.loginWithSASL(c.stream)
	}
	if chains := c.tls.ConnectionState().VerifiedChains; len(chains) > 0 {
		c.client.Principal, err = access.CertificatePrincipal(chains[0][0])
		if err != nil {
			return err
		}
	}
	return c.admit(nil)
}

// admit completes a login, which holds until valid returns false. valid may be nil.
func (c *conn) admit(valid func() bool) error {
	c.srv.mu.Lock()
	c.srv.lobby.remove(c)
	c.valid = valid
	c.srv.mu.Unlock()
	if valid != nil && !valid() { // CloseRevoked may have run just before
		return errRevoked
	}
	c.loggedIn = true
	if c.tls != nil {
		c.tls.socket.login = nil
	}
	if c.client.Principal != "" {
		c.endpoint.OnLogin(c.client, nil)
	}
	return nil
}

// loginCut classifies an error of the socket during a login.
func (c *conn) loginCut(err error) error {
	if c.isDraining() {
		return errDraining
	}
	return fmt.Errorf("%w: %w", errClientGone, err)
}

// CloseRevoked closes the connections whose login holds no longer. Call it after a change of Endpoint.Users.
func (s *Server) CloseRevoked() (closed int) {
	var revoked []*conn
	s.mu.Lock()
	for c := range s.connections {
		if !c.stopIfRevoked() {
			continue
		}
		closed++
		if !c.changesLogin {
			revoked = append(revoked, c)
		}
	}
	s.mu.Unlock()
	for _, c := range revoked {
		c.abort(errRevoked)
	}
	return closed
}

// stopIfRevoked reports whether the login has just ended. The connection then begins no further Handler
// or Answer. The caller holds Server.mu.
func (c *conn) stopIfRevoked() bool {
	if c.valid == nil || c.valid() {
		return false
	}
	c.valid = nil
	c.revoked.Store(true)
	c.setReason(errRevoked)
	c.drain()
	return true
}

// ChangesLogin says that the request may end the login of its own connection. Its response is then still
// written, as the last one. Only an Answer may call it, and before it makes the change.
func (r *Request) ChangesLogin() {
	if c := r.conn; c != nil {
		c.srv.mu.Lock()
		defer c.srv.mu.Unlock()
		r.changesLogin, c.changesLogin = true, true
	}
}

// recheckLogin follows the response to a request that has called ChangesLogin. It does not leave the end to
// CloseRevoked, whose abort could make TCP throw that response away.
func (c *conn) recheckLogin() {
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()
	c.changesLogin = false
	c.stopIfRevoked()
}
