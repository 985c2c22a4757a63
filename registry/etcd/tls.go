package etcd

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap/zapcore"
	"golang.org/x/time/rate"

	"github.com/muster-io/muster/internal/base/atomicfile"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/pemfile"
)

// setTLS reads the files once, since etcd itself would start without them and fail on
// the first connection.
func (o *ServerOptions) setTLS(cfg *embed.Config, client, peer bool) error {
	if !client && !peer {
		return nil
	}
	secrets := transport.TLSInfo{CertFile: o.Cert, KeyFile: o.Key, TrustedCAFile: o.CACert, ClientCertAuth: true}
	if _, err := peerTLS(secrets); err != nil {
		return err
	}
	if client {
		cfg.ClientTLSInfo = secrets
	}
	if peer {
		cfg.PeerTLSInfo = secrets
	}
	return nil
}

// peerTLS returns the settings for a question to another member.
func peerTLS(files transport.TLSInfo) (*tls.Config, error) {
	roots, _, err := pemfile.Authorities("--etcd-cacert", files.TrustedCAFile)
	if err != nil {
		return nil, err
	}
	pair, err := pemfile.Pair("--etcd", files.CertFile, files.KeyFile)
	if err != nil {
		return nil, err
	}
	return &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: roots, Certificates: []tls.Certificate{*pair}}, nil
}

// A caFile has the CAs of one kind of client. etcd loads them only at its start.
type caFile struct {
	flag, name string
	list       []*x509.Certificate
}

func (f *caFile) has(ca *x509.Certificate) bool { return slices.ContainsFunc(f.list, ca.Equal) }

func (f *caFile) read() (list []*x509.Certificate, err error) {
	if f.name != "" {
		_, list, err = pemfile.Authorities(f.flag, f.name)
	}
	return list, err
}

// tlsFiles gives etcd checked copies of the operator's files. etcd reads its pair at each handshake, so
// a wrong file would close its ports.
type tlsFiles struct {
	owners, viewers, profiles caFile
	cert, key, copied         string
	checks                    []pemfile.Check
	readOnly                  bool

	pair    atomic.Pointer[tls.Certificate]
	issuer  atomic.Pointer[x509.Certificate] // of pair; nil if that is none of owners
	trouble atomic.Pointer[error]
}

func (f *tlsFiles) cas() []*caFile { return []*caFile{&f.owners, &f.viewers, &f.profiles} }

// limitsClients reports whether the client port admits viewers or profiles.
func (o *ServerOptions) limitsClients() bool { return o.ViewerCACert+o.ProfileCACert != "" }

// copyTLS points cfg to the copies. It returns nil without TLS.
func (o *ServerOptions) copyTLS(cfg *embed.Config) (*tlsFiles, error) {
	limited := o.limitsClients()
	switch {
	case limited && cfg.ClientTLSInfo.Empty():
		return nil, errors.New("--etcd-viewer-cacert and --etcd-profile-cacert need https in --etcd-listen-client")
	case o.ProfileCACert != "" && o.Rights == nil:
		return nil, errors.New("--etcd-profile-cacert needs the users of a daemon")
	case o.Cert == "":
		return nil, nil
	}
	f := &tlsFiles{
		owners:   caFile{flag: "--etcd-cacert", name: o.CACert},
		viewers:  caFile{flag: "--etcd-viewer-cacert", name: o.ViewerCACert},
		profiles: caFile{flag: "--etcd-profile-cacert", name: o.ProfileCACert},
		cert:     o.Cert,
		key:      o.Key,
		copied:   filepath.Join(o.Dir, "pair.pem"),
		readOnly: o.readOnly,
	}
	if err := f.loadCAs(); err != nil {
		return nil, err
	}
	if last, err := pemfile.Pair("--etcd", f.copied, f.copied); err == nil { // so a restart checks a new pair as a reload does
		f.pair.Store(last)
	}
	f.checks = []pemfile.Check{pemfile.IssuedBy(f.owners.list, x509.ExtKeyUsageServerAuth), pemfile.IssuedBy(f.owners.list, x509.ExtKeyUsageClientAuth)}
	use := func(port *transport.TLSInfo, at url.URL, name string, cas []*x509.Certificate) error {
		if port.Empty() {
			return nil
		}
		f.checks = append(f.checks, func(chain []*x509.Certificate) error { return chain[0].VerifyHostname(at.Hostname()) })
		port.CertFile, port.KeyFile = f.copied, f.copied
		port.TrustedCAFile = filepath.Join(o.Dir, name)
		return f.writeIfChanged(port.TrustedCAFile, pemfile.Encode(cas...))
	}
	// With several CAs, the CA says who may write. etcd would also want a peer's source address in its
	// certificate, which fails behind NAT and on a host with several addresses.
	cfg.PeerTLSInfo.SkipClientSANVerify = limited
	err := cmp.Or(
		use(&cfg.ClientTLSInfo, cfg.AdvertiseClientUrls[0], "client-cas.pem", slices.Concat(f.owners.list, f.viewers.list, f.profiles.list)),
		use(&cfg.PeerTLSInfo, cfg.AdvertisePeerUrls[0], "peer-cas.pem", f.owners.list),
		f.copyPair())
	if err != nil {
		return nil, fmt.Errorf("copy the TLS files for the embedded etcd: %w", err)
	}
	return f, nil
}

