package guard

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/certs"
)

func TestLogsAreBoundedAndKeepTheRareRefusal(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		g := New(Options{Mode: access.ModeLog, Metrics: prometheus.NewRegistry(), Logger: slog.New(slog.NewTextHandler(&log, nil))})
		deny := func(topic string) {
			g.Authorizer().Authorize(access.ClientAt("10.0.0.1:1"), access.Read, access.Topic(topic))
		}
		want := func(n int, text string) {
			t.Helper()
			if got := strings.Count(log.String(), text); got != n {
				t.Errorf("%d lines have %q, want %d", got, text, n)
			}
		}
		for i := range 1000 {
			deny("busy")
			g.OnLogin("L")(access.Client{}, fmt.Errorf("cause %d", i))
		}
		deny("rare")
		want(1, `"request would be denied" principal=User:ANONYMOUS address=10.0.0.1 operation=read resource_type=topic resource=rare`)
		want(1, "resource=busy")
		want(lineBurst, "login failed")
		g.Table().Apply()
		deny("busy")
		want(2, "resource=busy")
		for i := range 1000 {
			deny(fmt.Sprint(i))
		}
		want(lineBurst, "would be denied")
		time.Sleep(repeatAfter)
		deny("busy")
		want(1, `resource=busy reason="no ACL allows it" omitted=903`)
	})
}

func TestCertificatesAreReadAgain(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		first, second, clients, etcd := certs.New(t, "first"), certs.New(t, "second"), certs.New(t, "clients"), certs.New(t, "etcd")
		c := &Certificates{Cert: first.Cert, Key: first.Key, CACert: clients.Cert, EtcdCACert: etcd.Cert, Logger: slog.New(slog.NewTextHandler(&log, nil))}
		if err := c.Load(); err != nil {
			t.Fatal(err)
		}
		go c.Run(t.Context())
		others, intermediate := certs.New(t, "others"), etcd.Issue(t, "below", func(c *x509.Certificate) { c.IsCA = true })
		for _, step := range []struct {
			from, to, shown, logged string
			trusted                 certs.Certificate
		}{
			{second.Cert, c.Cert, "first", "does not match", clients},
			{second.Key, c.Key, "second", "CN=second", clients},
			{os.DevNull, c.CACert, "second", "not a PEM file", clients},
			{etcd.Cert, c.CACert, "second", `both trust \"CN=etcd`, clients},
			{intermediate.Cert, c.CACert, "second", `both trust \"CN=below`, clients},
			{others.Cert, c.CACert, "second", "CAs of client certificates loaded", others},
		} {
			before := log.Len()
			data, err := os.ReadFile(step.from)
			saved := "\ufeff" + strings.ReplaceAll(string(data), "\n", "\r\n") // as on Windows
			if err := errors.Join(err, os.WriteFile(step.to, []byte(saved), 0o600)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(3 * reloadEvery)
			synctest.Wait()
			lines := log.String()[before:]
			config := c.Mutual()
			if name := config.Certificates[0].Leaf.Subject.CommonName; name != step.shown || !config.ClientCAs.Equal(step.trusted.Client().RootCAs) || strings.Count(lines, step.logged) != 1 {
				t.Errorf("want %q once, and certificate %s; got %s, and:\n%s", step.logged, step.shown, name, lines)
			}
		}
	})
}
