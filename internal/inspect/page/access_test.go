package page

import (
	"bufio"
	"crypto/x509"
	"io"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/testkit/certs"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

func TestPageNamesNoUserOrACL(t *testing.T) {
	t.Parallel()
	h, node, authority := New(), certs.New(t, "etcd"), certs.New(t, "clients")
	old := authority.Issue(t, "node", func(c *x509.Certificate) { c.NotBefore = time.Now().AddDate(-1, 0, 0) })
	d := daemontest.Start(t, daemontest.Defaults(func(c *broker.Config) {
		c.DataDir = t.TempDir()
		c.Listen = "127.0.0.1:0"
		c.SessionTimeout = patience
		c.HTTP = "127.0.0.1:0"
		c.Page = h
		c.EtcdListenClient = "https://" + daemontest.Address(t)
		c.EtcdListenPeer = "https://" + daemontest.Address(t)
		c.Etcd = etcdclient.Options{CACert: node.Cert, Cert: node.Cert, Key: node.Key}
		c.ACLs = "enforce"
		c.Listeners = []string{"m=MTLS://127.0.0.1:0"}
		c.TLSCert = old.Cert
		c.TLSKey = old.Key
		c.TLSCACert = authority.Cert
	}))
	h.Start(Sources{Observer: d.Observer(), Store: d.Registry(), Dialer: d.Dialer()})
	t.Cleanup(h.Close)
	_, err := d.Registry().Txn(t.Context(), registry.Txn{Then: []registry.Op{
		registry.Put(access.UsersPrefix("")+"alice", []byte("alice"), 0),
		registry.Put(access.ACLsPrefix("")+"1", []byte(`{"version":1,"principal":"alice"}`), 0),
	}})
	must(t, err)

	url, sent := "http://"+d.HTTPAddress(), ""
	for events := bufio.NewReader(request(t, "GET", url+"/events?view=cluster").Body); !strings.Contains(sent, "unreadable-access-record"); {
		line, err := events.ReadString('\n')
		must(t, err)
		sent += line
	}
	if strings.Contains(sent, "alice") || strings.Contains(sent, "registry-open") || !strings.Contains(sent, "certificate-expiring") {
		t.Errorf("the page has sent %s", sent)
	}
	metrics, err := io.ReadAll(request(t, "GET", url+"/metrics").Body)
	must(t, err)
	if login := regexp.MustCompile(`muster_logins_total\{listener="M".* [1-9]`).Find(metrics); login != nil {
		t.Errorf("the doctor's look at the certificate counts: %s", login)
	}
}
