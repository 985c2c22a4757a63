package page

import (
	"bufio"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/testkit/certs"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
)

func TestPageWithTLSAndLogin(t *testing.T) {
	t.Parallel()
	var log locked.Buffer
	h, ca, cfg := New(), certs.New(t, "ca"), daemontest.Config(t)
	own := ca.Issue(t, "daemon", nil)
	cfg.HTTP, cfg.Page, cfg.HTTPTLS, cfg.HTTPLogin = "127.0.0.1:0", h, true, true
	cfg.TLSCert, cfg.TLSKey, cfg.Logger = own.Cert, own.Key, slog.New(slog.NewTextHandler(&log, nil))
	d := daemontest.Start(t, cfg)
	h.Start(Sources{Observer: d.Observer(), Store: d.Registry(), ClusterName: "prod"})
	t.Cleanup(h.Close)

	get := func(trusted certs.Certificate, login, path string) (*http.Response, error) {
		client := http.Client{Timeout: patience, Transport: &http.Transport{TLSClientConfig: trusted.Client(), DisableKeepAlives: true}}
		res, err := client.Get("https://" + login + d.HTTPAddress() + path)
		if err == nil {
			t.Cleanup(func() { res.Body.Close() })
		}
		return res, err
	}
	for path, status := range map[string]int{"/": 401, "/events": 401, "/static/main.js": 401, "/metrics": 401, "/healthz": 200, "/readyz": 200} {
		res, err := get(ca, "", path)
		must(t, err)
		wantAnswer(t, res, status, "")
	}
	_, _ = get(certs.New(t, "other"), "", "/")
	wait.Until(t, "the handshake is logged", func() bool { return log.HasLine("login failed", "listener=http", "TLS handshake") })

	setPassword := func(password string) {
		editor := access.Editor{Store: d.Registry(), Table: access.NewTable(cfg.Root)}
		must(t, editor.ChangeUser(t.Context(), "ann", func(u *access.User, _ bool) (bool, error) {
			u.Super = true
			return true, u.SetPassword(password)
		}))
	}
	setPassword("secret")
	var stream *bufio.Reader
	wait.Until(t, "ann gets a stream", func() bool {
		res, err := get(ca, "ann:secret@", "/events")
		must(t, err)
		stream = bufio.NewReader(res.Body)
		return res.StatusCode == 200
	})
	if frame, _ := stream.ReadString('\n'); !strings.Contains(frame, `"cluster":"prod"`) {
		t.Errorf("the frame does not name the cluster: %s", frame)
	}
	setPassword("other")
	if _, err := io.Copy(io.Discard, stream); strings.Contains(fmt.Sprint(err), "Timeout") {
		t.Error("the stream outlasts the password")
	}
}

func TestSettingsOfThePageAreChecked(t *testing.T) {
	for want, cfg := range map[string]broker.Config{
		"--http-tls needs --http ":   daemontest.Defaults(func(c *broker.Config) { c.HTTPTLS = true }),
		"--http-login needs --http ": daemontest.Defaults(func(c *broker.Config) { c.HTTPLogin = true }),
		"--http-tls needs --tls-cert": daemontest.Defaults(func(c *broker.Config) {
			c.HTTP = "127.0.0.1:0"
			c.HTTPTLS = true
		}),
		"--http-login needs --http-tls": daemontest.Defaults(func(c *broker.Config) {
			c.HTTP = "0.0.0.0:0"
			c.HTTPLogin = true
		}),
		`--cluster-name "a\nb": want`:     daemontest.Defaults(func(c *broker.Config) { c.ClusterName = "a\nb" }),
		"at most 64 printable characters": daemontest.Defaults(func(c *broker.Config) { c.ClusterName = strings.Repeat("x", 65) }),
	} {
		cfg.DataDir, cfg.Listen = t.TempDir(), "127.0.0.1:0"
		cfg.EtcdListenClient, cfg.EtcdListenPeer = "http://"+daemontest.Address(t), "http://"+daemontest.Address(t)
		if _, err := daemontest.TryStart(t, cfg); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}
