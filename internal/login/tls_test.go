package login

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/pavlo-v-chernykh/keystore-go/v4"
	"github.com/twmb/franz-go/pkg/kgo"
	"software.sslmate.com/src/go-pkcs12"

	"github.com/muster-io/muster/internal/base/textfile"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/testkit/certs"
)

// shake connects to a server on loopback that advertises host. It returns the name in the client's
// certificate, if the server has got one.
func shake(t *testing.T, dialer client.Dialer, host string, server *tls.Config) (name string, err error) {
	t.Helper()
	listener, err := tls.Listen("tcp", "127.0.0.1:0", server)
	if err != nil {
		t.Fatal(err)
	}
	shown := make(chan string, 1)
	go func() {
		defer close(shown)
		if conn, err := listener.Accept(); err == nil {
			defer conn.Close()
			if conn := conn.(*tls.Conn); conn.Handshake() == nil && len(conn.ConnectionState().PeerCertificates) > 0 {
				shown <- conn.ConnectionState().PeerCertificates[0].Subject.CommonName
			}
		}
	}()
	defer listener.Close()
	address := net.JoinHostPort(host, "9093")
	dialer.Redirects = map[string]string{address: listener.Addr().String()}
	conn, err := dialer.DialContext(t.Context(), "tcp", address)
	if err != nil {
		return "", dialer.Explain(err)
	}
	defer conn.Close()
	return <-shown, nil
}

func dialerOf(t *testing.T, k Kafka) client.Dialer {
	t.Helper()
	dialer, err := k.Dialer(false)
	if err != nil {
		t.Fatal(err)
	}
	return dialer
}

func TestCheckOfTheHost(t *testing.T) {
	ca, stranger := certs.New(t, "ca"), certs.New(t, "stranger")
	limited := certs.Certificate{}.Issue(t, "limited", func(c *x509.Certificate) { c.PermittedDNSDomains, c.DNSNames = []string{"other.test"}, nil })
	named := func(ca certs.Certificate, cn string, names ...string) certs.Certificate {
		return ca.Issue(t, cn, func(c *x509.Certificate) { c.DNSNames, c.IPAddresses = names, nil })
	}
	expired := ca.Issue(t, "localhost", func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) })
	for name, c := range map[string]struct {
		trusted, server certs.Certificate
		host            string
		passes          string // the checks; "default" for none given
	}{
		"alternative name":      {ca, named(ca, "x", "kafka.test"), "kafka.test", "default full common-name chain"},
		"CN":                    {ca, named(ca, "Kafka.test"), "kafka.test", "default common-name chain"},
		"wildcard in CN":        {ca, named(ca, "*.dc.test"), "kafka.dc.test", "default common-name chain"},
		"other CN":              {ca, named(ca, "other.test"), "kafka.test", "chain"},
		"CN beside other names": {ca, named(ca, "kafka.test", "other.test"), "kafka.test", "chain"},
		"IP address in CN":      {ca, named(ca, "127.0.0.1"), "127.0.0.1", "chain"},
		"CN beyond constraints": {limited, named(limited, "kafka.test"), "kafka.test", "chain"},
		"other authority":       {stranger, named(ca, "kafka.test"), "kafka.test", ""},
		"expired":               {ca, expired, "localhost", ""},
	} {
		for _, check := range []string{"", "full", "common-name", "chain"} {
			_, err := shake(t, dialerOf(t, Kafka{CACert: c.trusted.Cert, TLSVerify: check}), c.host, c.server.Server())
			if want := strings.Contains(c.passes, cmp.Or(check, "default")); want != (err == nil) || !want && !errors.Is(err, client.ErrRefused) {
				t.Errorf("%s, check %q: %v", name, check, err)
			}
		}
	}
}

func pairOf(c certs.Certificate) tls.Certificate { return c.Server().Certificates[0] }

