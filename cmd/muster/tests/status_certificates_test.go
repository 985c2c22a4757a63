//go:build integration

package tests

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/certs"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
)

func TestEtcdCertificateIsWatchedAndRenewed(t *testing.T) {
	parallel(t)
	ca, end := certs.New(t, "ca"), time.Now().Add(29*24*time.Hour)
	node := ca.Issue(t, "old", func(c *x509.Certificate) { c.NotBefore, c.NotAfter = end.AddDate(-2, 0, 0), end })
	// An editor on Windows has saved the files.
	save := func(from, to string) {
		data, err := os.ReadFile(from)
		if err == nil {
			err = os.WriteFile(to, append([]byte("\ufeff"), data...), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, file := range []string{ca.Cert, node.Cert, node.Key} {
		save(file, file)
	}
	var log locked.Buffer
	cfg := daemontest.Config(t)
	address := daemontest.Address(t)
	cfg.EtcdListenClient, cfg.HTTP, cfg.Logger = "https://"+address, "127.0.0.1:0", slog.New(slog.NewTextHandler(&log, nil))
	cfg.Etcd.CACert, cfg.Etcd.Cert, cfg.Etcd.Key = ca.Cert, node.Cert, node.Key
	d := daemontest.Start(t, cfg)
	f, files := &front{t: t, etcd: cfg.EtcdListenClient}, fmt.Sprint(" --etcd-cacert ", ca.Cert, " --etcd-cert ", node.Cert, " --etcd-key ", node.Key)

	const expiring = `--etcd-cert: certificate "CN=old" expires at`
	f.await("status --settle 1ms"+files, "daemon 1 has a certificate to renew")
	f.want(1, "doctor --settle 1ms"+files, "certificate-expiring", expiring)
	series := fmt.Sprintf(`muster_tls_file_expiry_timestamp_seconds{flag="--etcd-cert"} %v`, float64(end.Unix()))
	if _, metrics := readPage(t, "http://"+d.HTTPAddress()+"/metrics"); !strings.Contains(metrics, series) {
		t.Errorf("the metrics lack %s", series)
	}

	if conn, err := tls.Dial("tcp", address, ca.Client(certs.New(t, "stranger"))); err == nil {
		defer conn.Close() // with TLS 1.3, the refusal comes later
	}
	wait.Until(t, "the refusal is logged", func() bool { return strings.Contains(log.String(), "signed by unknown authority") })

	if soak.Enabled() { // the files are read every 5 s
		renewed := ca.Issue(t, "new", nil)
		save(renewed.Cert, node.Cert)
		save(renewed.Key, node.Key)
		f.await("status --settle 1ms"+files, " 0 findings")
		wait.Until(t, "etcd shows the new certificate", func() bool {
			conn, err := tls.Dial("tcp", address, ca.Client(renewed))
			if err != nil {
				return false
			}
			defer conn.Close()
			return conn.ConnectionState().PeerCertificates[0].Subject.CommonName == "new"
		})
	}
}
