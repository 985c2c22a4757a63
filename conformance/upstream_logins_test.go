package conformance

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Parts of client.properties. Their paths are relative to the sandbox, where all processes run.
const (
	withJKS = `security.protocol=SASL_SSL
ssl.truststore.location=trust.jks
ssl.keystore.location=client.jks
ssl.keystore.password=` + storePassword + `
ssl.key.password=` + keyPassword
	withPKCS12 = `security.protocol=SASL_SSL
ssl.truststore.location=trust.p12
ssl.truststore.password=` + storePassword + `
ssl.keystore.location=client.p12
ssl.keystore.password=` + storePassword
	withKerberos = `sasl.kerberos.service.name=kafka
sasl.jaas.config=com.sun.security.auth.module.Krb5LoginModule required \
    useKeyTab=true \
    storeKey=true \
    keyTab="muster.keytab" \
    principal="muster@` + kafkaRealm + `";`
	withScram = `sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username='muster' password='` + userPassword + `';`
)

// logins is a company with its Kafka.
type logins struct {
	*company
	kafka *realKafka
	count int // of the files that config has written
}

// config returns the flags for a client.properties with these lines.
func (l *logins) config(lines ...string) []string {
	l.count++
	return []string{"--kafka", l.kafka.front, "--kafka-config", l.files.file(fmt.Sprintf("client-%d.properties", l.count), lines...)}
}

// flags returns the flags for TLS with PEM files, and more.
func (l *logins) flags(more string) []string {
	return strings.Fields("--kafka " + l.kafka.front + " --kafka-cacert ca.pem --kafka-cert client.pem --kafka-key client.key " + more)
}

func (l *logins) withInlinePEM() string {
	inline := func(name string) string {
		return strings.NewReplacer("\r", "", "\n", " \\\n").Replace(strings.TrimSpace(readText(l.t, l.path(name)))) // keytool writes CRLF
	}
	return strings.Join([]string{"security.protocol=SASL_SSL", "ssl.truststore.type=PEM", "ssl.keystore.type=PEM",
		"ssl.truststore.certificates=" + inline("ca.pem"), "ssl.keystore.certificate.chain=" + inline("client.pem"), "ssl.keystore.key=" + inline("client.key")}, "\n")
}

func (l *logins) withEndpoint(secret string) string {
	return `sasl.mechanism=OAUTHBEARER
sasl.login.callback.handler.class=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler
sasl.oauthbearer.token.endpoint.url=` + l.endpoint.URL + `/token
sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required clientId="muster" clientSecret="` + secret + `" \
    scope="kafka" extension_cluster="main" ssl.truststore.type="PEM" ssl.truststore.location="endpoint.pem";`
}

// The daemon and the commands log in to a real Kafka and a real ZooKeeper as a company's Java clients
// do. All parts share the servers, which take long to start.
func TestCompanyLogins(t *testing.T) {
	soakOnly(t, "runs a KDC, Kafka and ZooKeeper until tickets have expired")
	need(t, "keytool", "kinit", "/usr/sbin/krb5kdc", "/usr/sbin/kadmin.local")
	l := &logins{company: newCompany(newSandbox(t))}
	l.kafka = l.startKafka()
	l.kafka.createTopic("orders", 1)
	l.files.file("password", userPassword)

	l.checkRefusals()
	l.checkJavaAgrees()
	l.checkCommands()
	l.checkZooKeeper()
	l.checkRenewal()
	l.checkNoSecretIsLogged()
}

// fails runs a command that must fail with one line.
func (l *logins) fails(what, says string, argv []string) {
	l.t.Helper()
	p := l.start("refused", nil, nil, argv...)
	until(l.t, patience, what+": the command ends", func() bool { return !p.Running() })
	message := strings.TrimPrefix(strings.TrimSpace(readText(l.t, p.stderr)), "connecting to ZooKeeper\n") // a line of progress
	if p.Cmd.ProcessState.Success() || strings.Contains(message, "\n") || !regexp.MustCompile(says).MatchString(message) {
		l.t.Errorf("%s: %s; want a failure with one line that matches %q", what, p.State(), says)
	}
	l.t.Logf("%s: %s", what, message)
}

