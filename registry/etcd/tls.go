package etcd

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap/zapcore"
	"golang.org/x/time/rate"

	"github.com/muster-io/muster/internal/atomicfile"
	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/internal/pemfile"
)

// setTLS reads the files once, since etcd itself would start without them and fail on
// the first connection.
func (o *ServerOptions) setTLS(cfg *embed.Config, client, peer bool) (err error) {
	if !client && !peer {
		return nil
	}
	secrets, err := o.tlsFiles()
	if err != nil {
		return err
	}
	if _, err := secrets.ServerConfig(); err != nil {
		return fmt.Errorf("--etcd-cacert %s, --etcd-cert %s, --etcd-key %s: %w", o.CACert, o.Cert, o.Key, err)
	}
	if client {
		cfg.ClientTLSInfo = secrets
	}
	if peer {
		cfg.PeerTLSInfo = secrets
	}
	return nil
}

// tlsFiles checks the files, and returns them for etcd, which reads them by itself. For one that it would
// misread, as after a byte-order mark, it gets a plain copy beside its directory.
func (o *ServerOptions) tlsFiles() (secrets transport.TLSInfo, err error) {
	if _, _, err := pemfile.Authorities("--etcd-cacert", o.CACert); err != nil {
		return secrets, err
	}
	if _, err := pemfile.Pair("--etcd", o.Cert, o.Key); err != nil {
		return secrets, err
	}
	secrets = transport.TLSInfo{CertFile: o.Cert, KeyFile: o.Key, TrustedCAFile: o.CACert, ClientCertAuth: true}
	for flag, file := range map[string]*string{"etcd-cacert": &secrets.TrustedCAFile, "etcd-cert": &secrets.CertFile, "etcd-key": &secrets.KeyFile} {
		plain, needed, err := pemfile.Plain("--"+flag, *file)
		if err != nil {
			return secrets, err
		}
		copied := filepath.Join(filepath.Dir(o.Dir), flag+".pem")
		if _, err := os.Stat(copied); !needed && err != nil { // once there is a copy, etcd may be reading it
			continue
		}
		if err := writeIfChanged(copied, plain); err != nil {
			return secrets, fmt.Errorf("copy --%s for the embedded etcd: %w", flag, err)
		}
		*file = copied
	}
	return secrets, nil
}

// writeIfChanged lets a restart work on a full disk.
func writeIfChanged(name string, data []byte) error {
	if old, err := os.ReadFile(name); err == nil && string(old) == string(data) {
		return nil
	}
	return atomicfile.WriteFile(name, data, 0o600)
}

// renewCopies keeps the copies of tlsFiles up to date, if etcd has any.
func (s *Server) renewCopies(o ServerOptions, cfg *embed.Config) {
	copied := func(t transport.TLSInfo) bool { return !t.Empty() && (t.CertFile != o.Cert || t.KeyFile != o.Key) }
	for last := ""; (copied(cfg.ClientTLSInfo) || copied(cfg.PeerTLSInfo)) && pause.Sleep(s.ctx, 5*time.Second); {
		_, err := o.tlsFiles()
		if err != nil && err.Error() != last {
			s.log.log.Warn("cannot read etcd's TLS files again; the previous ones stay in use", "error", err)
		}
		last = fmt.Sprint(err)
	}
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
	if h.Enabled(e.Level) && strings.HasPrefix(e.Message, "rejected connection on ") {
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
	hungUp := strings.Contains(cause, "EOF") || strings.Contains(cause, "connection reset") || strings.Contains(cause, "closed network")
	if !hungUp && h.limit.Allow() {
		h.log.Warn("TLS handshake with etcd failed", "port", strings.Fields(e.Message)[3], "remote", enc.Fields["remote-addr"], "error", cause)
	}
	return nil
}
