//go:build integration

package tests

import (
	"bytes"
	"context"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"hash"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/testkit/certs"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
)

// everyListener is a daemon with a listener of each protocol, named after it.
type everyListener struct {
	*broker.Daemon
	t         *testing.T
	authority certs.Certificate
	editor    *access.Editor
	log       locked.Buffer
}

func startEveryListener(t *testing.T) *everyListener {
	d := &everyListener{t: t, authority: certs.New(t, "authority")}
	cfg, own := withHTTP(t, listenForZooKeeper(t)), d.authority.Issue(t, "daemon", nil)
	for _, protocol := range strings.Fields("plaintext ssl mtls sasl_plaintext sasl_ssl") {
		cfg.Listeners = append(cfg.Listeners, protocol+"="+protocol+"://127.0.0.1:0")
	}
	cfg.TLSCert, cfg.TLSKey, cfg.TLSCACert, cfg.ACLs = own.Cert, own.Key, d.authority.Cert, "enforce"
	cfg.Logger = slog.New(slog.NewTextHandler(&d.log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	d.Daemon = daemontest.Start(t, cfg)
	d.editor = accessEditor(t, d.Daemon)
	must(t, d.editor.ChangeUser(t.Context(), "alice", func(u *access.User, _ bool) (bool, error) { return true, u.SetPassword("alice's secret") }))
	return d
}

// accessEditor returns an editor whose changes hold on the daemon when they return.
func accessEditor(t *testing.T, d *broker.Daemon) *access.Editor {
	editor := &access.Editor{Store: d.Registry(), Table: access.NewTable("")}
	editor.CatchUp = func(ctx context.Context, _ int64) error {
		wait.For(t, func() string {
			table, err := access.Load(ctx, editor.Store, "")
			must(t, err)
			editor.Table = table
			if table.Key() == nil {
				return "no cluster key"
			}
			s := dial(t, d)
			defer s.nc.Close()
			s.nc = tls.Client(s.nc, table.Key().TLS())
			// The daemon catches up with the registry before it answers this request.
			resp, err := s.try(&kmsg.DescribeUserSCRAMCredentialsRequest{})
			if err == nil {
				err = kerr.ErrorForCode(resp.(*kmsg.DescribeUserSCRAMCredentialsResponse).ErrorCode)
			}
			if err != nil {
				return err.Error()
			}
			return ""
		})
		return nil
	}
	must(t, editor.Sync(t.Context()))
	return editor
}

func (d *everyListener) allow(user string, op access.Operation, r access.Resource) {
	must(d.t, d.editor.CreateACLs(d.t.Context(), []access.ACL{{Principal: "User:" + user, Host: "*", Operation: op, Resource: r}}))
}

func (d *everyListener) dial(address string, config *tls.Config) *socket {
	s, err := connect(d.t, address)
	must(d.t, err)
	d.t.Cleanup(func() { s.nc.Close() })
	if config != nil {
		s.nc = tls.Client(s.nc, config)
	}
	return s
}

func logInPlain(s *socket, user, password string) int16 {
	s.ask(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "PLAIN"})
	return s.ask(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("\x00" + user + "\x00" + password)}).(*kmsg.SASLAuthenticateResponse).ErrorCode
}

func awaitClose(t *testing.T, nc net.Conn) {
	t.Helper()
	_ = nc.SetDeadline(time.Now().Add(patience))
	if _, err := io.Copy(io.Discard, nc); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the connection stays open")
	}
	nc.Close()
}

func scrapeOfSecurityMetrics(t *testing.T) string {
	d := startEveryListener(t)
	d.dial(d.Address(), nil).describe(0, "g")
	d.dial(d.Address(), nil).ask(&kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: new("t")}}})
	_, page := get(t, d.HTTPAddress(), "/metrics", "")
	return strings.Join(regexp.MustCompile(`.*muster_(logins|acl|tls|wire_producer)_.*\n`).FindAllString(page, -1), "")
}

