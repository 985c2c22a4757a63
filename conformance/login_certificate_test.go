package conformance

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
)

// An issuer is an authority that makes certificates for 127.0.0.1.
type issuer struct {
	files *peer
	pair  tls.Certificate
	file  string // its certificate
}

func newIssuer(b *sandbox) *issuer {
	b.t.Helper()
	cert, key := selfSigned(b.t, "authority")
	files := &peer{sandbox: b}
	return &issuer{files, must(b.t, func() (tls.Certificate, error) { return tls.X509KeyPair([]byte(cert), []byte(key)) }), files.file(rand.Text()+".pem", cert)}
}

// issue returns a file with a key and its certificate, and the certificate as PEM.
func (a *issuer) issue(subject pkix.RDNSequence) (file, cert string) {
	t, parent := a.files.t, a.pair.Leaf
	t.Helper()
	key := must(t, func() (*ecdsa.PrivateKey, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) })
	template := &x509.Certificate{RawSubject: must(t, func() ([]byte, error) { return asn1.Marshal(subject) }),
		IPAddresses: parent.IPAddresses, NotBefore: parent.NotBefore, NotAfter: parent.NotAfter}
	der := must(t, func() ([]byte, error) {
		return x509.CreateCertificate(rand.Reader, template, parent, key.Public(), a.pair.PrivateKey)
	})
	keyDER := must(t, func() ([]byte, error) { return x509.MarshalPKCS8PrivateKey(key) })
	cert = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	return a.files.file(rand.Text()+".pem", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})), cert), cert
}

var attributeTypes = map[any]asn1.ObjectIdentifier{
	"CN": {2, 5, 4, 3}, "surname": {2, 5, 4, 4}, "serialNumber": {2, 5, 4, 5}, "C": {2, 5, 4, 6}, "L": {2, 5, 4, 7}, "ST": {2, 5, 4, 8},
	"STREET": {2, 5, 4, 9}, "O": {2, 5, 4, 10}, "OU": {2, 5, 4, 11}, "postalCode": {2, 5, 4, 17}, "emailAddress": {1, 2, 840, 113549, 1, 9, 1},
	"UID": {0, 9, 2342, 19200300, 100, 1, 1}, "DC": {0, 9, 2342, 19200300, 100, 1, 25},
}

// subjectOf takes pairs of type and value, in the order of the certificate.
func subjectOf(pairs ...any) (subject pkix.RDNSequence) {
	for pair := range slices.Chunk(pairs, 2) {
		subject = append(subject, pkix.RelativeDistinguishedNameSET{{Type: attributeTypes[pair[0]], Value: pair[1]}})
	}
	return subject
}

// clientSubjects has no BMPString, and no TeletexString beyond ASCII, because Java 17 garbles them.
func clientSubjects() []pkix.RDNSequence {
	as := func(tag int, text string) asn1.RawValue { return asn1.RawValue{Tag: tag, Bytes: []byte(text)} }
	return []pkix.RDNSequence{
		subjectOf("DC", as(asn1.TagIA5String, "org"), "DC", as(asn1.TagIA5String, "example"), "O", "Shop, Inc.", "OU", "billing", "OU", "east",
			"CN", "Doe, Carol", "emailAddress", as(asn1.TagIA5String, "carol@example.org")),
		subjectOf("O", "shop", "CN", "carol"),
		subjectOf("CN", "carol", "O", "shop"),
		subjectOf("CN", "carol,O=shop"),
		subjectOf("C", "DE", "ST", "Bayern", "L", "München", "STREET", "Straße 1", "postalCode", "80331", "UID", "c1", "surname", "Doe", "serialNumber", "7"),
		subjectOf("O", "#1 #2", "OU", "  padded  twice  ", "CN", `a+b="c"\<d>;*`),
		subjectOf("O", "", "CN", "日本 🙂"),
		{slices.Concat(subjectOf("CN", "carol", "UID", "c1", "OU", "x")...)},
		subjectOf("CN", as(asn1.TagT61String, "teletex")),
	}
}

// A certificate has the rights of the name that Java gives its subject, and no others. Java and
// kcat read in a group and write with one.
func TestLoginWithCertificate(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	g := startGuarded(newCluster(newSandbox(t)))
	var logins []login
	var certs []byte
	for _, subject := range clientSubjects() {
		file, cert := g.ca.issue(subject)
		logins, certs = append(logins, login{Address: g.mtls, Authority: g.ca.file, Certificate: file}), append(certs, cert...)
	}
	names := strings.Split(string(g.feed(certs, javaForLogins(&outside{sandbox: g.sandbox}).java("Subjects")...)), "\n")
	g.allowCopying(names[0])
	for i := range logins {
		g.createTopic(fmt.Sprint("own-", i))
		g.tool("acls", "create", "--user", names[i], "--operation", "describe", "--topic", fmt.Sprint("own-", i))
	}
	g.createUser("last", "last-secret") // waits for the ACLs
	for i, l := range logins {
		topics, err := kadm.NewClient(g.connect(l)).ListTopics(t.Context())
		if err != nil || !slices.Equal(topics.Names(), []string{fmt.Sprint("own-", i)}) {
			t.Errorf("%q sees the topics %v, want own-%d; error %v", names[i], topics.Names(), i, err)
		}
	}

	const count = 30
	g.createTopic("source")
	g.supply(0, count)
	stranger := logins[0]
	stranger.Certificate, _ = newIssuer(g.sandbox).issue(clientSubjects()[0])
	for _, c := range []copier{javaCopier, kcatCopier} {
		g.checkCopy(g.startCopier(c, g.newJob(c.name, logins[0], count)))
	}
	for _, c := range inTurn(1, []copier{javaCopier, kcatCopier}) {
		g.checkRefusal(g.startCopier(c, g.newJob(c.name+"-other", logins[1], count)), c.says.topic+"|"+c.says.group)
		g.checkRefusal(g.startCopier(c, g.newJob(c.name+"-stranger", stranger, count)), "SslAuthenticationException|alert unknown ca")
	}
	g.terminate()
}
