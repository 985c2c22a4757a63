// Package pemfile reads the certificates and keys that flags name. Its errors begin with the flag.
package pemfile

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/textfile"
)

const maxBytes = 4 << 20

// Pair reads a certificate chain and its key. Their flags are prefix-cert and prefix-key.
func Pair(prefix, certFile, keyFile string) (*tls.Certificate, error) {
	cert, err := read(prefix+"-cert", certFile)
	if err != nil {
		return nil, err
	}
	key, err := read(prefix+"-key", keyFile)
	if err != nil {
		return nil, err
	}
	if strings.Contains(string(key), "ENCRYPTED") {
		return nil, fmt.Errorf("%s-key: %s is encrypted; decrypt it with: openssl pkey -in %[2]s", prefix, keyFile)
	}
	if countBlocks(cert) < strings.Count(string(cert), "-----BEGIN ") {
		return nil, fmt.Errorf("%s-cert: a block of %s is cut off or damaged", prefix, certFile)
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil && hasLeafLater(cert, key) {
		return nil, fmt.Errorf("%s-cert: %s must begin with the certificate of %[1]s-key, followed by its issuers", prefix, certFile)
	}
	if err != nil {
		return nil, fmt.Errorf("%[1]s-cert %[2]s and %[1]s-key %[3]s: %[4]w", prefix, certFile, keyFile, err)
	}
	return &pair, nil
}

// hasLeafLater reports whether the key belongs to another certificate of a chain than the first.
func hasLeafLater(chain, key []byte) bool {
	for block, rest := pem.Decode(chain); block != nil; block, rest = pem.Decode(rest) {
		if _, err := tls.X509KeyPair(rest, key); err == nil {
			return true
		}
	}
	return false
}

// Authorities reads at least one certificate. It skips those that it cannot parse, as package x509
// does with a bundle.
func Authorities(flag, name string) (pool *x509.CertPool, list []*x509.Certificate, err error) {
	data, err := read(flag, name)
	if err != nil {
		return nil, nil, err
	}
	pool = x509.NewCertPool()
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil {
			pool.AddCert(cert)
			list = append(list, cert)
		}
	}
	if len(list) == 0 {
		return nil, nil, fmt.Errorf("%s: %s has no certificate", flag, name)
	}
	return pool, list, nil
}

// TrustedBy returns one of the authorities that is among the roots or signed by one, or nil.
func TrustedBy(authorities, roots []*x509.Certificate) *x509.Certificate {
	for _, root := range roots {
		for _, a := range authorities {
			signed := bytes.Equal(a.RawIssuer, root.RawSubject) && a.CheckSignatureFrom(root) == nil
			if signed || bytes.Equal(a.RawSubjectPublicKeyInfo, root.RawSubjectPublicKeyInfo) {
				return a
			}
		}
	}
	return nil
}

// Encode returns the content of a file with the certificates.
func Encode(list ...*x509.Certificate) (data []byte) {
	for _, cert := range list {
		data = append(data, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})...)
	}
	return data
}

// Fingerprint identifies a CA by its key, which stays when its certificate is extended.
func Fingerprint(ca *x509.Certificate) string {
	sum := sha256.Sum256(ca.RawSubjectPublicKeyInfo)
	return hex.EncodeToString(sum[:12])
}

// Fingerprints returns those of the CAs, sorted and separated by spaces.
func Fingerprints(cas []*x509.Certificate) string {
	var list []string
	for _, ca := range cas {
		list = append(list, Fingerprint(ca))
	}
	slices.Sort(list)
	return strings.Join(slices.Compact(list), " ")
}

// Issuer returns the CA that vouches for a use of a chain.
func Issuer(chain, cas []*x509.Certificate, use x509.ExtKeyUsage) (*x509.Certificate, error) {
	o := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{use}}
	for _, ca := range cas {
		o.Roots.AddCert(ca)
	}
	for _, cert := range chain[1:] {
		o.Intermediates.AddCert(cert)
	}
	verified, err := chain[0].Verify(o)
	if err != nil {
		return nil, err
	}
	return verified[0][len(verified[0])-1], nil
}

// A Check says why a peer would refuse a chain.
type Check func(chain []*x509.Certificate) error

// IssuedBy returns the Check of Issuer.
func IssuedBy(cas []*x509.Certificate, use x509.ExtKeyUsage) Check {
	return func(chain []*x509.Certificate) error {
		_, err := Issuer(chain, cas, use)
		return err
	}
}

// CheckRenewal refuses a pair that fails its dates or a check, unless the one in use fails that too, or is nil.
func CheckRenewal(inUse, next *tls.Certificate, checks ...Check) error {
	if inUse == nil || slices.EqualFunc(inUse.Certificate, next.Certificate, bytes.Equal) {
		return nil
	}
	for _, check := range append([]Check{checkDates}, checks...) {
		if err := check(Chain(next)); err != nil && check(Chain(inUse)) == nil {
			return err
		}
	}
	return nil
}

func checkDates(chain []*x509.Certificate) error {
	if now, leaf := time.Now(), chain[0]; now.Before(leaf.NotBefore) || now.After(leaf.NotAfter) {
		return fmt.Errorf("the certificate is valid only from %s to %s", leaf.NotBefore.Format(time.RFC3339), leaf.NotAfter.Format(time.RFC3339))
	}
	return nil
}

func countBlocks(data []byte) (n int) {
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		n++
	}
	return n
}

func read(flag, name string) ([]byte, error) {
	data, err := textfile.Read(name, maxBytes)
	lacksBlock := err == nil && !strings.Contains(string(data), "-----BEGIN ")
	if lacksBlock && len(data) == 0 {
		err = fmt.Errorf("%s is not a PEM file; it is empty", name)
	} else if lacksBlock || errors.Is(err, textfile.ErrEncoding) {
		err = fmt.Errorf("%s is not a PEM file; convert a JKS or PKCS#12 store with keytool or openssl", name)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", flag, err)
	}
	// Files that were joined with cat may lack a line end between them, or keep a byte-order mark.
	return []byte(strings.ReplaceAll(string(textfile.WithLF(data)), "-----BEGIN ", "\n-----BEGIN ")), nil
}