func TestEachListenerNamesItsClients(t *testing.T) {
	t.Parallel()
	d := startEveryListener(t)
	encrypted := kgo.DialTLSConfig(d.authority.Client())
	value := make([]byte, 700<<10) // sent from the file
	rand.Read(value)
	for name, c := range map[string]struct {
		user string
		opts []kgo.Opt
	}{
		"plaintext":      {"ANONYMOUS", nil},
		"ssl":            {"ANONYMOUS", []kgo.Opt{encrypted}},
		"mtls":           {"CN=carol", []kgo.Opt{kgo.DialTLSConfig(d.authority.Client(d.authority.Issue(t, "carol", nil)))}},
		"sasl_plaintext": {"alice", []kgo.Opt{kgo.SASL(scram.Auth{User: "alice", Pass: "alice's secret"}.AsSha512Mechanism())}},
		"sasl_ssl":       {"alice", []kgo.Opt{encrypted, kgo.SASL(plain.Auth{User: "alice", Pass: "alice's secret"}.AsMechanism())}},
	} {
		d.allow(c.user, access.All, access.Topic(name))
		k, err := kgo.NewClient(append(c.opts, kgo.SeedBrokers(d.ListenerAddress(name)), kgo.AllowAutoTopicCreation(), kgo.ConsumeTopics(name), kgo.MetadataMinAge(20*time.Millisecond))...)
		must(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		must(t, k.ProduceSync(ctx, &kgo.Record{Topic: name, Value: value}).FirstErr())
		if got := k.PollFetches(ctx); got.NumRecords() != 1 || !bytes.Equal(got.Records()[0].Value, value) {
			t.Errorf("%s: the record did not come back: %v", name, got.Err())
		}
		if err := k.ProduceSync(ctx, &kgo.Record{Topic: "not-" + name}).FirstErr(); !errors.Is(err, kerr.TopicAuthorizationFailed) {
			t.Errorf("%s: a forbidden topic: %v", name, err)
		}
		cancel()
		k.Close()
	}
}

func TestFailedLoginsAreCountedAndLoggedWithoutSecrets(t *testing.T) {
	t.Parallel()
	d := startEveryListener(t)
	for user, password := range map[string]string{"alice": "another secret", "alice's secret": "alice"} {
		s := d.dial(d.ListenerAddress("sasl_ssl"), d.authority.Client())
		if code := logInPlain(s, user, password); code != 58 {
			t.Errorf("%s: error %d", user, code)
		}
		awaitClose(t, s.nc)
	}
	outdated := d.authority.Client(d.authority.Issue(t, "carol", nil))
	outdated.MinVersion, outdated.MaxVersion = tls.VersionTLS10, tls.VersionTLS11
	for i, config := range []*tls.Config{nil, d.authority.Client(), d.authority.Client(certs.New(t, "carol")), d.authority.Client(d.authority.Issue(t, "", nil)), outdated} {
		s := d.dial(d.ListenerAddress("mtls"), config)
		if _, err := s.try(new(kmsg.ApiVersionsRequest)); err == nil {
			t.Errorf("client %d is served without a valid certificate", i)
		}
		s.nc.Close()
	}
	wait.For(t, func() string {
		for listener, want := range map[string]float64{"SASL_SSL": 2, "MTLS": 5} {
			if n, _ := sample(t, d.HTTPAddress(), `muster_logins_total{listener="`+listener+`",result="failed"}`); n != want {
				return fmt.Sprintf("%v failed logins on %s, want %v", n, listener, want)
			}
		}
		return ""
	})
	if !d.log.Contains(`principal=User:alice address=127.0.0.1 error="wrong password"`) || d.log.Contains("secret") {
		t.Error("the log lacks the failed login, or has a password")
	}
}

func TestApiVersionsBeforeTheLoginTellsAndLeavesNothing(t *testing.T) {
	t.Parallel()
	d := startEveryListener(t)
	d.allow("*", access.Describe, access.Cluster())
	ask := func(s *socket, id, software string) string {
		req := &kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: software, ClientSoftwareVersion: "1"}
		req.UnknownTags.Set(private.TagUsage, nil)
		b, err := s.exchange(kmsg.NewRequestFormatter(kmsg.FormatterClientID(id)).AppendRequest(nil, req, 1))
		must(t, err)
		return string(b)
	}
	alice := d.dial(d.ListenerAddress("sasl_plaintext"), nil)
	ask(alice, "test", "honest")
	logInPlain(alice, "alice", "alice's secret")
	alice.groups()
	alice.groups() // the first is now recorded
	if strings.Contains(ask(d.dial(d.ListenerAddress("sasl_plaintext"), nil), "test", "forged"), "test") {
		t.Error("a stranger is told the clients")
	}
	if told := ask(alice, "other", "other"); !strings.Contains(told, "honest") || strings.Contains(told, "forged") {
		t.Errorf("the clients are %q", told)
	}
}