func textOf(t *testing.T, name string) string {
	t.Helper()
	text, err := textfile.Read(name, maxTextBytes)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// jksOf returns a store with the password hush, whose keys have the password hush-key. The stores of
// keytool itself are tested in conformance.
func jksOf(t *testing.T, owners ...certs.Certificate) string {
	t.Helper()
	jks := keystore.New()
	for _, owner := range owners {
		pair := pairOf(owner)
		key, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
		entry := keystore.PrivateKeyEntry{PrivateKey: key, CertificateChain: []keystore.Certificate{{Type: "X509", Content: pair.Leaf.Raw}}}
		if err := cmp.Or(err, jks.SetPrivateKeyEntry(pair.Leaf.Subject.CommonName, entry, []byte("hush-key"))); err != nil {
			t.Fatal(err)
		}
	}
	var out bytes.Buffer
	if err := jks.Store(&out, []byte("hush")); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

func p12Of(t *testing.T, owner certs.Certificate) string {
	t.Helper()
	data, err := pkcs12.Modern.Encode(pairOf(owner).PrivateKey, pairOf(owner).Leaf, nil, "hush")
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

func TestStoresAreToldByContentAndReadAgain(t *testing.T) {
	server, ann, bob := certs.New(t, "kafka"), certs.New(t, "ann"), certs.New(t, "bob")
	keys := file(t, jksOf(t, ann))
	dialer := dialerOf(t, Kafka{Config: file(t, "security.protocol=SSL\nssl.keystore.type=PEM\nssl.keystore.password=hush\nssl.key.password=hush-key\n"+
		"ssl.keystore.location="+keys+"\nssl.truststore.location="+file(t, jksOf(t, server)))})
	for format, content := range map[string]string{
		"JKS with two keys": jksOf(t, ann, bob),
		"PKCS#12":           p12Of(t, bob),
		"PEM":               "\ufeff" + strings.ReplaceAll(textOf(t, bob.Key)+textOf(t, bob.Cert), "\n", "\r\n"),
	} {
		rewrite(t, keys, content)
		if name, err := shake(t, dialer, "localhost", server.Server(bob)); name != "bob" {
			t.Errorf("%s: the server sees %q: %v", format, name, err)
		}
	}
}

func TestWrongStores(t *testing.T) {
	ann, bob := certs.New(t, "ann"), certs.New(t, "bob")
	jks, p12 := jksOf(t, ann), p12Of(t, ann)
	for want, content := range map[string]string{
		"needs ssl.key.password":     jks,
		"is a damaged JKS store":     jks[:len(jks)/2],
		"is not a PKCS#12 store":     p12[:len(p12)/2],
		"is a JCEKS store":           "\xce\xce\xce\xce",
		"is not JKS, PKCS#12 or PEM": "",
		"has no private key":         textOf(t, ann.Cert),
		"no certificate for its key": textOf(t, ann.Cert) + textOf(t, bob.Key),
		"has an encrypted PEM key":   strings.ReplaceAll(textOf(t, ann.Key), "PRIVATE", "ENCRYPTED PRIVATE"),
	} {
		_, err := Kafka{Config: file(t, "security.protocol=SSL\nssl.keystore.password=hush\nssl.truststore.location=missing\nssl.keystore.location="+file(t, content))}.Dialer(false)
		wantError(t, err, want, "ssl.keystore.location in", "ssl.truststore.location in")
		if !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%v does not wrap the error of the missing file", err)
		}
	}
}

func TestTrustStoresThatJavaAccepts(t *testing.T) {
	server := certs.New(t, "kafka")
	odd := pairOf(server.Issue(t, "odd", func(c *x509.Certificate) { c.SerialNumber = big.NewInt(0x7a7b7c7d) })).Leaf
	negative := &x509.Certificate{Raw: bytes.Replace(odd.Raw, []byte("\x02\x04\x7a\x7b"), []byte("\x02\x04\xfa\x7b"), 1)}
	for password, encoder := range map[string]*pkcs12.Encoder{"": pkcs12.Passwordless, "hush": pkcs12.Modern} {
		data, err := encoder.EncodeTrustStore([]*x509.Certificate{negative, pairOf(server).Leaf}, password)
		if err != nil {
			t.Fatal(err)
		}
		trust := "ssl.truststore.password=hush\nssl.truststore.location=" + file(t, string(data)) + "\n"
		config := "security.protocol=SSL\nssl.provider=SunJSSE\nssl.ca.location=x\n" + trust + strings.ReplaceAll(trust, "ssl.trust", "ssl.key")
		if _, err := shake(t, dialerOf(t, Kafka{Config: file(t, config)}), "localhost", server.Server()); err != nil {
			t.Error(err)
		}
	}
}

func TestSHA1IsNamedWithAWayAround(t *testing.T) {
	ca := certs.New(t, "ca")
	server := ca.Issue(t, "localhost", func(c *x509.Certificate) { c.SignatureAlgorithm = x509.ECDSAWithSHA1 })
	_, err := shake(t, dialerOf(t, Kafka{CACert: ca.Cert}), "localhost", server.Server())
	wantError(t, err, "SHA-1", "trust the server's own certificate")
	if _, err := shake(t, dialerOf(t, Kafka{CACert: server.Cert}), "localhost", server.Server()); err != nil {
		t.Error(err)
	}
}

// franz-go takes an EOF during the handshake for a sign of a missing login.
func TestPlainListenerIsNotTakenForAMissingLogin(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			conn.(*net.TCPConn).CloseWrite()
			io.Copy(io.Discard, conn)
			conn.Close()
		}
	}()
	dialer := dialerOf(t, Kafka{TLS: true})
	k, err := kgo.NewClient(kgo.SeedBrokers(listener.Addr().String()), kgo.Dialer(dialer.DialContext))
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	if got := fmt.Sprint(dialer.Explain(k.Ping(t.Context()))); !strings.Contains(got, "leave out --kafka-tls") || strings.Contains(got, "sasl") {
		t.Errorf("got %s", got)
	}
}
