package conformance

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"maps"
	"math/big"
	"net"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
)

// selfSigned returns a certificate for 127.0.0.1 that is its own authority, and its key, as PEM.
func selfSigned(t testing.TB, name string) (cert, key string) {
	t.Helper()
	private := must(t, func() (*ecdsa.PrivateKey, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) })
	template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour), IsCA: true, BasicConstraintsValid: true}
	encode := func(kind string, marshal func() ([]byte, error)) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: must(t, marshal)}))
	}
	return encode("CERTIFICATE", func() ([]byte, error) {
			return x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
		}),
		encode("PRIVATE KEY", func() ([]byte, error) { return x509.MarshalPKCS8PrivateKey(private) })
}

// secureKafka has SASL_SSL with client certificates on its listener FRONT, and ACLs. The user
// muster has a password for SCRAM and for PLAIN, and no rights at first.
type secureKafka struct {
	*realKafka
	authority, certificate []string // flags of a daemon
}

func startSecureKafka(b *sandbox) *secureKafka {
	b.t.Helper()
	files := &peer{sandbox: b}
	brokerCert, brokerKey := selfSigned(b.t, "kafka")
	clientCert, clientKey := selfSigned(b.t, "muster")
	clientFile := files.file("client.pem", clientCert)
	const front, modules = "listener.name.front.", ".sasl.jaas.config=org.apache.kafka.common.security."
	k := startKafka(b, kafkaSetup{protocol: "SASL_SSL", format: []string{"--add-scram", "SCRAM-SHA-256=[name=muster,password=secret]",
		"--add-scram", "SCRAM-SHA-512=[name=muster,password=secret]"}, settings: []string{
		"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users=User:ANONYMOUS",
		front + "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
		front + "plain" + modules + `plain.PlainLoginModule required user_muster="secret";`,
		front + "scram-sha-256" + modules + "scram.ScramLoginModule required;",
		front + "scram-sha-512" + modules + "scram.ScramLoginModule required;",
		front + "ssl.client.auth=required",
		front + "ssl.keystore.type=PEM", front + "ssl.keystore.location=" + files.file("broker.key", brokerKey, brokerCert),
		front + "ssl.truststore.type=PEM", front + "ssl.truststore.location=" + files.file("trusted.pem", clientCert, brokerCert),
	}})
	return &secureKafka{k, []string{"--kafka-cacert", files.file("broker.pem", brokerCert)},
		[]string{"--kafka-cert", clientFile, "--kafka-key", files.file("client.key", clientKey)}}
}

func (k *secureKafka) sasl(mechanism, password string) []string {
	return []string{"--kafka", k.front, "--kafka-sasl", mechanism, "--kafka-user", "muster", "--kafka-password-file", k.file("password-"+password, password)}
}

// login returns all flags that a daemon needs.
func (k *secureKafka) login(mechanism, password string) []string {
	return slices.Concat(k.authority, k.certificate, k.sasl(mechanism, password))
}

// grant adds rights of the user muster, and waits until the broker has them.
func (k *secureKafka) grant(rights *kadm.ACLBuilder) {
	k.t.Helper()
	results := must(k.t, func() (kadm.CreateACLsResults, error) { return k.admin.CreateACLs(k.t.Context(), rights) })
	for _, r := range results {
		if r.Err != nil {
			k.t.Fatalf("create an ACL: %v", r.Err)
		}
	}
	until(k.t, patience, "the broker has the ACLs", func() bool {
		found, err := k.admin.DescribeACLs(k.t.Context(), rights)
		return err == nil && !slices.ContainsFunc(found, func(r kadm.DescribeACLsResult) bool { return len(r.Described) == 0 })
	})
}

// revoke takes back what grant has added.
func (k *secureKafka) revoke(rights *kadm.ACLBuilder) {
	k.t.Helper()
	results := must(k.t, func() (kadm.DeleteACLsResults, error) { return k.admin.DeleteACLs(k.t.Context(), rights) })
	for _, r := range results {
		if r.Err != nil || len(r.Deleted) == 0 {
			k.t.Fatalf("delete an ACL: %d deleted, error %v", len(r.Deleted), r.Err)
		}
	}
}