func (l *logins) checkRefusals() {
	const wrong = secretMark + "-wrong"
	l.files.file("wrong", wrong)
	l.files.file("expired", unsignedToken(time.Now().Add(-time.Hour)))
	keytab := readText(l.t, l.path("muster.keytab"))
	l.files.file("cut.keytab", keytab[:len(keytab)-10])
	byIP := strings.Replace(l.kafka.front, "localhost", "127.0.0.1", 1)
	for _, c := range []struct {
		what, says string
		flags      []string
	}{
		{"wrong password", `password of user "muster"; check sasl.jaas.config in`, l.config(withJKS, strings.Replace(withScram, userPassword, wrong, 1))},
		{"wrong password of a JKS store", `client.jks does not open with ssl.keystore.password`, l.config(withJKS, withScram, "ssl.keystore.password="+wrong)},
		{"wrong password of a key", `key "client", which does not open with ssl.key.password`, l.config(withJKS, withScram, "ssl.key.password="+wrong)},
		{"wrong passwords of PKCS#12 stores", `trust.p12 does not open with ssl.truststore.password.*client.p12 does not open with ssl.keystore.password`,
			l.config(strings.ReplaceAll(withPKCS12, storePassword, wrong), withScram)},
		{"a trust store as the key store", `trust.p12 has no private key`, l.config(withPKCS12, withScram, "ssl.keystore.location=trust.p12")},
		{"a keytab as the trust store", `muster.keytab is not JKS, PKCS#12 or PEM`, l.config(withJKS, withScram, "ssl.truststore.location=muster.keytab")},
		{"another authority", `unknown authority.*check ssl.truststore.location in`, l.config(withJKS, withScram, "ssl.truststore.location=client.pem")},
		{"no key store", `TLS handshake.*check ssl.keystore.location in`, l.config(withJKS, withScram, "ssl.keystore.location=")},
		{"no TLS", `security.protocol in`, l.config(withScram, "security.protocol=SASL_PLAINTEXT")},
		{"no SASL", `security.protocol in`, l.config(withJKS, "security.protocol=SSL")},
		{"a CN with full verification", `Common Name`, append(l.config(withJKS, withScram), "--kafka-tls-verify", "full")},
		{"another host", `127.0.0.1.*--kafka-tls-verify chain`, append(l.config(withJKS, withScram)[2:], "--kafka", byIP)},
		{"an old keytab", `key in changed.keytab .* is not the one that the KDC has for changed@`, l.flags("--kafka-sasl gssapi --kafka-keytab changed.keytab")},
		{"a damaged keytab", `cut.keytab is not a keytab, or is damaged$`, l.flags("--kafka-sasl gssapi --kafka-keytab cut.keytab")},
		{"a deleted principal", `KDC does not know the principal gone@`, l.flags("--kafka-sasl gssapi --kafka-keytab gone.keytab")},
		{"another principal", `no key of mustre@KAFKA.TEST, only of muster@KAFKA.TEST: check principal in`, l.config(withJKS, strings.Replace(withKerberos, `"muster@`, `"mustre@`, 1))},
		{"an unknown service", `KDC does not know the principal kafak/localhost@`, l.flags("--kafka-sasl gssapi --kafka-keytab muster.keytab --kafka-service kafak")},
		{"another service", `refuses the Kerberos ticket of muster@KAFKA.TEST for service "other"`, l.flags("--kafka-sasl gssapi --kafka-keytab muster.keytab --kafka-service other")},
		{"wrong Kerberos password", `password in --kafka-password-file is not the one`, l.flags("--kafka-sasl gssapi --kafka-user ann@" + staffRealm + " --kafka-password-file wrong")},
		{"no ticket", `run kinit`, l.flags("--kafka-sasl gssapi")},
		{"an expired token", `token in expired, which expired at`, l.flags("--kafka-sasl oauthbearer --kafka-token-file expired")},
		{"wrong secret of a client", `no token \(HTTP status 401 invalid_client\)`, l.config(withJKS, l.withEndpoint(wrong))},
	} {
		l.fails(c.what, c.says, newCluster(l.sandbox).serverArgs(c.flags...))
	}
}

// checkJavaAgrees proves that the files of this test are those of a Java client.
func (l *logins) checkJavaAgrees() {
	for _, flags := range [][]string{l.config(withJKS, withKerberos), l.config(withPKCS12, withScram), l.config(l.withInlinePEM(), withScram)} {
		if out := l.kafka.tool("org.apache.kafka.tools.TopicCommand", "--bootstrap-server", flags[1], "--command-config", flags[3], "--list"); !strings.Contains(out, "orders") {
			l.t.Errorf("Java lists %q with %s", out, flags[3])
		}
	}
}

