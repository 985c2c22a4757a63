// Package pemfile reads the certificates and keys that flags name. Its errors begin with the flag.
package pemfile

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/muster-io/muster/internal/textfile"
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

// Plain returns the content of a file, and whether package pem would miss a block of the file itself.
func Plain(flag, name string) (data []byte, differs bool, err error) {
	if data, err = read(flag, name); err != nil {
		return nil, false, err
	}
	raw, err := os.ReadFile(name)
	if err != nil {
		return nil, false, fmt.Errorf("%s: %w", flag, err)
	}
	return data, countBlocks(raw) != countBlocks(data), nil
}

func countBlocks(data []byte) (n int) {
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		n++
	}
	return n
}

func read(flag, name string) ([]byte, error) {
	data, err := textfile.Read(name, maxBytes)
	if errors.Is(err, textfile.ErrEncoding) || err == nil && !strings.Contains(string(data), "-----BEGIN ") {
		err = fmt.Errorf("%s is not a PEM file; convert a JKS or PKCS#12 store with keytool or openssl", name)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", flag, err)
	}
	// Files that were joined with cat may lack a line end between them, or keep a byte-order mark.
	return []byte(strings.ReplaceAll(string(data), "-----BEGIN ", "\n-----BEGIN ")), nil
}
