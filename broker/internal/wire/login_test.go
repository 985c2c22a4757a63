package wire

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/certs"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const password, oddName = "pass wörd", "b,o=b"

func testUsers(t testing.TB) *access.Table {
	e := access.Editor{Store: memory.New(), Table: access.NewTable("")}
	set := func(u *access.User, _ bool) (bool, error) { return true, u.SetPassword(password) }
	_, keyErr := access.WriteKey(t.Context(), e.Store, "")
	setErr := errors.Join(e.ChangeUser(t.Context(), "alice", set), e.ChangeUser(t.Context(), oddName, set))
	table, err := access.Load(t.Context(), e.Store, "")
	if err := errors.Join(keyErr, setErr, err); err != nil {
		t.Fatal(err)
	}
	return table
}

// A guarded server answers FindCoordinator with the client's principal.
type guarded struct {
	*Server
	t      *testing.T
	pipes  *pipes // their address is in no network
	logins chan error
	served chan string
}

func newGuarded(o Options) *guarded {
	g := &guarded{Server: New(o), pipes: newPipes(), logins: make(chan error, 11_000), served: make(chan string, 11_000)}
	g.RegisterSASL()
	g.Register(keyApiVersions, 0, 3, empty)
	g.Register(keyProduce, 0, 0, empty)
	g.Register(kmsg.FindCoordinator.Int16(), 0, 0, func(_ context.Context, r *Request) Answer {
		g.served <- r.Client.Principal
		return Ready(&kmsg.FindCoordinatorResponse{Host: r.Client.Principal})
	})
	return g
}

func (g *guarded) start(t *testing.T, ln net.Listener, e Endpoint) *guarded {
	g.t, e.OnLogin = t, func(_ access.Client, err error) { g.logins <- err }
	var serving sync.WaitGroup
	serving.Go(func() { _ = g.ServeEndpoint(t.Context(), ln, &e) })
	t.Cleanup(serving.Wait)
	return g
}

func serveGuarded(t *testing.T, o Options, e Endpoint) *guarded {
	g := newGuarded(o)
	return g.start(t, g.pipes, e)
}

func (g *guarded) dial() *rawConn { return dialPipes(g.t, g.pipes) }

// wantFailure waits for the end of c without another response, and checks the reported cause.
func (g *guarded) wantFailure(c *rawConn, cause string) {
	g.t.Helper()
	if rest, _ := io.ReadAll(c); len(rest) > 0 {
		g.t.Errorf("%d bytes before the end", len(rest))
	}
	var err error
	for err == nil {
		err = receive1(g.t, "a failed login", g.logins)
	}
	if !strings.Contains(err.Error(), cause) || strings.Contains(err.Error(), password) {
		g.t.Errorf("the login failed with %q, want %q", err, cause)
	}
}

func ask[R kmsg.Response](c *rawConn, req kmsg.Request) R {
	c.t.Helper()
	c.send(req)
	resp, body := req.ResponseKind(), c.frame()
	if resp.IsFlexible() {
		body = body[1:]
	}
	if err := resp.ReadFrom(body); err != nil {
		c.t.Fatal(err)
	}
	return resp.(R)
}

func (c *rawConn) wantPrincipal(want string) {
	c.t.Helper()
	if got := ask[*kmsg.FindCoordinatorResponse](c, new(kmsg.FindCoordinatorRequest)); got.Host != want || got.ErrorCode != 0 {
		c.t.Errorf("got %+v, want principal %q", got, want)
	}
}

func (c *rawConn) handshake(version int16, mechanism string) int16 {
	return ask[*kmsg.SASLHandshakeResponse](c, &kmsg.SASLHandshakeRequest{Version: version, Mechanism: mechanism}).ErrorCode
}

func sized(b []byte) []byte { return append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), b...) }

// bare stands for tokens without SaslAuthenticate, and for their failure without an error code.
const bare = -1