// checkCommands reads a group's offset from Kafka with each kind of login.
func (l *logins) checkCommands() {
	offsets := kadm.Offsets{}
	offsets.AddOffset("orders", 0, 4711, -1)
	until(l.t, patience, "Kafka has the offset", func() bool { return l.kafka.admin.CommitAllOffsets(l.t.Context(), "billing", offsets) == nil })
	c := newCluster(l.sandbox)
	c.startDaemon()
	defer c.terminate()
	c.tool("topics", "create", "orders")
	l.feed([]byte(userPassword+"\n"), "kinit", "ann@"+staffRealm)
	byIP := []string{"--kafka", strings.Replace(l.kafka.front, "localhost", "127.0.0.1", 1)}
	for name, flags := range map[string][]string{
		"Kerberos and JKS":          l.config(withJKS, withKerberos),
		"as Notepad saves it":       l.config("\ufeff" + strings.ReplaceAll(withJKS+"\n"+withKerberos, "\n", "\r\n")),
		"SCRAM and PKCS#12":         l.config(withPKCS12, withScram),
		"one store for both":        l.config(withPKCS12, withScram, "ssl.truststore.location=client.p12"),
		"PEM in the properties":     l.config(l.withInlinePEM(), withScram),
		"no check of the host":      append(l.config(withJKS, withKerberos, "ssl.endpoint.identification.algorithm=")[2:], byIP...),
		"a token endpoint":          l.config(withJKS, l.withEndpoint(clientSecret)),
		"a flag overrides the file": append(l.config(withJKS, withKerberos), "--kafka-sasl", "plain", "--kafka-user", "muster", "--kafka-password-file", "password"),
		"a keytab":                  l.flags("--kafka-sasl gssapi --kafka-keytab muster.keytab"),
		"a password of a realm":     l.flags("--kafka-sasl gssapi --kafka-user ann@" + staffRealm + " --kafka-password-file password"),
		"kinit":                     l.flags("--kafka-sasl gssapi"),
	} {
		out := c.tool(append(strings.Fields("offsets import --group billing --dry-run --out-of-range keep"), flags...)...)
		if !strings.Contains(string(out), "4711") {
			l.t.Errorf("%s: the import shows %s", name, out)
		}
	}
}

// checkZooKeeper moves a group out of a ZooKeeper with TLS and ACLs, and back.
func (l *logins) checkZooKeeper() {
	const offset = "/consumers/shop/offsets/orders/0"
	port, conn := l.startZooKeeper([2]string{"/cluster"}, [2]string{"/cluster/id", `{"version":"1","id":"muster-conformance-44A"}`},
		[2]string{"/brokers"}, [2]string{"/brokers/ids"}, [2]string{"/brokers/ids/1", "{}"},
		[2]string{"/brokers/topics"}, [2]string{"/brokers/topics/orders", `{"version":1,"partitions":{"0":[1]}}`},
		[2]string{"/consumers"}, [2]string{"/consumers/shop"}, [2]string{"/consumers/shop/offsets"}, [2]string{"/consumers/shop/offsets/orders"}, [2]string{offset, "2"})
	producer := l.kafka.connect()
	for range 5 {
		if err := producer.ProduceSync(l.t.Context(), &kgo.Record{Topic: "orders", Value: []byte("order")}).FirstErr(); err != nil {
			l.t.Fatal(err)
		}
	}
	l.files.file("digest", "muster:"+userPassword)
	l.files.file("wrong-digest", "muster:"+secretMark+"-wrong")
	const trust, certificate, digest = " --zookeeper-cacert ca.pem", " --zookeeper-cert client.pem --zookeeper-key client.key", " --zookeeper-auth-file digest"
	address, login := "localhost:"+port, strings.Fields(trust+certificate+digest)
	for _, c := range [][3]string{
		{"ZooKeeper without TLS", `may require --zookeeper-tls`, address + digest},
		{"ZooKeeper of another authority", `check --zookeeper-cacert`, address + " --zookeeper-cacert client.pem" + certificate + digest},
		{"ZooKeeper at another host", `--zookeeper-tls-verify chain`, "127.0.0.1:" + port + trust + certificate + digest},
		{"ZooKeeper without a certificate", `--zookeeper-cert`, address + trust + digest},
		{"ZooKeeper without a password", `/consumers: .*no --zookeeper-auth-file`, address + trust + certificate},
		{"ZooKeeper with a wrong password", `/consumers: .*password in --zookeeper-auth-file is wrong`, address + trust + certificate + " --zookeeper-auth-file wrong-digest"},
	} {
		l.fails(c[0], c[1], append([]string{l.muster}, strings.Fields("cutover status --zookeeper "+c[2])...))
	}

	c, web := newCluster(l.sandbox).withZooKeeper(), "127.0.0.1:"+freePorts(l.sandbox, 1)[0]
	c.startDaemon(slices.Concat(l.config(withJKS, withKerberos), login, []string{"--zookeeper-from", address, "--http", web})...)
	defer c.terminate()
	if out := c.tool(append([]string{"offsets", "import", "--dry-run", "--zookeeper", address}, login...)...); !strings.Contains(string(out), "1 offset would be written") {
		l.t.Errorf("the import from ZooKeeper shows %s", out)
	}
	l.awaitOnPage("http://"+web+"/events?view=cutover", "shop")
	c.tool(append([]string{"cutover", "take", "shop"}, login...)...)
	c.tool("offsets", "reset", "shop", "--topic", "orders", "--shift-by", "2", "--execute")
	c.tool("cutover", "return", "shop")
	if value, _, err := conn.Get(offset); string(value) != "4" {
		l.t.Errorf("after the return, ZooKeeper has the offset %q (%v), want 4", value, err)
	}
}