func TestRevocationClosesConnections(t *testing.T) {
	t.Parallel()
	d := startEveryListener(t)
	alice, st := d.dial(d.ListenerAddress("sasl_plaintext"), nil), d.Registry()
	logInPlain(alice, "alice", "alice's secret")
	for _, replace := range []func() error{
		func() error { _, err := access.WriteKey(t.Context(), st, ""); return err },
		func() error {
			_, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(access.KeyPath(""))}})
			return err
		},
	} {
		key := d.editor.Table.Key()
		own := d.dial(d.Address(), key.TLS())
		own.groups()
		must(t, replace())
		awaitClose(t, own.nc)
		wait.For(t, func() string {
			must(t, d.editor.Sync(t.Context()))
			if next := d.editor.Table.Key(); next == nil || next.Equal(key) {
				return "no new key"
			}
			return ""
		})
	}
	alice.groups()
	must(t, d.editor.ChangeUser(t.Context(), "alice", func(*access.User, bool) (bool, error) { return false, nil }))
	awaitClose(t, alice.nc)
}

func TestNewPasswordClosesTheConnectionsOfTheOldOne(t *testing.T) {
	t.Parallel()
	d := startEveryListener(t)
	d.allow("alice", access.Alter, access.Cluster())
	logIn := func(password string) (both []*socket) {
		both = []*socket{d.dial(d.ListenerAddress("sasl_plaintext"), nil), d.dial(d.ListenerAddress("sasl_ssl"), d.authority.Client())}
		for _, s := range both {
			if code := logInPlain(s, "alice", password); code != 0 {
				t.Fatalf("the login with %q: error %d", password, code)
			}
		}
		return both
	}
	setAsTool := func(password string) {
		must(t, d.editor.ChangeUser(t.Context(), "alice", func(u *access.User, _ bool) (bool, error) { return true, u.SetPassword(password) }))
	}
	setAsClient := func(s *socket, mechanism int8, h func() hash.Hash, password string) {
		t.Helper()
		salted, err := pbkdf2.Key(h, password, []byte("salt"), access.MinIterations, h().Size())
		must(t, err)
		resp := s.ask(&kmsg.AlterUserSCRAMCredentialsRequest{Upsertions: []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{
			{Name: "alice", Mechanism: mechanism, Iterations: access.MinIterations, Salt: []byte("salt"), SaltedPassword: salted}}})
		must(t, kerr.ErrorForCode(resp.(*kmsg.AlterUserSCRAMCredentialsResponse).Results[0].ErrorCode))
	}
	wantClosed := func(list []*socket) {
		t.Helper()
		for _, s := range list {
			awaitClose(t, s.nc)
		}
	}

	old := logIn("alice's secret")
	setAsTool("second")
	wantClosed(old)

	// Each connection in turn changes the password with which it has logged in.
	password := "second"
	for i, next := range []string{"third", "fourth"} {
		old = logIn(password)
		setAsClient(old[i], 1, sha256.New, next)
		wantClosed(old)
		password = next
	}

	kept := logIn(password)
	setAsClient(kept[0], 2, sha512.New, "another")
	setAsClient(kept[1], 1, sha256.New, password)
	d.allow("alice", access.Read, access.Topic("t"))
	// The end of these connections shows that the daemon has looked for revoked logins since.
	old = logIn("another")
	setAsTool(password)
	wantClosed(old)
	for _, s := range kept {
		s.groups()
	}
}