// logIn runs franz-go's side of the exchange in a version of SaslAuthenticate.
func (c *rawConn) logIn(version int16, m sasl.Mechanism) *kmsg.SASLAuthenticateResponse {
	c.t.Helper()
	resp := &kmsg.SASLAuthenticateResponse{ErrorCode: c.handshake(min(version+1, 1), m.Name())}
	session, token, err := m.Authenticate(c.t.Context(), "")
	for done := false; !done && err == nil && resp.ErrorCode == 0; done, token, err = session.Challenge(resp.SASLAuthBytes) {
		if version != bare {
			resp = ask[*kmsg.SASLAuthenticateResponse](c, &kmsg.SASLAuthenticateRequest{Version: version, SASLAuthBytes: token})
			continue
		}
		c.raw(sized(token))
		var size uint32
		if binary.Read(c, binary.BigEndian, &size) != nil {
			resp.ErrorCode = bare
		}
		resp.SASLAuthBytes, _ = io.ReadAll(io.LimitReader(c, int64(size)))
	}
	if err != nil && resp.ErrorCode == 0 {
		c.t.Fatal(err)
	}
	return resp
}

func mechanisms(user, password string) []sasl.Mechanism {
	auth := scram.Auth{User: user, Pass: password}
	return []sasl.Mechanism{auth.AsSha256Mechanism(), auth.AsSha512Mechanism(), plain.Auth{User: user, Pass: password}.AsMechanism()}
}

func TestLoginInEveryVersion(t *testing.T) {
	users := testUsers(t)
	bubble.Test(t, func(t *testing.T) {
		g := serveGuarded(t, Options{}, Endpoint{Users: users, SASL: true, InsecurePlain: true})
		for version, failure := range map[int16]int16{bare: bare, 0: 58, 1: 58, 2: 58} {
			for i, m := range mechanisms(oddName, password) {
				c := g.dial()
				c.send(&kmsg.ApiVersionsRequest{Version: 4}) // too new
				c.frame()
				ask[*kmsg.ApiVersionsResponse](c, new(kmsg.ApiVersionsRequest))
				c.logIn(version, m)
				time.Sleep(2 * loginTimeout)
				if code := c.handshake(1, m.Name()); code != 34 {
					t.Errorf("a second handshake without a lifetime got error %d", code)
				}
				c.wantPrincipal("User:" + oddName)
				for user, cause := range map[string]string{"alice": "wrong password", password: "unknown user"} {
					c, began := g.dial(), time.Now()
					if code := c.logIn(version, mechanisms(user, "guess")[i]).ErrorCode; code != failure || time.Since(began) != failureDelay {
						t.Errorf("%s, version %d, %s: error %d after %s", m.Name(), version, cause, code, time.Since(began))
					}
					g.wantFailure(c, cause)
				}
			}
		}
	})
}

func TestNothingIsServedBeforeTheLogin(t *testing.T) {
	users := testUsers(t)
	bubble.Test(t, func(t *testing.T) {
		g := serveGuarded(t, Options{}, Endpoint{Users: users, SASL: true})
		want := func(got, code int16) {
			t.Helper()
			if got != code {
				t.Errorf("error %d, want %d", got, code)
			}
		}
		for cause, act := range map[string]func(*rawConn){
			"requires SASL":        func(c *rawConn) { c.send(new(kmsg.FindCoordinatorRequest)) },
			"PLAIN requires TLS":   func(c *rawConn) { want(c.handshake(1, "PLAIN"), 33) },
			`mechanism "GSSAPI"`:   func(c *rawConn) { want(c.handshake(0, "GSSAPI"), 33) },
			"at most 16384 bytes":  func(c *rawConn) { c.raw([]byte{0, 0, 64, 1}) },
			"the client uses TLS":  func(c *rawConn) { c.raw([]byte{tlsHandshake, 3, 1, 0}) },
			"malformed":            func(c *rawConn) { c.raw(sized([]byte("\x00alice\x00" + password))) },
			"sent Produce instead": func(c *rawConn) { c.handshake(1, "SCRAM-SHA-256"); c.send(new(kmsg.ProduceRequest)) },
			"sent FindCoordinator instead": func(c *rawConn) {
				c.handshake(1, "SCRAM-SHA-256")
				ask[*kmsg.SASLAuthenticateResponse](c, &kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("n,,n=alice,r=x")})
				want(ask[*kmsg.FindCoordinatorResponse](c, new(kmsg.FindCoordinatorRequest)).ErrorCode, 34)
			},
			"within 12 requests": func(c *rawConn) {
				for range maxLoginFrames {
					ask[*kmsg.ApiVersionsResponse](c, new(kmsg.ApiVersionsRequest))
				}
			},
		} {
			c := g.dial()
			act(c)
			g.wantFailure(c, cause)
		}
		if len(g.served) > 0 {
			t.Errorf("served %q", <-g.served)
		}
	})
}