func rightsOfMuster(operations ...kadm.ACLOperation) *kadm.ACLBuilder {
	return kadm.NewACLs().Allow("User:muster").AllowHosts("*").ResourcePatternType(kadm.ACLPatternLiteral).Operations(operations...)
}

// topicRights and groupRights are all the rights that the manual asks for.
func topicRights(topic string) *kadm.ACLBuilder {
	return rightsOfMuster(kadm.OpDescribe, kadm.OpDescribeConfigs, kadm.OpRead, kadm.OpWrite).Topics(topic)
}

func groupRights(group string) *kadm.ACLBuilder {
	return rightsOfMuster(kadm.OpDescribe, kadm.OpRead).Groups(group)
}

// A daemon works with each SASL mechanism, a client certificate, and no more than the documented rights.
func TestKafkaWithLogin(t *testing.T) {
	soakOnly(t, "runs old clients once for each SASL mechanism")
	t.Parallel()
	k := startSecureKafka(newSandbox(t))
	k.createTopic("orders", 2)
	k.grant(topicRights("orders"))
	c := newCluster(k.sandbox).withZooKeeper()
	for _, mechanism := range []string{"scram-sha-512", "scram-sha-256", "plain"} {
		k.grant(groupRights(mechanism))
		c.startDaemon(k.login(mechanism, "secret")...)
		newOldLoad(k.realKafka, c, "orders").passThrough(mechanism)
		c.tool("topics", "describe", "orders")
		c.tool("groups", "describe", mechanism)
		c.terminate()
		if complaints := c.daemon.linesWith(`(?i)authoriz|refuses|denie`); len(complaints) > 0 {
			t.Errorf("with %s the daemon misses a right: %s", mechanism, complaints)
		}
	}
}

// Each change through Muster is refused without the right that the manual names for it, and works with it.
func TestRightsForChanges(t *testing.T) {
	soakOnly(t, "runs a Kafka with ACLs")
	t.Parallel()
	k := startSecureKafka(newSandbox(t))
	k.createTopic("orders", 2)
	k.grant(topicRights("orders"))
	k.grant(topicRights("audit"))
	c := k.startOneInFront(k.login("plain", "secret")...)
	for _, group := range []string{"billing", "shop"} {
		k.grant(groupRights(group))
		c.tool("offsets", "reset", group, "--topic", "orders", "--to-earliest", "--store", "topic", "--execute")
	}
	for _, change := range []struct {
		command string
		right   *kadm.ACLBuilder
	}{
		{"topics create audit --partitions 1", rightsOfMuster(kadm.OpCreate).Topics("audit")},
		{"topics alter audit --partitions 2", rightsOfMuster(kadm.OpAlter).Topics("audit")},
		{"topics alter audit --config retention.ms=9000", rightsOfMuster(kadm.OpAlterConfigs).Topics("audit")},
		{"topics delete audit", rightsOfMuster(kadm.OpDelete).Topics("audit")},
		{"offsets delete billing", rightsOfMuster(kadm.OpDelete).Groups("billing")},
		{"groups delete shop", rightsOfMuster(kadm.OpDelete).Groups("shop")},
	} {
		args := strings.Fields(change.command)
		refused := c.start("refused", nil, nil, slices.Concat([]string{c.muster}, args, []string{"--etcd-endpoints", c.etcd})...)
		refused.exits(1, patience)
		if len(refused.linesWith("AUTHORIZATION_FAILED")) == 0 {
			t.Errorf("%s does not name the missing right: %s", change.command, readText(t, refused.stderr))
		}
		if args[0] != "topics" && len(k.committed(args[2], "orders")) != 2 {
			t.Errorf("%s has deleted offsets although it was refused", change.command)
		}
		k.grant(change.right)
		c.tool(args...)
	}
	for _, group := range []string{"billing", "shop"} {
		if left := k.committed(group, "orders"); len(left) > 0 {
			t.Errorf("group %s still has the offsets %v", group, left)
		}
	}
}

// linesWith returns the lines of the process's stderr that match a pattern.
func (p *process) linesWith(pattern string) []string {
	p.t.Helper()
	return regexp.MustCompile(`(?m)^.*(?:`+pattern+`).*$`).FindAllString(readText(p.t, p.stderr), -1)
}

