package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"syscall"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/muster-io/muster/internal/base/libtext"
)

// Security says how to log in to a Kafka cluster. Package login makes it from the user's settings,
// so that a program that only consumes does not link Kerberos or Java's key stores. The zero value
// means plain TCP without a user.
type Security struct {
	TLS  func(host string) *tls.Config // nil without TLS
	SASL Mechanism                     // nil without SASL
	// LoopbackOnly is set if SASL would send a secret unencrypted.
	LoopbackOnly bool

	// The rest names settings for errors. An empty name stands for the flags.
	ProtocolSetting, MechanismSetting, TrustSetting, CertificateSetting string
}

// A Mechanism is a SASL mechanism with its credentials.
type Mechanism interface {
	sasl.Mechanism
	// Refused is called after a broker has refused the credentials. It drops what the mechanism has
	// cached, and returns what was refused and which settings to check.
	Refused() string
}

// ErrRefused marks an error that another attempt will not mend, because a broker and this process
// disagree about TLS or SASL, or because the credentials are wrong.
var ErrRefused = errors.New("cannot log in")

// Dialer returns a Dialer that logs in as s says.
func (s Security) Dialer() Dialer { return Dialer{security: s} }

// UsesSASL reports whether d logs in with SASL.
func (d Dialer) UsesSASL() bool { return d.security.SASL != nil }

// ExplainHangUp adds to err what the broker may have refused. Kafka before 1.0 refuses a login by
// closing the connection.
func (d Dialer) ExplainHangUp(err error) error {
	if d.UsesSASL() && errors.Is(err, io.EOF) {
		return fmt.Errorf("%w; perhaps it refuses %s", err, d.security.SASL.Refused())
	}
	return err
}

// secure applies the rules to a new connection to address.
func (s Security) secure(ctx context.Context, conn net.Conn, address string) (net.Conn, error) {
	if s.LoopbackOnly && !isLoopback(conn.RemoteAddr()) {
		conn.Close()
		secret := "password"
		if s.SASL.Name() != "PLAIN" {
			secret = "token"
		}
		return nil, fmt.Errorf("%w: SASL mechanism %s would send the %s to %s unencrypted; %s, or add --insecure",
			ErrRefused, s.SASL.Name(), secret, address, s.advise("add --kafka-tls"))
	}
	if s.TLS == nil {
		return conn, nil
	}
	host, _, _ := net.SplitHostPort(address)
	encrypted := tls.Client(conn, s.TLS(host))
	err := encrypted.HandshakeContext(ctx)
	if err == nil {
		return encrypted, nil
	}
	conn.Close()
	if _, notTLS := errors.AsType[tls.RecordHeaderError](err); notTLS || errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
		return nil, handshakeError{fmt.Errorf("the TLS handshake failed (%w): check that this listener uses TLS, or %s", err, s.advise("leave out --kafka-tls"))}
	}
	return nil, err
}

// A handshakeError says that a listener does not seem to use TLS.
type handshakeError struct{ error }

func (e handshakeError) Unwrap() error { return e.error }

func isLoopback(address net.Addr) bool {
	parsed, _ := netip.ParseAddrPort(address.String())
	return parsed.Addr().IsLoopback()
}

// advise returns the advice about flags, unless a file has chosen the protocol.
func (s Security) advise(flags string) string {
	if s.ProtocolSetting != "" {
		return "check " + s.ProtocolSetting
	}
	return flags
}

// mayRequire returns the error for a connection that the broker has closed without a response.
func (s Security) mayRequire(flags string) error {
	if s.ProtocolSetting != "" {
		flags = "another " + s.ProtocolSetting
	}
	return fmt.Errorf("it closed the connection (%w), and may require %s", io.EOF, flags)
}

// Explain returns the cause of a request's failure with the settings that bear on it. The result
// wraps ErrRefused if the credentials are certainly at fault.
func (d Dialer) Explain(err error) error {
	s := d.security
	if unverified, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		advice := "check " + cmp.Or(s.TrustSetting, "--kafka-cacert")
		if _, otherHost := errors.AsType[x509.HostnameError](unverified.Err); otherHost {
			advice = "check the broker's host name; --kafka-tls-verify chain skips this check"
		}
		return fmt.Errorf("%w: its certificate is not accepted (%w); %s", ErrRefused, unverified.Err, advice)
	}
	if failed, ok := errors.AsType[handshakeError](err); ok {
		return failed // franz-go takes its EOF for a sign of a missing login, and says so instead
	}
	_, closed := errors.AsType[*kgo.ErrFirstReadEOF](err)
	alert, _ := errors.AsType[*net.OpError](err)
	switch {
	case errors.Is(err, ErrRefused):
	case s.SASL != nil && errors.Is(err, kerr.SaslAuthenticationFailed):
		return fmt.Errorf("%w: it refuses %s", ErrRefused, s.SASL.Refused())
	case s.SASL != nil && errors.Is(err, kerr.UnsupportedSaslMechanism):
		return fmt.Errorf("%w: it does not offer SASL mechanism %s; check %s", ErrRefused, s.SASL.Name(), cmp.Or(s.MechanismSetting, "--kafka-sasl"))
	case errors.Is(err, kerr.IllegalSaslState):
		return fmt.Errorf("%w: this listener does not use SASL; %s", ErrRefused, s.advise("leave out --kafka-sasl"))
	case alert != nil && alert.Op == libtext.RemoteAlert:
		return fmt.Errorf("%w: it ended the TLS handshake (%w); check %s", ErrRefused, alert.Err, cmp.Or(s.CertificateSetting, "--kafka-cert and --kafka-key"))
	case s.TLS == nil && err != nil && strings.Contains(err.Error(), libtext.GotTLSAlert): // franz-go has no type for it
		return fmt.Errorf("%w: this listener uses TLS; %s", ErrRefused, s.advise("add --kafka-tls"))
	case closed && s.TLS == nil && s.SASL == nil:
		return s.mayRequire("--kafka-tls or --kafka-sasl")
	case closed && s.TLS == nil:
		return s.mayRequire("--kafka-tls")
	case closed && s.SASL == nil:
		return s.mayRequire("--kafka-sasl or --kafka-cert")
	}
	return err
}
