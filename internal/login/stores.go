package login

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/sha1"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pavlo-v-chernykh/keystore-go/v4"
	"software.sslmate.com/src/go-pkcs12"

	"github.com/muster-io/muster/internal/base/libtext"
	"github.com/muster-io/muster/internal/base/textfile"
)

const maxStoreBytes = 4 << 20

// A store is a trust store or a key store of a Java client. Its content tells its format, because
// Java, too, reads JKS and PKCS#12 under either type.
type store struct {
	name        string // of its setting
	file, pem   string // at most one is set
	password    setting
	keyPassword string
}

func (s store) given() bool { return s.file != "" || s.pem != "" }

// content is what a store holds.
type content struct {
	trusted []*x509.Certificate
	keys    []tls.Certificate
}

func (s store) authorities() (*x509.CertPool, error) {
	c, err := s.read(false)
	if err != nil {
		return nil, err
	}
	if len(c.trusted) == 0 {
		return nil, fmt.Errorf("%s: %s has no certificate", s.name, cmp.Or(s.file, "it"))
	}
	pool := x509.NewCertPool()
	for _, cert := range c.trusted {
		pool.AddCert(cert)
	}
	return pool, nil
}

// certificates may return none: Java accepts a trust store as the key store.
func (s store) certificates() ([]tls.Certificate, error) {
	c, err := s.read(true)
	return c.keys, err
}

func (s store) read(withKeys bool) (c content, err error) {
	data := []byte(s.pem)
	if s.file != "" {
		if data, err = readBinary(s.file); err != nil {
			return c, fmt.Errorf("%s: %w", s.name, err)
		}
	}
	text, _ := textfile.Decode(data) // it fails only for what is not PEM
	switch {
	case bytes.HasPrefix(data, []byte("\xfe\xed\xfe\xed")):
		c, err = s.readJKS(data, withKeys)
	case bytes.HasPrefix(data, []byte("\xce\xce\xce\xce")):
		err = errors.New("is a JCEKS store; convert it with keytool -importkeystore -deststoretype PKCS12")
	case bytes.Contains(text, []byte("-----BEGIN ")):
		c, err = readPEM(text, withKeys)
	case bytes.HasPrefix(data, []byte{0x30}): // a sequence of ASN.1
		c, err = s.readPKCS12(data)
	default:
		err = errors.New("is not JKS, PKCS#12 or PEM")
	}
	if err != nil {
		return c, fmt.Errorf("%s: %s %w", s.name, cmp.Or(s.file, "it"), err)
	}
	return c, nil
}

func readBinary(name string) ([]byte, error) { return textfile.ReadBinary(name, maxStoreBytes) }

func (s store) wrongPassword() error {
	if s.password.value == "" {
		return fmt.Errorf("needs %s", s.password.name)
	}
	return fmt.Errorf("does not open with %s", s.password.name)
}

// jksPassword returns a password for the library, which takes each byte for a character.
func jksPassword(password string) (latin1 []byte) {
	for _, r := range password {
		latin1 = append(latin1, byte(r))
	}
	return latin1
}

// withoutPassword gives a JKS store the digest of an empty password. The password protects only the digest
// at the end, which Java does not check without one, but the library does.
func withoutPassword(jks []byte) []byte {
	const salt = "Mighty Aphrodite" // a part of the format
	entries := jks[:max(len(jks)-sha1.Size, 0)]
	digest := sha1.Sum(slices.Concat([]byte(salt), entries))
	return slices.Concat(entries, digest[:])
}

func (s store) readJKS(data []byte, withKeys bool) (c content, err error) {
	jks := keystore.New(keystore.WithOrderedAliases(), keystore.WithCaseExactAliases())
	if s.password.value == "" {
		data = withoutPassword(data)
	}
	// The library has no type for a wrong password.
	switch err := jks.Load(bytes.NewReader(data), jksPassword(s.password.value)); {
	case err == nil:
	case !strings.Contains(err.Error(), libtext.InvalidDigest) || s.password.value == "":
		return c, fmt.Errorf("is a damaged JKS store: %w", err)
	default:
		return c, s.wrongPassword()
	}
	for _, alias := range jks.Aliases() {
		if entry, err := jks.GetTrustedCertificateEntry(alias); err == nil {
			c.trust(entry.Certificate.Content)
			continue
		}
		chain, _ := jks.GetPrivateKeyEntryCertificateChain(alias) // there is no third kind of entry
		var pair tls.Certificate
		for _, cert := range chain {
			pair.Certificate = append(pair.Certificate, cert.Content)
		}
		if len(chain) == 0 {
			continue
		}
		c.trust(chain[0].Content) // as Java does
		if !withKeys {
			continue
		}
		password := setting{s.password.name + ", and needs ssl.key.password", s.password.value}
		password.override("ssl.key.password", s.keyPassword)
		entry, err := jks.GetPrivateKeyEntry(alias, jksPassword(password.value))
		if err != nil {
			return c, fmt.Errorf("has the key %.100q, which does not open with %s", alias, password.name)
		}
		if pair.PrivateKey, err = x509.ParsePKCS8PrivateKey(entry.PrivateKey); err != nil {
			return c, fmt.Errorf("has the key %.100q, which is not for RSA, ECDSA or Ed25519", alias)
		}
		c.keys = append(c.keys, pair)
	}
	return c, nil
}

