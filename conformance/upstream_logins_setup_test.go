package conformance

import (
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-zookeeper/zk"
)

const (
	// secretMark begins every password of the test, so that one search finds any of them in a log.
	secretMark    = "s3cr3t"
	storePassword = secretMark + "-store"
	keyPassword   = secretMark + "-key"
	userPassword  = secretMark + "-user"
	clientSecret  = secretMark + "+oauth/=" // an endpoint that does not decode it refuses it when escaped

	// credentialLife is that of tickets and tokens. The broker accepts a ticket for allowedSkew longer.
	credentialLife = 30 * time.Second
	allowedSkew    = 15 * time.Second

	kafkaRealm = "KAFKA.TEST"
	staffRealm = "STAFF.TEST" // the Kafka's realm trusts it
)

// company has the KDC, the certificates and the token endpoint of a Kafka with logins.
type company struct {
	*cluster // only runs programs
	files    *peer
	kdc      *process
	endpoint *httptest.Server
	tokens   atomic.Int64 // that the endpoint has issued
}

func newCompany(b *sandbox) *company {
	c := &company{cluster: newCluster(b), files: &peer{sandbox: b}}
	c.startKDC()
	c.makeStores()
	c.startTokenEndpoint()
	return c
}

// startKDC serves two realms on loopback. The environment keeps every process from the machine's own
// krb5.conf and from DNS.
func (c *company) startKDC() {
	var realms, databases []string
	for _, realm := range []string{kafkaRealm, staffRealm} {
		address := "127.0.0.2:" + freePorts(c.sandbox, 1)[0] // freePorts keeps the UDP port of 127.0.0.1
		realms = append(realms, realm+" = {", "kdc = "+address, "}")
		databases = append(databases, realm+" = {", "kdc_listen = "+address, "kdc_tcp_listen = "+address,
			"database_name = "+c.path(realm), "key_stash_file = "+c.path(realm+".stash"), "}")
	}
	included := c.files.file("realms.conf", "[realms]", strings.Join(realms, "\n"), "[domain_realm]", "localhost = "+kafkaRealm)
	c.t.Setenv("KRB5_CONFIG", c.files.file("krb5.conf", "include "+included, "[libdefaults]", "default_realm = "+kafkaRealm,
		"dns_lookup_kdc = false", "dns_lookup_realm = false", "dns_canonicalize_hostname = false", "rdns = false", fmt.Sprint("clockskew = ", allowedSkew.Seconds())))
	c.t.Setenv("KRB5_KDC_PROFILE", c.files.file("kdc.conf", "[realms]", strings.Join(databases, "\n"), "[logging]", "kdc = STDERR"))
	c.t.Setenv("KRB5CCNAME", "FILE:"+c.path("tickets"))
	for _, realm := range []string{kafkaRealm, staffRealm} {
		c.run("/usr/sbin/kdb5_util", "-r", realm, "create", "-s", "-P", "master")
		c.kadmin(realm, "addprinc", "-pw", "trust", "krbtgt/"+kafkaRealm+"@"+staffRealm)
	}
	c.addPrincipal(kafkaRealm, "kafka/localhost", "kafka.keytab")
	c.addPrincipal(kafkaRealm, "muster", "muster.keytab", "-maxlife", fmt.Sprint(credentialLife.Seconds(), "s"))
	c.addPrincipal(kafkaRealm, "changed", "changed.keytab")
	c.kadmin(kafkaRealm, "cpw", "-randkey", "changed")
	c.addPrincipal(kafkaRealm, "gone", "gone.keytab")
	c.kadmin(kafkaRealm, "delprinc", "-force", "gone")
	c.addPrincipal(kafkaRealm, "other/localhost", "other.keytab")
	c.kadmin(staffRealm, "addprinc", "+requires_preauth", "-pw", userPassword, "ann")
	c.kdc = c.start("kdc", nil, nil, "/usr/sbin/krb5kdc", "-n", "-r", kafkaRealm, "-r", staffRealm)
	until(c.t, patience, "the KDC serves", func() bool {
		if !c.kdc.Running() {
			c.t.Fatalf("the KDC ended: %s", c.kdc.State())
		}
		return len(c.kdc.linesWith("commencing operation")) > 0
	})
}

func (c *company) kadmin(realm string, command ...string) {
	c.t.Helper()
	c.run(append([]string{"/usr/sbin/kadmin.local", "-r", realm}, command...)...)
}

func (c *company) addPrincipal(realm, name, keytab string, options ...string) {
	c.t.Helper()
	c.kadmin(realm, append(append([]string{"addprinc", "+requires_preauth", "-randkey"}, options...), name)...)
	c.kadmin(realm, "ktadd", "-k", c.path(keytab), name)
}

// makeStores runs keytool. The server's certificate has its host only in CN, as keytool makes it without -ext.
func (c *company) makeStores() {
	keytool := func(args string) {
		c.run(append([]string{"keytool", "-J-XX:TieredStopAtLevel=1", "-J-XX:+UseSerialGC", "-noprompt"}, strings.Fields(args)...)...)
	}
	const all = " -keystore all.p12 -storepass " + storePassword
	keytool("-genkeypair -keyalg EC -alias ca -dname CN=ca -ext bc:c" + all)
	keytool("-genkeypair -keyalg RSA -alias server -dname CN=localhost -signer ca" + all)
	keytool("-genkeypair -keyalg RSA -alias client -dname CN=muster -signer ca" + all)
	keytool("-exportcert -rfc -alias ca -file ca.pem" + all)
	const copyOut = "-importkeystore -srckeystore all.p12 -srcstorepass " + storePassword + " -deststorepass " + storePassword
	keytool(copyOut + " -srcalias server -destkeystore server.jks -deststoretype JKS")
	keytool(copyOut + " -srcalias client -destkeystore client.jks -deststoretype JKS -destkeypass " + keyPassword)
	keytool(copyOut + " -srcalias client -destkeystore client.p12 -deststoretype PKCS12")
	const trust = "-importcert -alias ca -file ca.pem -storepass " + storePassword
	keytool(trust + " -keystore client.p12") // as most guides say
	keytool(trust + " -keystore trust.jks -storetype JKS")
	keytool(trust + " -keystore trust.p12 -storetype PKCS12")

	cert, key := selfSigned(c.t, "muster")
	c.files.file("client.pem", cert)
	c.files.file("client.key", key)
	c.files.file("clients.pem", cert, readText(c.t, c.path("ca.pem")))
}

