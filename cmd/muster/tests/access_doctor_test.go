//go:build integration

package tests

import (
	"crypto/x509"
	"regexp"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/certs"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

func TestAccessFindings(t *testing.T) {
	parallel(t)
	r, authority := newAccessRoot(t), certs.New(t, "authority")
	start := func(id int32, protocol, acls string, age, left time.Duration) *broker.Daemon {
		cert := authority.Issue(t, "node", func(c *x509.Certificate) { c.NotBefore, c.NotAfter = time.Now().Add(-age), time.Now().Add(left) })
		cfg := daemontest.Defaults(func(c *broker.Config) {
			c.ID = id
			c.ACLs = acls
			c.Listeners = []string{"clients=" + protocol + "://127.0.0.1:0"}
			c.TLSCert = cert.Cert
			c.TLSKey = cert.Key
		})
		if protocol == "MTLS" {
			cfg.TLSCACert = authority.Cert
		}
		return r.start(cfg)
	}
	r.start(broker.DefaultConfig())
	r.expect(0, "status", "0 findings", "!--acls")
	r.expect(0, "brokers list", "!ACLS")
	r.expect(0, "brokers list -o json", "!acls", "!listeners")

	const day = 24 * time.Hour
	listener := "CLIENTS=MTLS://" + start(2, "MTLS", "enforce", 300*day, 29*day).ListenerAddress("clients")
	start(3, "SASL_SSL", "log", day, -time.Hour)
	start(4, "MTLS", "enforce", 2*day, day)
	start(5, "MTLS", "enforce", 300*day, 31*day)
	r.expect(1, "status", "registry-open", "daemons 2,4-5 have --acls enforce, listener CLIENTS (MTLS)", "expires at", "expired at")
	r.expect(1, "doctor", "registry-open", "muster: 6 findings",
		"acls-differ", "daemon 1 has --acls off, but daemon 2 has enforce", "daemon 3 has --acls log, but",
		"listener-missing", "daemon 1 lacks listener CLIENTS", "CLIENTS is SASL_SSL on daemon 3, but MTLS on daemon 2",
		"certificate-expiring", "daemon 2: --tls-cert: certificate", "expires at", "daemon 3: --tls-cert: certificate", "expired at")
	r.expect(0, "brokers list", "ACLS     LISTENERS", "yes      off      -", "yes      enforce  "+listener)
	r.expect(0, "brokers describe 2", "--acls enforce, listener "+listener)
	r.expect(0, "brokers describe 2 -o json", `"acls": "enforce"`, `"protocol": "MTLS"`)

	// A password that etcd does not ask for closes nothing.
	file := t.TempDir() + "/password"
	write(t, file, "unused")
	r.expect(1, "doctor --etcd-user muster --etcd-password-file "+file, "registry-open")
}

// The commands that the doctor names remove every unreadable record, and nothing else.
func TestAccessUnreadableRecords(t *testing.T) {
	parallel(t)
	r := newAccessRoot(t)
	r.secure()
	r.start(daemontest.Defaults(func(c *broker.Config) { c.ACLs = "enforce" }))
	for _, path := range []string{"acls/bad", "users/bob", "users/CN%3Dcarol", "users/no/name"} {
		r.put("/coordination/access/"+path, `{"seed":"s3cret`)
	}
	const check = "acls check --user alice --operation read -t orders"
	r.expect(1, check, "reason: unreadable ACL bad", "muster acls delete --id bad", "!s3cret")
	r.expect(0, "acls list", "User:alice", "refuses everybody but super users")
	r.expect(0, "users list", "muster users delete --user bob")
	r.expect(1, "users alter CN=carol --super", "cannot read user")
	report := r.expect(1, "doctor --fix --yes", "unreadable-access-record", "muster: 4 findings", "!s3cret")
	for _, m := range regexp.MustCompile(`run: muster ([^'\n]+)'?([^'\n]*)`).FindAllStringSubmatch(report, -1) {
		r.expect(0, m[1]+m[2], "deleted")
	}
	r.expect(0, check, "!cannot read", "!no user")

	r.put("/coordination/access/key", `{"seed":"s3cret`)
	r.expect(0, check, "muster registry rotate-key", "!s3cret")
	r.expect(0, "registry rotate-key")
	r.expect(0, "doctor", "registry-open", " 1 finding")
}

func TestAccessInAGuardedEtcd(t *testing.T) {
	parallel(t)
	g := newGuarded(t)
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	login := etcdclient.Options{Endpoints: []string{g.endpoint}, User: "root", Password: "root"}
	st, err := etcdclient.Open(t.Context(), login)
	must(st, err)
	defer st.Close()
	// Bob loses /coordination/.
	must(st.Client().RoleRevokePermission(t.Context(), "bob", "/kc/prod/", "/kc/prod0"))
	must(st.Client().RoleGrantPermission(t.Context(), "bob", "/kc/prod/", "/kc/prod/coordination/", clientv3.PermissionType(clientv3.PermRead)))
	must(st.Client().RoleGrantPermission(t.Context(), "bob", "/kc/prod/coordination0", "/kc/prod0", clientv3.PermissionType(clientv3.PermRead)))
	d := daemontest.Start(t, daemontest.Defaults(func(c *broker.Config) {
		c.DataDir = t.TempDir()
		c.Listen = "127.0.0.1:0"
		c.SessionTimeout = registry.MaxTTL
		c.Root = "/kc/prod"
		c.Etcd = login
		c.ACLs = "enforce"
	}))
	defer d.Close()
	for _, c := range []struct{ user, command, says string }{
		{"alice", "doctor", "0 findings"},
		{"bob", "doctor", "0 findings"},
		{"bob", "users list", "permission"},
	} {
		_, stdout, stderr := call(t, g.as(c.user, strings.Fields(c.command)...)...)
		says(t, stdout+stderr, c.says)
	}
}

func TestCertificateThatClientsRefuseIsAFinding(t *testing.T) {
	parallel(t)
	r, authority := newAccessRoot(t), certs.New(t, "authority")
	for i, edit := range []func(*x509.Certificate){
		func(c *x509.Certificate) { c.IPAddresses = nil },
		func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth} },
	} {
		cert := authority.Issue(t, "node", edit)
		r.start(daemontest.Defaults(func(c *broker.Config) {
			c.ID = int32(i + 1)
			c.Listeners = []string{"clients=SSL://127.0.0.1:0"}
			c.TLSCert = cert.Cert
			c.TLSKey = cert.Key
		}))
	}
	r.expect(0, "doctor", "certificate-unfit", "daemon 1: listener CLIENTS", "127.0.0.1", "daemon 2: listener CLIENTS", "serverAuth")
}
