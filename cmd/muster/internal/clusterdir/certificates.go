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
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/pemfile"
	"github.com/muster-io/muster/internal/base/settingsfile"
)

const nodeCert, nodeKey = "node.pem", "node-key.pem"

const (
	// MaxValidity is the longest life of a certificate. A CA lasts twice as long.
	MaxValidity = 10 * 365 * 24 * time.Hour
	// clockSkew is how far the clock of a node may be behind.
	clockSkew = time.Hour
)

type authority struct {
	file   string // the name of cert's file
	cert   *x509.Certificate
	key    crypto.Signer
	former []*x509.Certificate // follow cert in its file during a rotation
}

func (a authority) bundle() []byte {
	return append(pemfile.Encode(a.cert), pemfile.Encode(a.former...)...)
}

// isStrangerTo reports whether a file begins with a certificate of another CA. Its key must not get one
// of this CA, because a rotation replaces keys that may have been stolen, and nothing revokes a certificate.
func (a authority) isStrangerTo(file string) bool {
	_, list, err := pemfile.Authorities("", file)
	return err == nil && list[0].CheckSignatureFrom(a.cert) != nil
}

var errKeyMissing = errors.New("is missing: put it back, since only that key can sign for this cluster")

// The names of the CAs, and of their files without .pem.
const clusterCA, viewerCA, profileCA = "ca", "viewer-ca", "profile-ca"

// In a directory of an earlier release, profiles is zero until the first profile of a user.
type authorities struct{ cluster, viewers, profiles authority }

func (cas authorities) all() []authority {
	return slices.DeleteFunc([]authority{cas.cluster, cas.viewers, cas.profiles}, func(a authority) bool { return a.cert == nil })
}

// loadAuthorities reads the CAs. Only a new cluster may lack the first. The second is created again if
// an operator has deleted it, which locks out all viewers.
func (d *Dir) loadAuthorities(isNew bool) (cas authorities, err error) {
	if cas.cluster, err = d.loadAuthority(clusterCA, isNew); err == nil {
		cas.viewers, err = d.loadAuthority(viewerCA, true)
	}
	if err == nil && (isNew || exists(d.file(profileCA+".pem"))) {
		cas.profiles, err = d.loadAuthority(profileCA, isNew)
	}
	return cas, err
}

// loadAuthority extends a CA that would end before a new certificate. Its name and key stay, so that
// either of its certificates verifies all that it has signed.
func (d *Dir) loadAuthority(name string, mayCreate bool) (a authority, err error) {
	a.file = name + ".pem"
	certFile, keyFile := d.file(a.file), d.file(name+"-key.pem")
	if !exists(keyFile) && (exists(certFile) || !mayCreate) {
		rotate := "rotate-ca"
		if d.Stage != NoRotation || d.hasJustRotated() {
			rotate += " --again"
		}
		return a, fmt.Errorf("%s %w; if it is lost, run %s, or, once the certificates have expired, %s", keyFile, errKeyMissing, d.Command(rotate), d.Command("renew --new-ca"))
	}
	if a.key, err = ensureKey(keyFile); err != nil {
		return a, err
	}
	subject := d.subject(name)
	subject.SerialNumber = rand.Text()[:8] // some clients find a CA of a bundle by its name alone
	if exists(certFile) {
		pair, err := pemfile.Pair("ca", certFile, keyFile)
		if err != nil {
			return a, err
		}
		a.cert, a.former = pair.Leaf, pemfile.Chain(pair)[1:]
		subject.SerialNumber = a.cert.Subject.SerialNumber
		if a.cert.Subject.String() != subject.String() {
			return a, fmt.Errorf("%s is the CA %.80q, not that of cluster %s: choose another --dir", certFile, a.cert.Subject, d.Name)
		}
		if time.Until(a.cert.NotAfter) > d.ValidFor {
			return a, nil
		}
	}
	a.cert = &x509.Certificate{
		Subject:               subject,
		IsCA:                  true,
		MaxPathLenZero:        true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	if a.cert, err = a.sign(a.cert, a.key, 2*MaxValidity); err != nil {
		return a, err
	}
	return a, rewrite(certFile, a.bundle(), 0o644)
}

func (d *Dir) subject(name string) pkix.Name {
	return pkix.Name{CommonName: name, Organization: []string{organizationPrefix + d.Name}}
}

const organizationPrefix = "Muster "

// HasIssued reports whether a certificate is from some cluster's directory.
func HasIssued(cert *x509.Certificate) bool {
	return slices.ContainsFunc(cert.Issuer.Organization, func(name string) bool { return strings.HasPrefix(name, organizationPrefix) })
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
	issuer := d.issuer(cas.cluster, NodesIssued)
	if issuer.isStrangerTo(d.file(n.Host, nodeCert)) {
		if err := d.replaceNodeKey(n); err != nil {
			return false, err
		}
	}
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
	cert, err := issuer.sign(template, key, d.ValidFor)
	if err != nil {
		return false, err
	}
	if newCA, err = d.copyAuthorities(n, cas.all()...); err != nil {
		return false, err
	}
	return newCA, rewrite(d.file(n.Host, nodeCert), pemfile.Encode(cert), 0o644)
}

func (d *Dir) replaceNodeKey(n Node) error {
	_, key, err := makeKey()
	if err != nil {
		return err
	}
	return rewrite(d.file(n.Host, nodeKey), key, 0o600)
}

func (d *Dir) copyAuthorities(n Node, cas ...authority) (changed bool, _ error) {
	for _, a := range cas {
		old, _ := readFile(d.file(n.Host, a.file)) // a missing file differs too
		changed = changed || !bytes.Equal(old, a.bundle())
		if err := rewrite(d.file(n.Host, a.file), a.bundle(), 0o644); err != nil {
			return false, err
		}
	}
	return changed, nil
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
		return makeKey()
	}
	text, err := settingsfile.ReadText(name)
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

func makeKey() (_ crypto.Signer, keyPEM []byte, _ error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	return key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), err
}