// unsignedToken returns a JWT for Kafka's default validator, which checks all but a signature.
func unsignedToken(expires time.Time) string {
	encode := base64.RawURLEncoding.EncodeToString
	return encode([]byte(`{"alg":"none"}`)) + "." + encode(fmt.Appendf(nil, `{"sub":"muster","exp":%d}`, expires.Unix())) + "."
}

func (c *company) startTokenEndpoint() {
	c.endpoint = httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		id, secret, _ := r.BasicAuth()
		if id != "muster" || secret != clientSecret || r.PostFormValue("grant_type") != "client_credentials" || r.PostFormValue("scope") != "kafka" {
			w.WriteHeader(http.StatusUnauthorized)
			json.NewEncoder(w).Encode(map[string]string{"error": "invalid_client", "error_description": "wrong secret " + secret})
			return
		}
		c.tokens.Add(1)
		json.NewEncoder(w).Encode(map[string]string{"access_token": unsignedToken(time.Now().Add(credentialLife))})
	}))
	c.t.Cleanup(c.endpoint.Close)
	c.files.file("endpoint.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.endpoint.Certificate().Raw})))
}

// renewTokenFile replaces the token in a file, as a sidecar does.
func (c *company) renewTokenFile() {
	err := os.WriteFile(c.path("token.new"), []byte(unsignedToken(time.Now().Add(credentialLife))+"\n"), 0o600)
	if err == nil {
		err = os.Rename(c.path("token.new"), c.path("token"))
	}
	if err != nil {
		c.t.Error(err)
	}
}

// startKafka starts a Kafka whose listener FRONT wants a certificate, and a new login every few seconds.
func (c *company) startKafka() *realKafka {
	const front, modules = "listener.name.front.", ".sasl.jaas.config=org.apache.kafka.common.security."
	return startKafka(c.sandbox, kafkaSetup{protocol: "SASL_SSL", frontHost: "localhost", java: []string{"-Djava.security.krb5.conf=" + c.path("krb5.conf")},
		format: []string{"--add-scram", "SCRAM-SHA-512=[name=muster,password=" + userPassword + "]"}, settings: []string{
			front + "sasl.enabled.mechanisms=GSSAPI,OAUTHBEARER,SCRAM-SHA-512,PLAIN", "connections.max.reauth.ms=8000",
			"sasl.kerberos.service.name=kafka", "sasl.kerberos.principal.to.local.rules=RULE:[1:$1],DEFAULT",
			front + `gssapi.sasl.jaas.config=com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true keyTab="kafka.keytab" principal="kafka/localhost";`,
			front + "oauthbearer" + modules + `oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="kafka";`,
			front + "scram-sha-512" + modules + "scram.ScramLoginModule required;",
			front + "plain" + modules + `plain.PlainLoginModule required user_muster="` + userPassword + `";`,
			front + "ssl.client.auth=required", front + "ssl.keystore.location=server.jks", front + "ssl.keystore.password=" + storePassword,
			front + "ssl.truststore.type=PEM", front + "ssl.truststore.location=clients.pem",
		}})
}

// startZooKeeper starts the ZooKeeper of Kafka 3.9 with a port for TLS, and returns that port and a
// session of the user who alone may read /consumers.
func (c *company) startZooKeeper(nodes ...[2]string) (port string, conn *zk.Conn) {
	ports, jars := freePorts(c.sandbox, 2), newPeer(c.sandbox, "kafka-3.9")
	jars.serveZooKeeper(ports[0], "secureClientPortAddress=127.0.0.1", "secureClientPort="+ports[1],
		"serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory",
		"ssl.keyStore.location=server.jks", "ssl.keyStore.password="+storePassword, "ssl.trustStore.location=clients.pem")
	conn, _, err := zk.Connect([]string{"127.0.0.1:" + ports[0]}, longestZooKeeperSession, zk.WithLogger(log.New(io.Discard, "", 0)))
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(conn.Close)
	until(c.t, javaPatience, "ZooKeeper serves", func() bool { return conn.AddAuth("digest", []byte("muster:"+userPassword)) == nil })
	until(c.t, javaPatience, "ZooKeeper serves TLS", func() bool { return listening("127.0.0.1:" + ports[1]) })
	for _, node := range nodes {
		acl := zk.WorldACL(zk.PermAll)
		if strings.HasPrefix(node[0], "/consumers") {
			acl = zk.DigestACL(zk.PermAll, "muster", userPassword)
		}
		must(c.t, func() (string, error) { return conn.Create(node[0], []byte(node[1]), 0, acl) })
	}
	return ports[1], conn
}

func listening(address string) bool {
	conn, err := net.DialTimeout("tcp", address, time.Second)
	if err == nil {
		conn.Close()
	}
	return err == nil
}
