package login

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/libtext"
	"github.com/muster-io/muster/internal/base/pemfile"
	"github.com/muster-io/muster/internal/kafka/client"
)

// What is checked of a server's certificate, beyond its chain to an authority.
const (
	verifyFull       = "full"        // the host is among its alternative names
	verifyCommonName = "common-name" // or is its CN, if it has no DNS names; the default, as in Java
	verifyChain      = "chain"       // nothing
)

// tlsFlags are the flags for TLS that Kafka and ZooKeeper both have.
type tlsFlags struct {
	prefix                    string // of their names
	on                        bool
	caCert, cert, key, verify string
}

func (f tlsFlags) given() bool { return f != tlsFlags{prefix: f.prefix} }

type tlsSettings struct {
	flags       tlsFlags
	trust, keys store // unused where a flag names a file
	verify      string
	no12, no13  bool     // versions of TLS
	suites      []uint16 // nil means all
	problems    problems
}

func (s *tlsSettings) override(f tlsFlags) {
	s.flags = f
	if (f.cert == "") != (f.key == "") {
		s.problems.addf("%[1]s-cert and %[1]s-key go together: set both or neither", f.prefix)
	}
	if f.caCert != "" {
		s.trust = store{}
	}
	if f.cert != "" {
		s.keys = store{}
	}
	s.verify = cmp.Or(strings.ToLower(f.verify), s.verify)
	if !slices.Contains([]string{"", verifyFull, verifyCommonName, verifyChain}, s.verify) {
		s.problems.addf("%s-tls-verify %.40q: want full, common-name or chain", f.prefix, f.verify)
	}
}

// open checks s and its files, and returns the configuration for each host. The client's
// certificate comes from reread.
func (s tlsSettings) open(reread func() (tlsSettings, error)) (func(host string) *tls.Config, error) {
	if len(s.problems) > 0 {
		return nil, s.problems.err()
	}
	roots, err := s.authorities()
	s.problems.add(err)
	first, err := s.certificates()
	s.problems.add(err)
	if len(s.problems) > 0 {
		return nil, s.problems.err()
	}
	current := lastGood(first, func() ([]tls.Certificate, error) {
		now, err := reread()
		if err != nil {
			return nil, err
		}
		return now.certificates()
	})
	choose := func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return s.certificateFor(request, current()), nil
	}
	return func(host string) *tls.Config {
		config := &tls.Config{
			ServerName:           host,
			MinVersion:           tls.VersionTLS12,
			CipherSuites:         s.suites,
			GetClientCertificate: choose,
			// Package tls cannot accept a CN, so VerifyConnection does all of the checking.
			InsecureSkipVerify: true,
			VerifyConnection:   func(state tls.ConnectionState) error { return s.verifyServer(state, roots, host) },
		}
		if s.no12 {
			config.MinVersion = tls.VersionTLS13
		}
		if s.no13 {
			config.MaxVersion = tls.VersionTLS12
		}
		return config
	}, nil
}

// authorities returns nil for those of the system.
func (s tlsSettings) authorities() (pool *x509.CertPool, err error) {
	switch {
	case s.flags.caCert != "":
		pool, _, err = pemfile.Authorities(s.flags.prefix+"-cacert", s.flags.caCert)
	case s.trust.given():
		pool, err = s.trust.authorities()
	}
	return pool, err
}

func (s tlsSettings) certificates() ([]tls.Certificate, error) {
	switch {
	case s.flags.cert != "":
		pair, err := pemfile.Pair(s.flags.prefix, s.flags.cert, s.flags.key)
		if err != nil {
			return nil, err
		}
		return []tls.Certificate{*pair}, nil
	case s.keys.given():
		return s.keys.certificates()
	}
	return nil, nil
}

// certificateFor returns the certificate to show. From a store that is, as in Java, the first one
// whose issuer the server names, or none.
func (s tlsSettings) certificateFor(request *tls.CertificateRequestInfo, list []tls.Certificate) *tls.Certificate {
	for i := range list {
		if s.flags.cert != "" || request.SupportsCertificate(&list[i]) == nil {
			return &list[i]
		}
	}
	return &tls.Certificate{}
}

func (s tlsSettings) verifyServer(state tls.ConnectionState, roots *x509.CertPool, host string) error {
	// Package tls offers all suites of TLS 1.3, whatever the configuration says.
	if s.suites != nil && !slices.Contains(s.suites, state.CipherSuite) {
		return fmt.Errorf("%w: it has chosen %s, which is not in ssl.cipher.suites", client.ErrRefused, tls.CipherSuiteName(state.CipherSuite))
	}
	leaf := state.PeerCertificates[0] // a client always gets one
	options := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool()}
	for _, cert := range state.PeerCertificates[1:] {
		options.Intermediates.AddCert(cert)
	}
	chains, err := leaf.Verify(options)
	if err != nil && strings.Contains(err.Error(), libtext.InsecureAlgorithm) { // the error does not wrap its cause
		err = errors.New("its chain is signed with SHA-1 or MD5, which Go refuses as unsafe: have it signed with SHA-256, or trust the server's own certificate")
	}
	if err == nil && s.verify != verifyChain {
		err = verifyHost(chains[0], host, s.verify != verifyFull)
	}
	if err != nil {
		return &tls.CertificateVerificationError{UnverifiedCertificates: state.PeerCertificates, Err: err}
	}
	return nil
}

// CheckServer returns why clients with Java's defaults would refuse a chain at a host, although they
// trust its CA.
func CheckServer(chain []*x509.Certificate, host string) error {
	uses := chain[0].ExtKeyUsage
	if len(uses) > 0 && !slices.Contains(uses, x509.ExtKeyUsageServerAuth) && !slices.Contains(uses, x509.ExtKeyUsageAny) {
		return errors.New("the certificate's extended key usage lacks serverAuth")
	}
	return verifyHost(chain, host, true)
}

// verifyHost checks that a verified chain is for the host. Like Java, it lets a CN stand in for DNS
// names, but not for an IP address.
func verifyHost(chain []*x509.Certificate, host string, allowCommonName bool) error {
	// Verify has applied the authorities' name constraints only to the alternative names.
	constrained := slices.ContainsFunc(chain, func(c *x509.Certificate) bool { return len(c.PermittedDNSDomains)+len(c.ExcludedDNSDomains) > 0 })
	leaf := chain[0]
	if allowCommonName && !constrained && len(leaf.DNSNames) == 0 && net.ParseIP(host) == nil && leaf.Subject.CommonName != "" {
		leaf = &x509.Certificate{DNSNames: []string{leaf.Subject.CommonName}}
	}
	return leaf.VerifyHostname(host)
}