func TestLoginHasTenSecondsInAll(t *testing.T) {
	users := testUsers(t)
	bubble.Test(t, func(t *testing.T) {
		server := certs.New(t, "server").Server()
		for name, e := range map[string]Endpoint{
			"SASL":    {Users: users, SASL: true},
			"TLS":     {Users: users, TLS: func() *tls.Config { return server }},
			"outside": {Users: users, ClusterKey: true, Allow: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}},
		} {
			for sent := range 4 {
				g := serveGuarded(t, Options{}, e)
				c, began := g.dial(), time.Now()
				for range sent {
					time.Sleep(3 * time.Second)
					c.raw([]byte{tlsHandshake})
				}
				g.wantFailure(c, "within 10s")
				if took := time.Since(began); took != loginTimeout {
					t.Errorf("%s, %d bytes: closed after %s", name, sent, took)
				}
			}
		}
		open := serveGuarded(t, Options{}, Endpoint{Users: users, ClusterKey: true}).dial()
		time.Sleep(time.Minute)
		open.wantPrincipal("")
	})
}

func TestReauthentication(t *testing.T) {
	users := testUsers(t)
	bubble.Test(t, func(t *testing.T) {
		g := serveGuarded(t, Options{}, Endpoint{Users: users, SASL: true, SessionLifetime: time.Minute})
		alice := mechanisms("alice", password)
		c := g.dial()
		for _, late := range []time.Duration{0, 0, time.Minute} {
			time.Sleep(late)
			if resp := c.logIn(1, alice[0]); resp.SessionLifetimeMillis != 60_000 {
				t.Fatalf("%+v", resp)
			}
			time.Sleep(59 * time.Second)
			c.wantPrincipal("User:alice")
		}
		time.Sleep(2 * time.Second)
		c.send(new(kmsg.FindCoordinatorRequest))
		g.wantFailure(c, "expired")
		for cause, m := range map[string]sasl.Mechanism{"or mechanism": alice[1], "another user": mechanisms(oddName, password)[0], "wrong password": mechanisms("alice", "x")[0]} {
			c := g.dial()
			c.logIn(2, alice[0])
			if code := c.logIn(2, m).ErrorCode; code != 58 {
				t.Errorf("%s: error %d", cause, code)
			}
			g.wantFailure(c, cause)
		}
		if len(g.served) != 3 {
			t.Errorf("%d requests were served, want 3", len(g.served))
		}
	})
}

func TestRequestThatEndsItsLoginIsAnsweredLast(t *testing.T) {
	for name, c := range map[string]struct{ endsLogin, isNoticed bool }{
		"the login ends, and the daemon notices that first": {true, true},
		"the login ends, and the response is first":         {true, false},
		"the login stays": {false, true},
	} {
		bubble.Test(t, func(t *testing.T) {
			g, users, proceed := newGuarded(Options{}), testUsers(t), make(chan struct{})
			g.Register(kmsg.AlterUserSCRAMCredentials.Int16(), 0, 0, func(_ context.Context, r *Request) Answer {
				return func(ctx context.Context) (kmsg.Response, error) {
					r.ChangesLogin()
					<-proceed
					return new(kmsg.AlterUserSCRAMCredentialsResponse), ctx.Err()
				}
			})
			g.start(t, g.pipes, Endpoint{Users: users, SASL: true})
			own, other := g.dial(), g.dial()
			own.logIn(1, mechanisms("alice", password)[0])
			other.logIn(1, mechanisms("alice", password)[0])
			own.send(new(kmsg.AlterUserSCRAMCredentialsRequest))
			own.send(new(kmsg.FindCoordinatorRequest))
			synctest.Wait()
			if c.endsLogin {
				users.Apply(registry.Event{Key: access.UsersPrefix("") + "alice", Deleted: true})
			}
			if c.isNoticed {
				g.CloseRevoked()
			}
			close(proceed)
			own.frame()
			g.CloseRevoked()
			if !c.endsLogin {
				own.frame()
				own.wantPrincipal("User:alice")
				// The request protects its connection only until its response.
				users.Apply(registry.Event{Key: access.UsersPrefix("") + "alice", Deleted: true})
				g.CloseRevoked()
			}
			for _, conn := range []*rawConn{own, other} {
				if rest, err := io.ReadAll(conn); len(rest) > 0 || err != nil {
					t.Errorf("%s: %d bytes before the end: %v", name, len(rest), err)
				}
			}
		})
	}
}

