// Package certs makes certificates for tests.
package certs

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// A Certificate can issue others, and is valid for a client and for a server on loopback.
type Certificate struct {
	Cert, Key string // the names of PEM files
	pair      tls.Certificate
}

// New makes a self-signed certificate with a common name.
func New(t testing.TB, name string) Certificate {
	t.Helper()
	return Certificate{}.Issue(t, name, nil)
}

// Issue makes a certificate that c signs. edit, if not nil, changes its template.
func (c Certificate) Issue(t testing.TB, name string, edit func(*x509.Certificate)) Certificate {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
		DNSNames: []string{"localhost"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}
	parent, signer := template, any(key)
	if c.pair.Leaf != nil {
		parent, signer = c.pair.Leaf, c.pair.PrivateKey
		template.IsCA, template.KeyUsage = false, x509.KeyUsageDigitalSignature
	}
	if edit != nil {
		edit(template)
	}
	der, certErr := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	keyDER, keyErr := x509.MarshalPKCS8PrivateKey(key)
	dir := t.TempDir()
	c = Certificate{Cert: filepath.Join(dir, "cert.pem"), Key: filepath.Join(dir, "key.pem")}
	err = cmp.Or(certErr, keyErr,
		os.WriteFile(c.Cert, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600),
		os.WriteFile(c.Key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}), 0o600))
	if err == nil {
		c.pair, err = tls.LoadX509KeyPair(c.Cert, c.Key)
	}
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// Client returns the settings of a client that trusts c, and shows its own certificate if given.
func (c Certificate) Client(own ...Certificate) *tls.Config {
	config := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "localhost"}
	config.RootCAs.AddCert(c.pair.Leaf)
	for _, o := range own {
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &o.pair, nil }
	}
	return config
}

// Server returns the settings of a server with this certificate. If clients are given, it requires
// one of their certificates.
func (c Certificate) Server(clients ...Certificate) *tls.Config {
	config := &tls.Config{Certificates: []tls.Certificate{c.pair}, ClientCAs: x509.NewCertPool()}
	for _, client := range clients {
		config.ClientAuth = tls.RequireAndVerifyClientCert
		config.ClientCAs.AddCert(client.pair.Leaf)
	}
	return config
}
