package guard

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/pemfile"
)

const reloadEvery = 5 * time.Second

// Certificates has the TLS settings of the listeners. Call Load, and then Run.
type Certificates struct {
	Cert, Key  string
	CACert     string          // empty without an MTLS listener
	EtcdCACert string          // may be empty
	Checks     []pemfile.Check // see pemfile.CheckRenewal
	Logger     *slog.Logger

	trouble       atomic.Pointer[error]
	pair          atomic.Pointer[tls.Certificate]
	authorities   atomic.Pointer[x509.CertPool]
	authorityList atomic.Pointer[[]*x509.Certificate]
}

// Server returns the current settings of a listener that asks for no certificate.
func (c *Certificates) Server() *tls.Config {
	return &tls.Config{
		MinVersion:                  tls.VersionTLS12,
		Certificates:                []tls.Certificate{*c.pair.Load()},
		SessionTicketsDisabled:      true, // every login is checked against the current authorities
		DynamicRecordSizingDisabled: true, // clients use only whole responses
	}
}

// Mutual returns the current settings of a listener that requires a certificate.
func (c *Certificates) Mutual() *tls.Config {
	config := c.Server()
	config.ClientAuth, config.ClientCAs = tls.RequireAndVerifyClientCert, c.authorities.Load()
	return config
}

// Chain returns the certificates in use.
func (c *Certificates) Chain() []*x509.Certificate { return pemfile.Chain(c.pair.Load()) }

// Authorities returns the CAs in use, if any.
func (c *Certificates) Authorities() []*x509.Certificate {
	if list := c.authorityList.Load(); list != nil {
		return *list
	}
	return nil
}

// Expiry returns when the first of Chain expires, in Unix seconds.
func (c *Certificates) Expiry() int64 { return pemfile.End(c.Chain()).Unix() }

// Load reads the files. What it cannot read stays as it was.
func (c *Certificates) Load() error { return errors.Join(c.loadPair(), c.loadAuthorities()) }

// Run reads the files again and again until ctx ends.
func (c *Certificates) Run(ctx context.Context) {
	var last string
	for pause.Sleep(ctx, reloadEvery) {
		err := c.Load()
		c.trouble.Store(&err)
		if err != nil && err.Error() != last {
			c.Logger.Warn("cannot read the TLS files again; the previous ones stay in use", "error", err)
		}
		last = fmt.Sprint(err)
	}
}

// Err says why the files are not in use, or returns nil.
func (c *Certificates) Err() error {
	if err := c.trouble.Load(); err != nil {
		return *err
	}
	return nil
}

func (c *Certificates) loadPair() error {
	pair, err := pemfile.Pair("--tls", c.Cert, c.Key)
	if err != nil {
		return err
	}
	if err := pemfile.CheckRenewal(c.pair.Load(), pair, c.Checks...); err != nil {
		return fmt.Errorf("--tls-cert %s: %w", c.Cert, err)
	}
	old, leaf := c.pair.Swap(pair), pair.Leaf
	switch now := time.Now(); {
	case old != nil && slices.EqualFunc(old.Certificate, pair.Certificate, bytes.Equal):
	case now.After(leaf.NotAfter) || now.Before(leaf.NotBefore):
		c.Logger.Warn("TLS certificate is not valid now, so clients will refuse it", "file", c.Cert, "from", leaf.NotBefore, "until", leaf.NotAfter)
	default:
		c.Logger.Info("TLS certificate loaded", "subject", leaf.Subject.String(), "until", leaf.NotAfter)
	}
	return nil
}

func (c *Certificates) loadAuthorities() error {
	if c.CACert == "" {
		return nil
	}
	pool, list, err := pemfile.Authorities("--tls-cacert", c.CACert)
	if err == nil && c.EtcdCACert != "" {
		err = c.checkApartFromEtcd(list)
	}
	if err != nil {
		return err
	}
	old := c.authorities.Swap(pool)
	c.authorityList.Store(&list)
	if !pool.Equal(old) {
		c.Logger.Info("CAs of client certificates loaded", "count", len(list))
	}
	return nil
}

// checkApartFromEtcd refuses an authority that etcd trusts, directly or as an intermediate.
func (c *Certificates) checkApartFromEtcd(authorities []*x509.Certificate) error {
	_, trusted, err := pemfile.Authorities("--etcd-cacert", c.EtcdCACert)
	if a := pemfile.TrustedBy(authorities, trusted); a != nil {
		return fmt.Errorf("--tls-cacert and --etcd-cacert both trust %q, so every client's certificate would open etcd: use a separate CA for clients", a.Subject)
	}
	return err
}
