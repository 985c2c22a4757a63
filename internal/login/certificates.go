package login

import (
	"crypto/x509"

	"github.com/muster-io/muster/internal/base/pemfile"
)

// These methods serve the watch for expiry. They return nothing for a file that cannot be read, because
// the next connection reports that.

// Authorities returns those of --kafka-cacert, or of the trust store.
func (k Kafka) Authorities() []*x509.Certificate { return k.tlsSettings().authorityList() }

// Chain returns the certificates of --kafka-cert, or of the key store.
func (k Kafka) Chain() []*x509.Certificate { return k.tlsSettings().chain() }

// Authorities returns those of --zookeeper-cacert.
func (z ZooKeeper) Authorities() []*x509.Certificate { return z.tlsSettings().authorityList() }

// Chain returns the certificates of --zookeeper-cert.
func (z ZooKeeper) Chain() []*x509.Certificate { return z.tlsSettings().chain() }

func (k Kafka) tlsSettings() tlsSettings {
	if s, err := k.read(); err == nil && s.useTLS {
		return s.tls
	}
	return tlsSettings{}
}

func (z ZooKeeper) tlsSettings() (s tlsSettings) {
	s.override(tlsFlags{prefix: "--zookeeper", on: z.TLS, caCert: z.CACert, cert: z.Cert, key: z.Key, verify: z.TLSVerify})
	return s
}

func (s tlsSettings) authorityList() (list []*x509.Certificate) {
	switch {
	case s.flags.caCert != "":
		_, list, _ = pemfile.Authorities(s.flags.prefix+"-cacert", s.flags.caCert)
	case s.trust.given():
		c, _ := s.trust.read(false)
		list = c.trusted
	}
	return list
}

func (s tlsSettings) chain() (list []*x509.Certificate) {
	pairs, _ := s.certificates()
	for i := range pairs {
		list = append(list, pemfile.Chain(&pairs[i])...)
	}
	return list
}