// saysOnce waits for a line of the daemon's log, and requires that it stays the only one that matches.
func (c *cluster) saysOnce(what, pattern string) (checkAgain func()) {
	c.t.Helper()
	daemon := c.daemon
	until(c.t, patience, what+": the daemon logs "+pattern, func() bool { return len(daemon.linesWith(pattern)) > 0 })
	c.t.Logf("%s: %s", what, daemon.linesWith(pattern)[0])
	return func() {
		c.t.Helper()
		if lines := daemon.linesWith(pattern); len(lines) != 1 {
			c.t.Errorf("%s: the daemon says so %d times: %s", what, len(lines), lines[:min(len(lines), 3)])
		}
	}
}

// keptState is what no trouble with Kafka may change: the topic's record and the offsets in both stores.
type keptState struct {
	*oldLoad
	keys    map[string]string
	inKafka map[int]int64
}

// keepState runs a group with offsets in the registry and the group billing with offsets in Kafka.
func keepState(l *oldLoad) *keptState {
	l.t.Helper()
	l.addConsumer("archive", scalaClient)
	l.passThrough("billing")
	s := &keptState{oldLoad: l, inKafka: l.behind.committed("billing", l.topic)}
	s.keys = s.readKeys()
	return s
}

func (s *keptState) readKeys() map[string]string {
	keys := map[string]string{}
	for key, kv := range s.readTree() {
		if key == "/brokers/topics/"+s.topic || key == "/cluster/kafka" || strings.HasPrefix(key, "/consumers/archive/offsets/") {
			keys[key] = string(kv.Value)
		}
	}
	return keys
}

// checkKeys needs a running daemon.
func (s *keptState) checkKeys(what string) {
	s.t.Helper()
	if now := s.readKeys(); !maps.Equal(now, s.keys) || len(now) != 2+s.partitions {
		s.t.Errorf("%s: the registry had %v, and has %v", what, s.keys, now)
	}
}

func (s *keptState) checkBothStores(what string) {
	s.t.Helper()
	s.checkKeys(what)
	if now := s.behind.committed("billing", s.topic); !maps.Equal(now, s.inKafka) {
		s.t.Errorf("%s: the group in Kafka had %v, and has %v", what, s.inKafka, now)
	}
}

// Each fault of the credentials or the rights gives one message that names it, and deletes nothing.
func TestKafkaRefusesTheDaemon(t *testing.T) {
	soakOnly(t, "runs old clients for each missing right")
	t.Parallel()
	need(t, "etcdctl")
	k := startSecureKafka(newSandbox(t))
	k.createTopic("orders", 2)
	k.grant(topicRights("orders"))
	k.grant(groupRights("billing"))
	k.grant(rightsOfMuster(kadm.OpDescribe).Groups("archive"))
	good := k.login("scram-sha-512", "secret")
	c := k.startOneInFront(good...)
	s := keepState(newOldLoad(k.realKafka, c, "orders"))

	c.terminate()
	c.refuses("wrong password, SCRAM", c.serverArgs(k.login("scram-sha-512", "wrong")...), `password of user "muster"`)
	c.refuses("wrong password, PLAIN", c.serverArgs(k.login("plain", "wrong")...), `password of user "muster"`)
	c.refuses("no authority", c.serverArgs(slices.Concat(k.certificate, k.sasl("plain", "secret"))...), "--kafka-cacert")
	c.refuses("no certificate", c.serverArgs(slices.Concat(k.authority, k.sasl("plain", "secret"))...), "--kafka-cert")
	fresh := newCluster(k.sandbox) // a daemon that has run before starts if the cause may pass
	fresh.refuses("no TLS", fresh.serverArgs(k.sasl("scram-sha-512", "secret")...), "--kafka-tls")
	fresh.refuses("no SASL", fresh.serverArgs(slices.Concat(k.authority, k.certificate, []string{"--kafka", k.front})...), "--kafka-sasl")
	c.startDaemon(good...)
	s.checkBothStores("wrong credentials")

	k.revoke(topicRights("orders"))
	once := c.saysOnce("no right on the topic", `topic=orders.*(?i:authoriz)`)
	s.checkBothStores("no right on the topic")
	k.grant(topicRights("orders"))
	defer once()

	write := rightsOfMuster(kadm.OpWrite).Topics("orders")
	k.revoke(write)
	producer := s.addProducer("refused", java010, 20)
	once = c.saysOnce("no right to write", `right=Write topic=orders`)
	until(t, patience, "the producer is told", func() bool { return strings.Count(producer.printed(), "TopicAuthorizationException") > 40 })
	producer.Kill()
	s.producers = nil
	once()
	k.grant(write)

	// A consumer that cannot learn its offsets must wait, and not begin at its reset policy.
	for what, right := range map[string]*kadm.ACLBuilder{
		`right=Read topic=orders`:                   rightsOfMuster(kadm.OpRead).Topics("orders"),
		`group=billing.*(?i:authoriz|right|denies)`: groupRights("billing"),
	} {
		c.terminate()
		k.revoke(right)
		c.startDaemon(good...)
		s.addConsumer("billing", scalaClient, "offsets.storage=kafka", "dual.commit.enabled=false")
		once = c.saysOnce("no right to consume", what)
		s.checkBothStores(what)
		k.grant(right)
		s.goesOnWhereItWas()
		once()
	}
}