func (f *tlsFiles) loadCAs() (err error) {
	for i, ca := range f.cas() {
		if ca.list, err = ca.read(); err != nil {
			return err
		}
		for _, other := range f.cas()[:i] {
			if shared := pemfile.TrustedBy(ca.list, other.list); shared != nil {
				return fmt.Errorf("%s and %s both trust %q: use a separate CA for each", ca.flag, other.flag, shared.Subject)
			}
		}
	}
	return nil
}

func (f *tlsFiles) copyPair() error {
	pair, err := pemfile.Pair("--etcd", f.cert, f.key)
	if err != nil {
		return err
	}
	if err := pemfile.CheckRenewal(f.pair.Load(), pair, f.checks...); err != nil {
		return fmt.Errorf("--etcd-cert %s: %w", f.cert, err)
	}
	key, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	if err != nil {
		return fmt.Errorf("--etcd-key %s: %w", f.key, err)
	}
	chain := pemfile.Chain(pair)
	if err := f.writeIfChanged(f.copied, append(pemfile.Encode(chain...), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)); err != nil {
		return err
	}
	issuer, _ := pemfile.Issuer(chain, f.owners.list, x509.ExtKeyUsageAny)
	f.pair.Store(pair)
	f.issuer.Store(issuer)
	return nil
}

// reload copies a renewed pair, and returns why any file is not in use.
func (f *tlsFiles) reload() error {
	problems := []error{f.copyPair()}
	for _, ca := range f.cas() {
		list, err := ca.read()
		if err == nil && pemfile.Fingerprints(list) != pemfile.Fingerprints(ca.list) {
			err = fmt.Errorf("%s %s %s", ca.flag, ca.name, f.judgeChange(ca, list))
		}
		problems = append(problems, err)
	}
	return errors.Join(problems...)
}

// judgeChange says what to do about new CAs in a file. It advises no restart that would fail.
func (f *tlsFiles) judgeChange(ca *caFile, list []*x509.Certificate) string {
	const repair = "; install this node's own file before any restart"
	for _, other := range f.cas() {
		if other != ca && pemfile.TrustedBy(list, other.list) != nil {
			return "has the CA of " + other.flag + repair
		}
	}
	if pair, err := pemfile.Pair("--etcd", f.cert, f.key); err == nil && ca == &f.owners {
		if _, err := pemfile.Issuer(pemfile.Chain(pair), list, x509.ExtKeyUsageAny); err != nil {
			return "does not verify " + f.cert + repair
		}
	}
	return "has other CAs, which need a restart"
}

// writeIfChanged lets a restart work on a full disk.
func (f *tlsFiles) writeIfChanged(name string, data []byte) error {
	old, err := os.ReadFile(name)
	if isSame := err == nil && string(old) == string(data); isSame || f.readOnly {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return err
	}
	return atomicfile.WriteFile(name, data, 0o600)
}

func (s *Server) renewCopies() {
	for last := ""; s.files != nil && pause.Sleep(s.ctx, 5*time.Second); {
		err := s.files.reload()
		s.files.trouble.Store(&err)
		if err != nil && err.Error() != last {
			s.log.log.Warn("cannot read etcd's TLS files again; the previous ones stay in use", "error", err)
		}
		last = fmt.Sprint(err)
	}
}

// TLSState is what a Server knows of certificates. It is zero without TLS.
type TLSState struct {
	Trust    pemfile.Trust
	Unusable error  // why files are not in use
	Expiring string // names some clients with a session whose certificates need renewal
}

// TLSState returns the current state.
func (s *Server) TLSState() (state TLSState) {
	f := s.files
	if f == nil {
		return state
	}
	state.Trust = pemfile.Trust{
		Cluster:  pemfile.Fingerprints(f.owners.list),
		Viewers:  pemfile.Fingerprints(f.viewers.list),
		Profiles: pemfile.Fingerprints(f.profiles.list),
	}
	if ca := f.issuer.Load(); ca != nil {
		state.Trust.Issuer = pemfile.Fingerprint(ca)
	}
	if err := f.trouble.Load(); err != nil {
		state.Unusable = *err
	}
	state.Expiring, state.Trust.Outdated = s.callers.describeSessions(time.Now())
	return state
}

// handshakeLog passes on what etcd logs of the TLS handshakes that it has refused.
type handshakeLog struct {
	zapcore.Core
	log   *slog.Logger
	limit *rate.Limiter
}

func newHandshakeLog(log *slog.Logger) handshakeLog {
	return handshakeLog{zapcore.NewNopCore(), log, rate.NewLimiter(rate.Every(10*time.Second), 5)}
}

func (h handshakeLog) Enabled(l zapcore.Level) bool { return l == zapcore.WarnLevel }

func (h handshakeLog) With([]zapcore.Field) zapcore.Core { return h }

func (h handshakeLog) Check(e zapcore.Entry, ce *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if h.Enabled(e.Level) && strings.HasPrefix(e.Message, rejectsConnection) {
		return ce.AddCore(e, h)
	}
	return ce
}

func (h handshakeLog) Write(e zapcore.Entry, fields []zapcore.Field) error {
	enc := zapcore.NewMapObjectEncoder()
	for _, f := range fields {
		f.AddTo(enc)
	}
	// A probe of the port, or a client that stops, only hangs up.
	cause := fmt.Sprint(enc.Fields["error"])
	hungUp := slices.ContainsFunc([]error{io.EOF, syscall.ECONNRESET, net.ErrClosed}, func(e error) bool { return strings.Contains(cause, e.Error()) })
	if !hungUp && h.limit.Allow() {
		h.log.Warn("TLS handshake with etcd failed", "port", strings.Fields(e.Message)[3], "remote", enc.Fields["remote-addr"], "error", cause)
	}
	return nil
}