func TestOnlyTheClusterKeyPassesFromOutside(t *testing.T) {
	users, others := testUsers(t), testUsers(t)
	bubble.Test(t, func(t *testing.T) {
		e := Endpoint{Users: users, Allow: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}}
		g := serveGuarded(t, Options{}, e)
		g.wantFailure(g.dial(), "may not connect")
		e.ClusterKey = true
		g = serveGuarded(t, Options{}, e)
		c := g.dial()
		c.raw([]byte{0})
		g.wantFailure(c, "may not connect")
		own, other := users.Key().TLS().Certificates[0], others.Key().TLS().Certificates[0]
		for cause, shown := range map[string][]tls.Certificate{"provide a certificate": nil, "current cluster key": {other},
			"invalid signature": {{Certificate: own.Certificate, PrivateKey: other.PrivateKey}}} {
			g.wantFailure(&rawConn{tls.Client(g.dial(), &tls.Config{InsecureSkipVerify: true, Certificates: shown}), t}, cause)
		}
		c = &rawConn{tls.Client(g.dial(), users.Key().TLS()), t}
		for range 2 {
			c.wantPrincipal(access.ClusterPrincipal)
			time.Sleep(3 * dozeAfter)
		}
	})
}

func TestOldProducerFromOutsideIsReported(t *testing.T) {
	users := testUsers(t)
	bubble.Test(t, func(t *testing.T) {
		for _, clusterKey := range []bool{false, true} {
			for req, want := range map[kmsg.Request]int{&kmsg.MetadataRequest{}: 1, &kmsg.ProduceRequest{}: 1, &kmsg.ApiVersionsRequest{}: 0} {
				causes := make(chan error, 1)
				g := serveGuarded(t, Options{Hooks: Hooks{OnProducerCutOff: func(_, _ string, _ *access.Client, err error) { causes <- err }}},
					Endpoint{Users: users, ClusterKey: clusterKey, Allow: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})
				c := g.dial()
				_, _ = c.Write(kmsg.NewRequestFormatter().AppendRequest(nil, req, 1)) // the server does not read all of it
				g.wantFailure(c, "may not connect")
				if synctest.Wait(); len(causes) != want || want > 0 && !errors.Is(<-causes, ErrNotAllowed) {
					t.Errorf("%T, cluster key %t: want %d reports of ErrNotAllowed", req, clusterKey, want)
				}
			}
		}
	})
}

func TestSilentConnectionsKeepNobodyOut(t *testing.T) {
	users := testUsers(t)
	bubble.Test(t, func(t *testing.T) {
		g, open := serveGuarded(t, Options{MaxConnections: 100}, Endpoint{Users: users, SASL: true}), newPipes()
		g.start(t, open, Endpoint{Users: users})
		oldest, halfway, began := g.dial(), g.dial(), time.Now()
		ask[*kmsg.ApiVersionsResponse](halfway, new(kmsg.ApiVersionsRequest))
		for range 200 {
			g.dial()
			dialPipes(t, open)
		}
		synctest.Wait()
		g.wantFailure(oldest, "too many")
		if n := g.open(); n != 25 {
			t.Errorf("%d connections are open, want 25", n)
		}
		for _, c := range []*rawConn{halfway, g.dial()} {
			c.logIn(1, mechanisms("alice", password)[0])
			c.wantPrincipal("User:alice")
		}
		if took := time.Since(began); took > 0 {
			t.Errorf("the logins waited for %s", took)
		}
	})
}