// goesOnWhereItWas writes more records, and requires that the only consumer reads exactly those.
func (s *keptState) goesOnWhereItWas() {
	s.t.Helper()
	consumer := s.consumers[0]
	s.addProducer("after-"+consumer.Name, java010, 200)
	s.flows("the trouble is over")
	s.endProducers()
	ends, want := s.behind.ends(s.topic), int64(0)
	until(s.t, patience, "the consumer commits", func() bool { return maps.Equal(s.offsetsOf(consumer), ends) })
	consumer.stopInOrder()
	for p, end := range ends {
		want += end - s.inKafka[p]
	}
	if got := strings.Count(consumer.printed(), "\n"); int64(got) != want {
		s.t.Errorf("the consumer read %d records, want the %d after its commit", got, want)
	}
	s.consumers, s.inKafka = nil, ends
}

// A Kafka that is too old, another cluster, or none gives one message that names the cause, and deletes nothing.
func TestWrongKafka(t *testing.T) {
	soakOnly(t, "runs four clusters of Kafka")
	t.Parallel()
	need(t, "etcdctl")
	b := newSandbox(t)
	k := startKafka(b, kafkaSetup{})
	k.createTopic("orders", 2)
	c := k.startOneInFront()
	s := keepState(newOldLoad(k, c, "orders"))
	c.terminate()

	const otherID = "muster-conformance-44Q"
	other := startKafka(b, kafkaSetup{clusterID: otherID})
	c.refuses("another cluster", c.serverArgs("--kafka", other.front), otherID, "muster-conformance-44A")
	c.refuses("without --kafka", c.serverArgs(), "--kafka")
	oldest, _ := startKafka082(b)
	c.refuses("Kafka 0.8.2", c.serverArgs("--kafka", oldest.address), "too old", "2.8")
	c.refuses("Kafka 2.7", c.serverArgs("--kafka", startKafka2(b, "2.7.2").front), "too old", "2.8")
	nobody, fresh := "127.0.0.1:"+freePorts(b, 1)[0], newCluster(b)
	fresh.refuses("no Kafka at the first start", fresh.serverArgs("--kafka", nobody), nobody, "connection refused")

	c.startDaemon("--kafka", nobody)
	once := c.saysOnce("no Kafka at a later start", nobody+".*connection refused")
	s.checkBothStores("no Kafka")
	c.terminate()
	once()

	// The empty cluster takes over Kafka's address under a running daemon.
	c.startDaemon("--kafka", k.front)
	k.brokers[0].terminate()
	other.brokers[0].terminate()
	c.saysOnce("Kafka ends", "Kafka is unavailable.*connection refused")
	other.brokers[0].config = k.file("impostor.properties", readText(t, k.brokers[0].config), "log.dirs="+other.brokers[0].data)
	other.brokers[0].restart()
	defer c.saysOnce("another cluster at the same address", otherID)()
	s.checkKeys("another cluster at the same address")
	other.brokers[0].terminate()
	k.brokers[0].restart()
	s.checkBothStores("Kafka is back")
	s.addConsumer("billing", scalaClient, "offsets.storage=kafka", "dual.commit.enabled=false")
	s.goesOnWhereItWas()
}