// trust skips a certificate that it cannot parse, as package x509 does with a bundle.
func (c *content) trust(der []byte) {
	if cert, err := x509.ParseCertificate(der); err == nil {
		c.trusted = append(c.trusted, cert)
	}
}

func (s store) readPKCS12(data []byte) (c content, err error) {
	if c.trusted, err = pkcs12.DecodeTrustStore(data, s.password.value); err == nil {
		return c, nil
	}
	if s.password.value != "" && strings.Contains(err.Error(), libtext.NoMAC) { // as cacerts since Java 18, which takes any password
		s.password.value = ""
		if c, err = s.readPKCS12(data); err != nil {
			err = errors.New("is encrypted but has no MAC; copy it with keytool -importkeystore")
		}
		return c, err
	}
	key, first, rest, err := pkcs12.DecodeChain(data, s.password.value)
	switch {
	case errors.Is(err, pkcs12.ErrIncorrectPassword):
		return c, s.wrongPassword()
	case err != nil && strings.Contains(err.Error(), libtext.NoPrivateKey):
		return c, errors.New("has no key, and certificates that Java does not trust; import them with keytool -importcert, or use PEM")
	case err != nil:
		return c, fmt.Errorf("is not a PKCS#12 store with at most one key, which has the store's password: %w; if Java reads it, convert it with keytool -importkeystore -deststoretype JKS", err)
	}
	// The library does not tell the key's chain from the trusted certificates beside it.
	c.trusted = append([]*x509.Certificate{first}, rest...)
	pair, err := chainOf(key, c.trusted)
	c.keys = []tls.Certificate{pair}
	return c, err
}

// chainOf finds the certificate of a key, and its issuers.
func chainOf(key any, certs []*x509.Certificate) (pair tls.Certificate, err error) {
	signer, ok := key.(crypto.Signer)
	if !ok {
		return pair, errors.New("has a key that is not for RSA, ECDSA or Ed25519")
	}
	public := signer.Public().(interface{ Equal(crypto.PublicKey) bool }) // as all of the standard library are
	certs = slices.Clone(certs)
	at := slices.IndexFunc(certs, func(c *x509.Certificate) bool { return public.Equal(c.PublicKey) })
	if at < 0 {
		return pair, errors.New("has no certificate for its key")
	}
	pair.PrivateKey = key
	for at >= 0 {
		cert := certs[at]
		pair.Certificate = append(pair.Certificate, cert.Raw)
		certs = slices.Delete(certs, at, at+1)
		at = slices.IndexFunc(certs, func(c *x509.Certificate) bool { return bytes.Equal(c.RawSubject, cert.RawIssuer) })
	}
	return pair, nil
}

// pemBlock also matches a block without line ends, as a property has it.
var pemBlock = regexp.MustCompile(`(?s)-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END `)

func readPEM(text []byte, withKeys bool) (c content, err error) {
	var certs, key []byte
	for _, block := range pemBlock.FindAllSubmatch(text, -1) {
		kind := string(block[1])
		isKey := strings.HasSuffix(kind, "PRIVATE KEY")
		if kind != "CERTIFICATE" && (!isKey || !withKeys) {
			continue
		}
		if strings.HasPrefix(kind, "ENCRYPTED") || bytes.Contains(block[2], []byte(",ENCRYPTED")) {
			return c, errors.New("has an encrypted PEM key; decrypt it with openssl pkey, or make a PKCS#12 store with openssl pkcs12 -export")
		}
		der, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(string(block[2])), ""))
		if err != nil {
			return c, fmt.Errorf("has a damaged %s", kind)
		}
		if encoded := pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}); isKey {
			key = encoded
		} else {
			certs = append(certs, encoded...)
			c.trust(der)
		}
	}
	if key == nil && withKeys {
		return c, errors.New("has no private key")
	} else if key == nil {
		return c, nil
	}
	pair, err := tls.X509KeyPair(certs, key)
	if err != nil {
		return c, fmt.Errorf("has no certificate for its key: %w", err)
	}
	c.keys = []tls.Certificate{pair}
	return c, nil
}