func TestZooKeeperWritesNeedTheGroupsReadRight(t *testing.T) {
	t.Parallel()
	const noAuth, noNode, group = -102, -101, "/consumers/a b"
	d := startEveryListener(t)
	_, err := registry.CreateTopic(t.Context(), d.Registry(), "", registry.TopicSpec{Name: "t", Partitions: 1, ReplicationFactor: 1}, []int32{1})
	must(t, err)
	zk := zktest.Dial(t, d.ZooKeeperAddress())
	d.allow("old", access.Read, access.Group("a b"))
	zk.Want(noAuth, zktest.Mkdir(group))
	must(t, d.editor.ChangeUser(t.Context(), "old", func(u *access.User, _ bool) (bool, error) {
		u.Networks = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
		return true, nil
	}))
	zk.MkdirAll(group + "/offsets/t")
	zk.MkdirAll(group + "/ids")
	offset := group + "/offsets/t/0"
	zk.Must(zktest.Create(offset, "5", 0))
	zk.Want(noAuth, zktest.Create(group, "", 2)) // a sequential node names another group

	settings := zktest.SetData("/config/topics/new", `{"version":1,"config":{}}`, -1)
	topic := zktest.Create("/brokers/topics/new", `{"version":1,"partitions":{"0":[1]}}`, 0)
	zk.Want(noAuth, settings)
	d.allow("old", access.Create, access.Topic("new"))
	zk.Must(settings)
	zk.Must(topic)
	zk.Want(noNode, zktest.GetData("/brokers/topics/new", false))
	d.allow("old", access.Describe, access.Topic("new"))
	zk.Must(zktest.GetData("/brokers/topics/new", false))

	must(t, d.editor.DeleteACLs(t.Context(), d.editor.Table.ACLs(nil)))
	const setACL = 7
	for _, r := range []zktest.Request{zktest.SetData(offset, "9", -1), zktest.Delete(offset, -1), zktest.Create(group+"/ids/m", "{}", 1), zktest.Mkdir(group + "/owners"),
		zktest.NewRequest(setACL, group, zktest.Open(), -1), zktest.NewRequest(setACL, "/consumers", zktest.Open(), -1)} {
		zk.Want(noAuth, r)
	}
	zk.Want(noAuth, zktest.GetData(offset, false))
	d.allow("old", access.Describe, access.Group("a b"))
	d.allow("old", access.Read, access.Topic("t"))
	zk.Do(zktest.Multi(zktest.Mkdir("/mine"), zktest.SetData(offset, "9", -1)))
	zk.Want(noNode, zktest.Exists("/mine", false))
	zk.Must(zktest.GetData(offset, false))
	zk.Want(noNode, zktest.GetData(access.KeyPath(""), false))
	zk.Want(noAuth, zktest.Mkdir("/coordination"))
	if !d.log.Contains(`principal=User:old address=127.0.0.1 operation=read resource_type=group resource="a b"`) {
		t.Error("the refusal is not logged")
	}
}

