package main

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"slices"
	"time"
)

// A certificate is valid for 127.0.0.1, and is its own authority.
type certificate struct {
	file   string      // PEM, with the key
	client *tls.Config // trusts it
}

func (b *bench) newCertificate() (*certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{Subject: pkix.Name{CommonName: "figures"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour), IsCA: true, BasicConstraintsValid: true}
	der, certErr := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	keyDER, keyErr := x509.MarshalPKCS8PrivateKey(key)
	text := slices.Concat(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	c := &certificate{client: &tls.Config{RootCAs: x509.NewCertPool()}}
	c.client.RootCAs.AppendCertsFromPEM(text)
	c.file, err = b.writeLines("server.pem", string(text))
	return c, cmp.Or(certErr, keyErr, err)
}

// A tlsListener is where a server takes TLS.
type tlsListener struct {
	*certificate
	address string
	agreed  string // version and cipher suite, after shakeHands
}

func (l *tlsListener) flags(protocol string) []string {
	return []string{"--listener", "secure=" + protocol + "://" + l.address, "--tls-cert", l.file, "--tls-key", l.file}
}

// kafkaSettings name the cipher suite that Go prefers. Java would choose the slower AES-256.
func (l *tlsListener) kafkaSettings() []string {
	return []string{"listeners=SSL://" + l.address, "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL",
		"ssl.keystore.type=PEM", "ssl.keystore.location=" + l.file, "ssl.cipher.suites=TLS_AES_128_GCM_SHA256"}
}

func (l *tlsListener) shakeHands() error {
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: startLimit}, "tcp", l.address, l.client)
	if err != nil {
		return err
	}
	state := conn.ConnectionState()
	l.agreed = tls.VersionName(state.Version) + " with " + tls.CipherSuiteName(state.CipherSuite)
	return conn.Close()
}

// measureTLS repeats rows of the sections produce and fetch over TLS.
func (b *bench) measureTLS(ctx context.Context) error {
	cert, err := b.newCertificate()
	if err != nil {
		return err
	}
	return b.withStores(ctx, "tls", cert, func(stores []*store) error {
		for _, s := range stores {
			if err := s.tls.shakeHands(); err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
			if ours := stores[0].tls.agreed; s.tls.agreed != ours {
				return fmt.Errorf("%s has %s, and Muster %s", s.name, s.tls.agreed, ours)
			}
		}
		for _, partitions := range []int{1, 100} {
			t := transfer{size: 1000, partitions: partitions}
			if err := b.transferEqually(ctx, stores, t); err != nil {
				return fmt.Errorf("%s: %w", t, err)
			}
		}
		return nil
	})
}

// transferEqually produces with acks=all and equal durability, and fetches.
func (b *bench) transferEqually(ctx context.Context, stores []*store, t transfer) error {
	for _, p := range []pairing{bothSynced, bothCached} {
		if !b.wanted(t.String() + ", " + p.name) {
			continue
		}
		if err := b.warmProduce(ctx, stores, t, p); err != nil {
			return err
		}
		for range b.runs {
			if err := b.produceBoth(ctx, stores, t, p, map[produced]transferred{}); err != nil {
				return err
			}
		}
	}
	return b.fetchWanted(ctx, stores, t)
}
