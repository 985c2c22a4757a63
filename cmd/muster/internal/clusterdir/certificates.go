package clusterdir

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/pemfile"
)

const nodeCert, nodeKey = "node.pem", "node-key.pem"

const (
	// MaxValidity is the longest life of a certificate. A CA lasts twice as long.
	MaxValidity = 10 * 365 * 24 * time.Hour
	// clockSkew is how far the clock of a node may be behind.
	clockSkew = time.Hour
)

type authority struct {
	file string // the name of cert's file
	cert *x509.Certificate
	key  crypto.Signer
}

type authorities struct{ cluster, viewers authority }

// loadAuthorities reads both CAs. Only a new cluster may lack the first. The second is created again if
// an operator has deleted it, which locks out all viewers.
func (d *Dir) loadAuthorities(isNew bool) (cas authorities, err error) {
	if cas.cluster, err = d.loadAuthority("ca", isNew); err == nil {
		cas.viewers, err = d.loadAuthority("viewer-ca", true)
	}
	return cas, err
}

// loadAuthority extends a CA that would end before a new certificate. Its name and key stay, so that
// either of its certificates verifies all that it has signed.
func (d *Dir) loadAuthority(name string, mayCreate bool) (a authority, err error) {
	a.file = name + ".pem"
	certFile, keyFile := d.file(a.file), d.file(name+"-key.pem")
	if !exists(keyFile) && (exists(certFile) || !mayCreate) {
		return a, fmt.Errorf("%s is missing: put it back, since only that key can sign for this cluster", keyFile)
	}
	if a.key, err = ensureKey(keyFile); err != nil {
		return a, err
	}
	if exists(certFile) {
		pair, err := pemfile.Pair("ca", certFile, keyFile)
		if err != nil {
			return a, err
		}
		a.cert = pair.Leaf
		if a.cert.Subject.String() != d.subject(name).String() {
			return a, fmt.Errorf("%s is the CA %.80q, not that of cluster %s: choose another --dir", certFile, a.cert.Subject, d.Name)
		}
		if time.Until(a.cert.NotAfter) > d.ValidFor {
			return a, nil
		}
	}
	a.cert = &x509.Certificate{
		Subject:               d.subject(name),
		IsCA:                  true,
		MaxPathLenZero:        true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	if a.cert, err = a.sign(a.cert, a.key, 2*MaxValidity); err != nil {
		return a, err
	}
	return a, rewrite(certFile, pemfile.Encode(a.cert), 0o644)
}

func (d *Dir) subject(name string) pkix.Name {
	return pkix.Name{CommonName: name, Organization: []string{"Muster " + d.Name}}
}

func (a authority) sign(template *x509.Certificate, key crypto.Signer, validFor time.Duration) (*x509.Certificate, error) {
	now := time.Now()
	template.NotBefore = now.Add(-min(clockSkew, validFor/10))
	template.NotAfter = now.Add(validFor)
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, key.Public(), a.key)
	if err != nil {
		return nil, fmt.Errorf("sign the certificate %q: %w", template.Subject, err)
	}
	return x509.ParseCertificate(der)
}

func (d *Dir) clientTemplate(name string) *x509.Certificate {
	return &x509.Certificate{
		Subject:               d.subject(name),
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
}

// issueNode writes the certificates of a node's folder, and reports whether that of a CA has changed.
func (d *Dir) issueNode(n Node, cas authorities) (newCA bool, err error) {
	key, err := ensureKey(d.file(n.Host, nodeKey))
	if err != nil {
		return false, err
	}
	template := d.clientTemplate(n.Member())
	template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	// Loopback is for health checks and tunnels.
	for _, name := range slices.Concat([]string{n.Host, "localhost", "127.0.0.1"}, d.AltNames) {
		if ip := net.ParseIP(strings.Trim(name, "[]")); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, strings.TrimSuffix(name, "."))
		}
	}
	cert, err := cas.cluster.sign(template, key, d.ValidFor)
	if err != nil {
		return false, err
	}
	for _, a := range []authority{cas.cluster, cas.viewers} {
		old, _ := readFile(d.file(n.Host, a.file)) // a missing file differs too
		newCA = newCA || !bytes.Equal(old, pemfile.Encode(a.cert))
		if err := rewrite(d.file(n.Host, a.file), pemfile.Encode(a.cert), 0o644); err != nil {
			return false, err
		}
	}
	return newCA, rewrite(d.file(n.Host, nodeCert), pemfile.Encode(cert), 0o644)
}

func (d *Dir) issueProfiles(cas authorities) error {
	if err := d.issueProfile(AdminProfile, "an administrator, who may do everything", cas.cluster, cas.cluster); err != nil {
		return err
	}
	return d.issueProfile(ViewerProfile, "a viewer, who may only read", cas.viewers, cas.cluster)
}

// issueProfile writes one file that serves as --etcd-cert, --etcd-key and --etcd-cacert.
func (d *Dir) issueProfile(name, whose string, issuer, trusted authority) (err error) {
	settings := d.profileSettings(whose)
	if exists(d.file(name)) {
		if settings, _, err = ReadSettings(d.file(name)); err != nil {
			return err
		}
	}
	key, keyPEM, err := readOrMakeKey(d.file(name))
	if err != nil {
		return err
	}
	cert, err := issuer.sign(d.clientTemplate(strings.TrimSuffix(name, ".profile")), key, d.ValidFor)
	if err != nil {
		return err
	}
	return rewrite(d.file(name), fmt.Appendf(nil, "%s\n\n%s%s", strings.TrimSpace(settings), pemfile.Encode(cert, trusted.cert), keyPEM), 0o600)
}

// ensureKey returns the key in a file, which it creates if it is missing.
func ensureKey(name string) (crypto.Signer, error) {
	key, keyPEM, err := readOrMakeKey(name)
	if err == nil && !exists(name) {
		err = rewrite(name, keyPEM, 0o600)
	}
	return key, err
}

// readOrMakeKey returns the key in a file, or a new one if there is no such file.
func readOrMakeKey(name string) (_ crypto.Signer, keyPEM []byte, _ error) {
	if !exists(name) {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		if err != nil {
			return nil, nil, err
		}
		der, err := x509.MarshalPKCS8PrivateKey(key)
		return key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), err
	}
	text, err := readText(name)
	if err != nil {
		return nil, nil, err
	}
	for block, rest := pem.Decode([]byte(text)); block != nil; block, rest = pem.Decode(rest) {
		key, _ := x509.ParsePKCS8PrivateKey(block.Bytes) // the other blocks are certificates
		if signer, ok := key.(crypto.Signer); ok {
			return signer, pem.EncodeToMemory(block), nil
		}
	}
	return nil, nil, fmt.Errorf("%s has no readable private key: put the original file back", name)
}