// awaitOnPage reads the stream of a daemon's web page until it has the text.
func (l *logins) awaitOnPage(url, text string) {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), patience)
	defer cancel()
	request := must(l.t, func() (*http.Request, error) { return http.NewRequestWithContext(ctx, http.MethodGet, url, nil) })
	response := must(l.t, func() (*http.Response, error) { return http.DefaultClient.Do(request) })
	defer response.Body.Close()
	for seen := new(strings.Builder); !strings.Contains(seen.String(), text); {
		if _, err := io.CopyN(seen, response.Body, 1); err != nil {
			l.t.Fatalf("the page does not show %s (%v): %s", text, err, seen)
		}
	}
}

// checkRenewal passes records through three daemons until the broker would refuse their first
// tickets and tokens twice over. Half way, the key of the principal changes.
func (l *logins) checkRenewal() {
	l.renewTokenFile()
	defer l.repeat(func(context.Context) { l.renewTokenFile() })()
	type route struct {
		daemon *cluster
		client *kgo.Client
	}
	routes := map[string]route{}
	for topic, flags := range map[string][]string{
		"kerberos": l.config(withJKS, withKerberos),
		"endpoint": l.config(withPKCS12, l.withEndpoint(clientSecret)),
		"file":     l.flags("--kafka-sasl oauthbearer --kafka-token-file token"),
	} {
		l.kafka.createTopic(topic, 1)
		c := newCluster(l.sandbox)
		c.startDaemon(flags...)
		routes[topic] = route{c, (&outside{l.sandbox, c.kafka}).connect(kgo.DefaultProduceTopic(topic), kgo.ConsumeTopics(topic))}
	}
	tickets := func() int { return len(l.kdc.linesWith(`TGS_REQ.*ISSUE.* muster@\S+ for kafka/localhost`)) }
	ticketsBefore, tokensBefore := tickets(), l.tokens.Load()
	var sent []string
	for half := range 2 {
		for began := time.Now(); time.Since(began) < credentialLife+allowedSkew; time.Sleep(200 * time.Millisecond) {
			value := strconv.Itoa(len(sent))
			sent = append(sent, value)
			for topic, r := range routes {
				l.passRecord(topic, r.client, value)
			}
		}
		if half == 0 {
			l.kadmin(kafkaRealm, "ktadd", "-k", l.path("muster.keytab"), "muster")
		}
	}
	newTickets, newTokens := tickets()-ticketsBefore, l.tokens.Load()-tokensBefore
	l.t.Logf("%d records through each daemon, with %d more tickets and %d more tokens", len(sent), newTickets, newTokens)
	if newTickets < 2 || newTokens < 2 || newTickets > 20 || newTokens > 20 {
		l.t.Errorf("want a few tickets and tokens, and not one for each connection")
	}
	for topic, r := range routes {
		if got := l.kafka.readLog(topic)[0]; !slices.Equal(got, sent) {
			l.t.Errorf("%s: Kafka has %v, want %d records in order", topic, got, len(sent))
		}
		if lines := r.daemon.daemon.linesWith(`cannot log in|Kerberos|(?i:sasl)`); len(lines) > 0 {
			l.t.Errorf("%s: the daemon logs %s", topic, lines)
		}
		r.client.Close()
		r.daemon.terminate()
	}
}

// passRecord writes a record, and requires that it is the next one to be read.
func (l *logins) passRecord(topic string, client *kgo.Client, value string) {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), patience)
	defer cancel()
	if err := client.ProduceSync(ctx, kgo.StringRecord(value)).FirstErr(); err != nil {
		l.t.Fatalf("%s: write record %s: %v", topic, value, err)
	}
	fetches := client.PollFetches(ctx)
	if records := fetches.Records(); len(records) != 1 || string(records[0].Value) != value {
		l.t.Fatalf("%s: read %d records, want only record %s: %v", topic, len(records), value, fetches.Err())
	}
}

func (l *logins) checkNoSecretIsLogged() {
	tokenHead, _, _ := strings.Cut(unsignedToken(time.Now()), ".")
	keyLine := strings.Split(readText(l.t, l.path("client.key")), "\n")[1]
	searched := 0
	for _, p := range l.procs {
		if p.Cmd.Args[0] != l.muster {
			continue
		}
		searched++
		for _, secret := range []string{secretMark, tokenHead, keyLine} {
			if strings.Contains(readText(l.t, p.stdout)+readText(l.t, p.stderr), secret) {
				l.t.Errorf("%s has the secret %s", filepath.Base(p.stderr), secret)
			}
		}
	}
	if searched < 40 {
		l.t.Errorf("searched the output of only %d processes", searched)
	}
}