func TestFloodBeforeTheLoginHasBoundedMemory(t *testing.T) {
	const limit = 16 << 20
	users := testUsers(t)
	// A ClientHello that announces 65,000 bytes, in records of 16,000.
	record := func(start ...byte) []byte {
		return slices.Concat([]byte{tlsHandshake, 3, 1, 0x3e, 0x80}, start, make([]byte, 16_000-len(start)))
	}
	hello := slices.Concat(record(1, 0, 0xfd, 0xe8), record(), record())
	bubble.Test(t, func(t *testing.T) {
		server := certs.New(t, "server").Server()
		g := serveGuarded(t, Options{MaxRequestMemory: limit}, Endpoint{Users: users, SASL: true, TLS: func() *tls.Config { return server }})
		c := g.dial()
		_, _ = c.Write(append(hello, record()...)) // cut off
		g.wantFailure(c, fmt.Sprint("exceeds ", maxLoginBytes))
		before := inUse()
		for range 1000 {
			g.dial().raw(hello)
		}
		synctest.Wait()
		if grown := inUse() - before; grown > limit {
			t.Errorf("%d connections hold %d bytes", g.open(), grown)
		}
	})
}

// corked keeps what is written, once it is told to.
type corked struct {
	net.Conn
	kept *bytes.Buffer
}

func (c *corked) Write(b []byte) (int, error) {
	if c.kept != nil {
		return c.kept.Write(b)
	}
	return c.Conn.Write(b)
}

// A producer with acks=0 closes right after its last request. TLS 1.2 returns both in one Read.
func TestLastRequestBeforeACloseOfTLSIsServed(t *testing.T) {
	users := testUsers(t)
	bubble.Test(t, func(t *testing.T) {
		cert := certs.New(t, "server")
		g := serveGuarded(t, Options{}, Endpoint{Users: users, TLS: func() *tls.Config { return cert.Server() }})
		config, socket := cert.Client(), &corked{Conn: g.dial()}
		config.MaxVersion, config.DynamicRecordSizingDisabled = tls.VersionTLS12, true
		c := tls.Client(socket, config)
		(&rawConn{c, t}).wantPrincipal("")
		socket.kept = new(bytes.Buffer)
		(&rawConn{c, t}).send(&kmsg.FindCoordinatorRequest{CoordinatorKey: strings.Repeat("k", 12_000)})
		if err := errors.Join(c.CloseWrite(), socket.SetDeadline(time.Time{})); err != nil {
			t.Fatal(err)
		}
		(&rawConn{socket.Conn, t}).raw(socket.kept.Bytes())
		synctest.Wait()
		if len(g.served) != 2 {
			t.Errorf("%d of 2 requests were served", len(g.served))
		}
	})
}

// FuzzLogin sends arbitrary bytes to a SASL listener. Only the password may get a request served.
func FuzzLogin(f *testing.F) {
	users, g := testUsers(f), newGuarded(Options{})
	frame := func(req kmsg.Request, version int16) []byte { return sized(frameOf(req, version)) }
	request := frame(new(kmsg.FindCoordinatorRequest), 0)
	for mechanism, tokens := range map[string][]string{"PLAIN": {"\x00alice\x00" + password}, "SCRAM-SHA-256": {"n,,n=alice,r=x", "c=biws,r=x,p=AAAA"}} {
		old, current := frame(&kmsg.SASLHandshakeRequest{Mechanism: mechanism}, 0), frame(&kmsg.SASLHandshakeRequest{Mechanism: mechanism}, 1)
		for _, token := range tokens {
			old = append(old, sized([]byte(token))...)
			current = append(current, frame(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte(token)}, 2)...)
		}
		f.Add(old)
		f.Add(slices.Concat(frame(new(kmsg.ApiVersionsRequest), 3), current, request, current))
	}
	f.Fuzz(func(t *testing.T, input []byte) {
		bubble.Test(t, func(t *testing.T) {
			s := &guarded{Server: New(Options{}), pipes: newPipes(), logins: make(chan error, 1000)}
			s.table = g.table // which is slow to build
			c := s.start(t, s.pipes, Endpoint{Users: users, SASL: true, InsecurePlain: true, SessionLifetime: time.Minute}).dial()
			go func() { _, _ = c.Write(slices.Concat(input[:min(len(input), 2*maxLoginFrame)], request)) }()
			_, _ = io.Copy(io.Discard, c)
		})
		for len(g.served) > 0 {
			if principal := <-g.served; !bytes.Contains(input, []byte("\x00"+strings.TrimPrefix(principal, "User:")+"\x00"+password)) {
				t.Errorf("served %q without a password", principal)
			}
		}
	})
}
