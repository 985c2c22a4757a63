package wire

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/pause"
)

// SaslHandshake (key 17) chooses a mechanism. After version 0 the tokens follow as bare frames;
// after version 1 they travel in SaslAuthenticate (key 36), whose version 1 adds the lifetime of
// the session. The first login runs in sasl_login.go. A later one (KIP-368) passes through the
// reader's loop, because its responses must follow those of earlier requests.

// failureDelay slows guessing down, and hides how long the check took.
const failureDelay = 100 * time.Millisecond

// ErrSessionExpired ends a connection whose client has not authenticated again in time.
var ErrSessionExpired = errors.New("the SASL session has expired")

// A session is the SASL state of a connection. It is the reader's own.
type session struct {
	mechanism access.Mechanism // empty before the first login is complete
	expires   time.Time        // zero for never
	exchange  *access.Exchange // set while tokens are due
	bare      bool             // they come without a request around them
	failure   error            // ends the connection after the current request
}

// RegisterSASL serves SaslHandshake and SaslAuthenticate. They get ILLEGAL_SASL_STATE unless an
// Endpoint expects them.
func (s *Server) RegisterSASL() {
	unexpected := func(_ context.Context, r *Request) Answer { return Ready(illegalState(r.Body)) }
	s.Register(kmsg.SASLHandshake.Int16(), 0, 1, unexpected)
	s.Register(kmsg.SASLAuthenticate.Int16(), 0, 2, unexpected)
}

// intercepts reports whether a request goes to reauthenticate instead of its Handler.
func (s *session) intercepts(r *Request) bool {
	return !s.expires.IsZero() && (s.exchange != nil || r.Body.Key() == kmsg.SASLHandshake.Int16() || r.Received.After(s.expires))
}

func (c *conn) reauthenticate(_ context.Context, r *Request) Answer {
	resp, err := c.stepSASL(r.Body)
	if err != nil {
		c.session.failure, c.loggedIn = err, false
	}
	return Ready(resp)
}

// stepSASL handles a request while a login is due. The response, which may be nil, is sent even
// with an error.
func (c *conn) stepSASL(req kmsg.Request) (kmsg.Response, error) {
	handshake, _ := req.(*kmsg.SASLHandshakeRequest)
	token, _ := req.(*kmsg.SASLAuthenticateRequest)
	switch s := &c.session; {
	case s.exchange != nil && token != nil:
		return c.authenticate(token)
	case s.exchange != nil:
		return illegalState(req), fmt.Errorf("the client sent %s instead of a SASL token", kmsg.NameForKey(req.Key()))
	case handshake != nil:
		return c.handshake(handshake)
	case s.mechanism != "":
		return nil, ErrSessionExpired
	}
	c.refusedProducer = isOfOldProducer(req.Key(), req.GetVersion())
	return nil, fmt.Errorf("the listener requires SASL, and the client sent %s without it", kmsg.NameForKey(req.Key()))
}

func (c *conn) handshake(req *kmsg.SASLHandshakeRequest) (kmsg.Response, error) {
	s, mechanism := &c.session, access.Mechanism(req.Mechanism)
	resp := &kmsg.SASLHandshakeResponse{SupportedMechanisms: []string{string(access.ScramSHA256), string(access.ScramSHA512)}}
	if c.tls != nil || c.client.Address.IsLoopback() || c.endpoint.InsecurePlain {
		resp.SupportedMechanisms = append(resp.SupportedMechanisms, string(access.Plain))
	}
	if !slices.Contains(resp.SupportedMechanisms, req.Mechanism) {
		resp.ErrorCode = kerr.UnsupportedSaslMechanism.Code
		if mechanism == access.Plain {
			return resp, errors.New("the SASL mechanism PLAIN requires TLS")
		}
		return resp, fmt.Errorf("unsupported SASL mechanism %.20q", mechanism)
	}
	if s.mechanism != "" && req.Version == 0 {
		return illegalState(req), errors.New("re-authentication requires version 1 of SaslHandshake")
	}
	s.exchange = &access.Exchange{Table: c.endpoint.Users, Mechanism: mechanism, Nonce: rand.Text()}
	s.bare = req.Version == 0
	return resp, nil
}

func (c *conn) authenticate(req *kmsg.SASLAuthenticateRequest) (kmsg.Response, error) {
	reply, err := c.takeToken(req.SASLAuthBytes)
	resp := &kmsg.SASLAuthenticateResponse{SASLAuthBytes: reply}
	switch {
	case blameless(err) || c.ctx.Err() != nil: // clients do not retry after error 58
		return nil, err
	case err != nil:
		resp.ErrorCode, resp.ErrorMessage = kerr.SaslAuthenticationFailed.Code, new("Authentication failed: invalid user name or password")
	case c.session.exchange == nil:
		resp.SessionLifetimeMillis = c.endpoint.SessionLifetime.Milliseconds()
	}
	return resp, err
}

// takeToken passes a token to the exchange, and completes the login after the last one.
func (c *conn) takeToken(token []byte) ([]byte, error) {
	s, x, began := &c.session, c.session.exchange, time.Now()
	reply, done, err := c.checkToken(token)
	if s.mechanism == "" {
		c.client.Principal = x.Principal() // for the log; no request is served yet
	} else if err == nil && (x.Mechanism != s.mechanism || done && x.Principal() != c.client.Principal) {
		err = errors.New("re-authentication with another user or mechanism")
	}
	if err != nil {
		c.setReason(err)
		pause.Sleep(c.ctx, failureDelay-time.Since(began))
		return nil, err
	}
	if !done {
		return reply, nil
	}
	*s = session{mechanism: x.Mechanism}
	if lifetime := c.endpoint.SessionLifetime; lifetime > 0 {
		s.expires = time.Now().Add(lifetime)
	}
	return reply, c.admit(x.Validity())
}

func (c *conn) checkToken(token []byte) (reply []byte, done bool, err error) {
	if len(token) > maxLoginFrame {
		return nil, false, errLoginFrame
	}
	x := c.session.exchange
	if x.Mechanism == access.Plain { // with SCRAM the client does the hashing
		select {
		case c.srv.hashing <- struct{}{}:
			defer func() { <-c.srv.hashing }()
		case <-c.ctx.Done():
			return nil, false, c.ended()
		}
	}
	return x.Step(token)
}

// illegalState returns a response with ILLEGAL_SASL_STATE. It returns nil if the response has no
// error code for the whole request, since an empty one would read as a success.
func illegalState(req kmsg.Request) kmsg.Response {
	resp, code := req.ResponseKind(), kerr.IllegalSaslState.Code
	if field := reflect.ValueOf(resp).Elem().FieldByName("ErrorCode"); field.IsValid() {
		field.SetInt(int64(code))
	}
	switch resp := resp.(type) {
	case *kmsg.SASLAuthenticateResponse:
		resp.ErrorMessage = new("no SASL token is expected on this connection")
	case *kmsg.MetadataResponse:
		for _, t := range req.(*kmsg.MetadataRequest).Topics {
			resp.Topics = append(resp.Topics, kmsg.MetadataResponseTopic{ErrorCode: code, Topic: t.Topic, TopicID: t.TopicID})
		}
	}
	if bytes.Equal(resp.AppendTo(nil), req.ResponseKind().AppendTo(nil)) {
		return nil
	}
	return resp
}
