package client

import (
	"context"
	"crypto/tls"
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
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/muster-io/muster/internal/pemfile"
	"github.com/muster-io/muster/internal/textfile"
)

// Credentials say how to log in to a Kafka cluster. Each field has a flag, which its errors name.
// The zero value means plain TCP without a user.
type Credentials struct {
	TLS    bool   // --kafka-tls; implied by CACert and Cert
	CACert string // --kafka-cacert, a PEM file; empty means the system's CAs
	// Cert and Key are --kafka-cert and --kafka-key, the PEM files of a client certificate. They
	// are read for each connection, like PasswordFile, so that they can be replaced.
	Cert, Key string

	SASL         string // --kafka-sasl: plain, scram-sha-256 or scram-sha-512
	User         string // --kafka-user
	PasswordFile string // --kafka-password-file
}

// ErrRefused marks an error that another attempt will not mend, because a broker and this process
// disagree about TLS or SASL.
var ErrRefused = errors.New("cannot log in")

// Dialer checks the credentials and their files, and returns a Dialer that uses them. Unless
// insecure is set, it sends a PLAIN password without TLS only to loopback addresses.
func (c Credentials) Dialer(insecure bool) (d Dialer, err error) {
	if d.tls, err = c.tlsConfig(); err != nil {
		return Dialer{}, err
	}
	if d.sasl, err = c.mechanism(); err != nil {
		return Dialer{}, err
	}
	d.user = c.User
	d.loopbackOnly = d.sasl != nil && d.sasl.Name() == "PLAIN" && d.tls == nil && !insecure
	return d, nil
}

func (c Credentials) tlsConfig() (*tls.Config, error) {
	if (c.Cert == "") != (c.Key == "") {
		return nil, errors.New("--kafka-cert and --kafka-key go together: set both or neither")
	}
	if !c.TLS && c.CACert == "" && c.Cert == "" {
		return nil, nil
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if c.CACert != "" {
		pool, _, err := pemfile.Authorities("--kafka-cacert", c.CACert)
		if err != nil {
			return nil, err
		}
		config.RootCAs = pool
	}
	if c.Cert == "" {
		return config, nil
	}
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return c.certificate() }
	_, err := c.certificate()
	return config, err
}

func (c Credentials) certificate() (*tls.Certificate, error) {
	return pemfile.Pair("--kafka", c.Cert, c.Key)
}

func (c Credentials) mechanism() (sasl.Mechanism, error) {
	switch {
	case c.SASL == "" && c.User == "" && c.PasswordFile == "":
		return nil, nil
	case c.SASL == "" || c.User == "" || c.PasswordFile == "":
		return nil, errors.New("--kafka-sasl, --kafka-user and --kafka-password-file go together: set all three or none")
	}
	if _, err := c.password(); err != nil {
		return nil, err
	}
	scramAuth := func(context.Context) (scram.Auth, error) {
		password, err := c.password()
		return scram.Auth{User: c.User, Pass: password}, err
	}
	switch strings.ToLower(c.SASL) {
	case "plain":
		return plain.Plain(func(context.Context) (plain.Auth, error) {
			password, err := c.password()
			return plain.Auth{User: c.User, Pass: password}, err
		}), nil
	case "scram-sha-256":
		return scram.Sha256(scramAuth), nil
	case "scram-sha-512":
		return scram.Sha512(scramAuth), nil
	}
	return nil, fmt.Errorf("--kafka-sasl %.40q: want plain, scram-sha-256 or scram-sha-512", c.SASL)
}

func (c Credentials) password() (string, error) {
	password, err := textfile.ReadPassword(c.PasswordFile)
	if err == nil && password == "" {
		err = fmt.Errorf("%s is empty", c.PasswordFile)
	}
	if err != nil {
		return "", fmt.Errorf("--kafka-password-file: %w", err)
	}
	return password, nil
}

// secure applies the credentials' rules to a new connection to address.
func (d Dialer) secure(ctx context.Context, conn net.Conn, address string) (net.Conn, error) {
	if remote, _ := netip.ParseAddrPort(conn.RemoteAddr().String()); d.loopbackOnly && !remote.Addr().IsLoopback() {
		conn.Close()
		return nil, fmt.Errorf("%w: --kafka-sasl plain would send the password to %s unencrypted; add --kafka-tls, or --insecure", ErrRefused, address)
	}
	if d.tls == nil {
		return conn, nil
	}
	config := d.tls.Clone()
	config.ServerName, _, _ = net.SplitHostPort(address)
	encrypted := tls.Client(conn, config)
	err := encrypted.HandshakeContext(ctx)
	if err == nil {
		return encrypted, nil
	}
	conn.Close()
	if _, notTLS := errors.AsType[tls.RecordHeaderError](err); notTLS || errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
		return nil, fmt.Errorf("the TLS handshake failed (%w): check that this listener uses TLS", err)
	}
	return nil, err
}

// Explain returns the cause of a request's failure with the flags that bear on it. The result
// wraps ErrRefused if the credentials are certainly at fault.
func (d Dialer) Explain(err error) error {
	if unverified, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return fmt.Errorf("%w: its certificate is not accepted (%w); check --kafka-cacert and the broker's host name", ErrRefused, unverified.Err)
	}
	_, closed := errors.AsType[*kgo.ErrFirstReadEOF](err)
	alert, _ := errors.AsType[*net.OpError](err)
	switch {
	case errors.Is(err, ErrRefused):
	case errors.Is(err, kerr.SaslAuthenticationFailed):
		return fmt.Errorf("%w: it refuses the password of user %q; check --kafka-user and --kafka-password-file", ErrRefused, d.user)
	case errors.Is(err, kerr.UnsupportedSaslMechanism):
		return fmt.Errorf("%w: it does not offer SASL mechanism %s; check --kafka-sasl", ErrRefused, d.sasl.Name())
	case errors.Is(err, kerr.IllegalSaslState):
		return fmt.Errorf("%w: this listener does not use SASL; leave out --kafka-sasl", ErrRefused)
	case alert != nil && alert.Op == "remote error":
		return fmt.Errorf("%w: it ended the TLS handshake (%w); check --kafka-cert and --kafka-key", ErrRefused, alert.Err)
	case d.tls == nil && err != nil && strings.Contains(err.Error(), "tls alert"): // franz-go has no type for it
		return fmt.Errorf("%w: this listener uses TLS; add --kafka-tls", ErrRefused)
	case closed && d.tls == nil && d.sasl == nil:
		return fmt.Errorf("it closed the connection (%w), and may require --kafka-tls or --kafka-sasl", io.EOF)
	case closed && d.tls == nil:
		return fmt.Errorf("it closed the connection (%w), and may require --kafka-tls", io.EOF)
	case closed && d.sasl == nil:
		return fmt.Errorf("it closed the connection (%w), and may require --kafka-sasl or --kafka-cert", io.EOF)
	}
	return err
}