func TestInvalidListenersAreRefused(t *testing.T) {
	t.Parallel()
	a, b := certs.New(t, "a"), certs.New(t, "b")
	list := strings.Fields
	for want, c := range map[string]broker.Config{
		"want NAME=PROTOCOL://HOST:PORT":   daemontest.Defaults(func(c *broker.Config) { c.Listeners = list("SSL://127.0.0.1:0") }),
		`unknown protocol "TLS"`:           daemontest.Defaults(func(c *broker.Config) { c.Listeners = list("a=TLS://127.0.0.1:0") }),
		"A is given twice":                 daemontest.Defaults(func(c *broker.Config) { c.Listeners = list("a=PLAINTEXT://127.0.0.1:0 A=PLAINTEXT://127.0.0.1:0") }),
		"the limit is 16":                  daemontest.Defaults(func(c *broker.Config) { c.Listeners = make([]string, 17) }),
		"--listener-advertise a=host:port": daemontest.Defaults(func(c *broker.Config) { c.Listeners = list("a=PLAINTEXT://:0") }),
		"--listener a: address":            daemontest.Defaults(func(c *broker.Config) { c.Listeners = list("a=PLAINTEXT://h:x") }),
		`no --listener has the name "B"`:   daemontest.Defaults(func(c *broker.Config) { c.ListenerAdvertise = list("b=h:1") }),
		"want NAME=HOST:PORT":              daemontest.Defaults(func(c *broker.Config) { c.ListenerAdvertise = list("h:1") }),
		"needs --acls":                     daemontest.Defaults(func(c *broker.Config) { c.Listeners = list("a=SASL_PLAINTEXT://127.0.0.1:0") }),
		"want off, log or enforce":         daemontest.Defaults(func(c *broker.Config) { c.ACLs = "on" }),
		"needs --tls-cert and --tls-key": daemontest.Defaults(func(c *broker.Config) {
			c.Listeners = list("a=SSL://127.0.0.1:0")
			c.TLSCert = a.Cert
		}),
		"needs --tls-cacert": daemontest.Defaults(func(c *broker.Config) {
			c.Listeners = list("a=MTLS://127.0.0.1:0")
			c.ACLs = "off"
			c.TLSCert = a.Cert
			c.TLSKey = a.Key
		}),
		"private key does not match": daemontest.Defaults(func(c *broker.Config) {
			c.Listeners = list("a=SSL://127.0.0.1:0")
			c.TLSCert = a.Cert
			c.TLSKey = b.Key
		}),
		"--listener-advertise a=h: no port": daemontest.Defaults(func(c *broker.Config) {
			c.Listeners = list("a=PLAINTEXT://127.0.0.1:0")
			c.ListenerAdvertise = list("a=h")
		}),
	} {
		c.ID, c.DataDir, c.Listen = 1, t.TempDir(), "127.0.0.1:0"
		if got := startError(t, c); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// With one certificate for all daemons, TLS also passes at an address that has gone to another daemon.
func TestClientDoesNotStayAtTheWrongDaemon(t *testing.T) {
	t.Parallel()
	d := &everyListener{t: t, authority: certs.New(t, "authority")}
	cfg := config(t)
	own := d.authority.Issue(t, "daemon", func(c *x509.Certificate) { c.DNSNames = []string{"*.muster.test"} })
	address := daemontest.Address(t)
	cfg.Listeners, cfg.TLSCert, cfg.TLSKey = []string{"a=SSL://" + address, "b=SSL://" + daemontest.Address(t)}, own.Cert, own.Key
	cfg.ListenerAdvertise = []string{"a=Own.muster.test.:9093", "b=shared.muster.test:9094"}
	cfg.Logger = slog.New(slog.NewTextHandler(&d.log, nil))
	d.Daemon = daemontest.Start(t, cfg)
	dialAs := func(name string) *socket {
		config := d.authority.Client()
		config.ServerName, config.InsecureSkipVerify = name, name == "" // without a name, Go sends none
		return d.dial(address, config)
	}
	serves := func(s *socket) bool {
		_, err := s.try(&kmsg.ApiVersionsRequest{})
		return err == nil
	}

	// The other daemons are down. The last key tells that the daemon has seen all.
	st := openStore(t, d.Daemon)
	put(t, st, "/cluster/daemons/7", `{"version":1,"host":"shared.muster.test","port":9092,"listener_hosts":["outside.muster.test"]}`)
	put(t, st, "/cluster/daemons/8", `{"version":1,"host":"own.muster.test","port":9192}`)
	put(t, st, "/cluster/daemons/9", `{"version":1,"host":"Other.Muster.Test.","port":9092}`)
	wait.Until(t, "the daemon refuses the name of another", func() bool { return !serves(dialAs("other.muster.test")) })

	for name, want := range map[string]bool{"other.muster.test": false, "OTHER.muster.test": false, "outside.muster.test": false,
		"own.muster.test": true, "OWN.muster.test": true, "shared.muster.test": true, "bootstrap.muster.test": true, "": true} {
		if got := serves(dialAs(name)); got != want {
			t.Errorf("server name %q: served %v, want %v", name, got, want)
		}
	}
	for _, parts := range [][]string{{"server_name=other.muster.test", "wanted=9"}, {"server_name=outside.muster.test", "wanted=7"}} {
		if !d.log.HasLine(append(parts, "meant for another daemon")...) {
			t.Errorf("no line with %q:\n%s", parts, &d.log)
		}
	}
	if n := strings.Count(d.log.String(), "meant for another daemon"); n != 2 {
		t.Errorf("%d lines for two names", n)
	}
	if strings.Contains(d.log.String(), "login failed") {
		t.Errorf("a wrong address counts as a failed login:\n%s", &d.log)
	}
	kv, _, err := registry.GetKey(t.Context(), st, fmt.Sprint("/cluster/daemons/", cfg.ID))
	if err != nil || !bytes.Contains(kv.Value, []byte(`"listener_hosts":["Own.muster.test.","shared.muster.test"]`)) {
		t.Errorf("the daemon's own enrollment: %+v, %v", kv, err)
	}
}
