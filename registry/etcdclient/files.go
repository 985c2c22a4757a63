package etcdclient

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/pemfile"
	"github.com/muster-io/muster/internal/base/settingsfile"
	"github.com/muster-io/muster/internal/base/textfile"
)

const (
	filesEvery = 5 * time.Second
	// expiryEvery is how often the log repeats that a certificate is expiring.
	expiryEvery = 24 * time.Hour
)

func (o *Options) applyProfile() error {
	if o.Profile == "" {
		return nil
	}
	values, hasLogin, err := settingsfile.Read(o.Profile)
	if err != nil {
		return err
	}
	if values["etcd-endpoints"] == "" {
		return fmt.Errorf("%s has no line etcd-endpoints=URL", o.Profile)
	}
	if len(o.Endpoints) == 0 {
		o.Endpoints = strings.Fields(strings.ReplaceAll(values["etcd-endpoints"], ",", " "))
	}
	for name, file := range map[string]*string{"etcd-cacert": &o.CACert, "etcd-cert": &o.Cert, "etcd-key": &o.Key} {
		*file = cmp.Or(*file, values[name])
		if *file == "" && hasLogin {
			*file = o.Profile
		}
	}
	o.User = cmp.Or(o.User, values["etcd-user"])
	if file := values["etcd-password-file"]; file != "" && o.Password == "" && o.PasswordFile == "" {
		o.PasswordFile = file
		o.Password, err = textfile.ReadPassword(file)
	}
	return err
}

// TLSError says why the Store goes on with an earlier content of its TLS files, or returns nil.
func (s *Store) TLSError() error {
	if err := s.unused.Load(); err != nil {
		return *err
	}
	return nil
}

// followFiles moves the connection to replaced TLS files, and warns of their expiry, until Close.
func (s *Store) followFiles() {
	ctx, log := s.conns.ctx, s.options.Logger
	var said string
	var saidAt time.Time
	for pause.Sleep(ctx, filesEvery) {
		err := s.reloadFiles(ctx)
		if err != nil && s.TLSError() == nil && ctx.Err() == nil {
			log.Warn("cannot use the replaced profile or TLS files for etcd; the previous ones stay in use", "error", err)
		}
		s.unused.Store(&err)
		secrets := s.secrets.Load()
		if c, _, _ := s.conns.now(); c.secrets != secrets {
			s.conns.renew(c)
		}
		what := pemfile.DescribeExpiry(chainOf(secrets), time.Now())
		if what != "" && (what != said || time.Since(saidAt) > expiryEvery) {
			log.Warn("the profile or certificate for etcd needs renewal; replacing its file needs no restart", "file", s.options.Cert, "reason", what)
			said, saidAt = what, time.Now()
		}
	}
}

// reloadFiles takes changed files once etcd has accepted a connection with them.
func (s *Store) reloadFiles(ctx context.Context) error {
	o, inUse := s.options, s.secrets.Load()
	next, err := clientTLS(o)
	if err != nil {
		return err
	}
	if next.RootCAs.Equal(inUse.RootCAs) && slices.EqualFunc(chainOf(next), chainOf(inUse), (*x509.Certificate).Equal) {
		return nil
	}
	o.FailFast = true
	if c, _, _ := s.conns.now(); !slices.Contains(o.Endpoints, c.endpoint) {
		o.Endpoints = append([]string{c.endpoint}, o.Endpoints...)
	}
	trial, _, err := o.first(ctx, next)
	if err != nil {
		return fmt.Errorf("connect with the new %s: %w", cmp.Or(o.Cert, o.CACert), err)
	}
	trial.close()
	s.secrets.Store(next)
	o.Logger.Info("using the replaced profile or TLS files for etcd", "file", cmp.Or(o.Cert, o.CACert))
	return nil
}

func chainOf(secrets *tls.Config) []*x509.Certificate {
	if len(secrets.Certificates) == 0 {
		return nil
	}
	return pemfile.Chain(&secrets.Certificates[0])
}
