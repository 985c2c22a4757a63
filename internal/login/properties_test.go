package login

import (
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"
)

func file(t testing.TB, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	rewrite(t, name, text)
	return name
}

func rewrite(t testing.TB, name, text string) {
	t.Helper()
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// wantError requires one line with all the texts, and without the word that marks the tests' secrets.
func wantError(t *testing.T, err error, texts ...string) {
	t.Helper()
	if err == nil {
		t.Fatalf("no error, want %q", texts)
	}
	for _, text := range texts {
		if !strings.Contains(err.Error(), text) {
			t.Errorf("the error lacks %q: %v", text, err)
		}
	}
	if strings.Contains(err.Error(), "hush") || strings.Contains(err.Error(), "\n") {
		t.Errorf("the error has a secret or several lines: %v", err)
	}
}

const (
	plainModule = "org.apache.kafka.common.security.plain.PlainLoginModule required "
	saslPlain   = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config="
)

func TestPropertiesAsPeopleSaveThem(t *testing.T) {
	const sample = saslPlain + plainModule + `username="ann" password="é =#;/*x";` + "\n"
	inUTF16 := []byte{0xff, 0xfe}
	for _, unit := range utf16.Encode([]rune(sample)) {
		inUTF16 = append(inUTF16, byte(unit), byte(unit>>8))
	}
	severalLines := strings.NewReplacer(" user", " \\\n    user", " pass", " \\\n\tpass").Replace(sample)
	for name, text := range map[string]string{
		"as it is":                 sample,
		"byte order mark":          "\ufeff" + sample,
		"UTF-16":                   string(inUTF16),
		"Latin-1":                  strings.ReplaceAll(sample, "é", "\xe9"),
		"escape":                   strings.ReplaceAll(sample, "é", `\u00e9`),
		"octal escape of JAAS":     strings.ReplaceAll(sample, "é", `\\351`),
		"several lines":            severalLines,
		"CRLF":                     strings.ReplaceAll(severalLines, "\n", "\r\n"),
		"CR":                       strings.ReplaceAll(severalLines, "\n", "\r"),
		"spaces at the line ends":  strings.ReplaceAll(severalLines, "\n", "  \n"),
		"single quotes":            strings.ReplaceAll(sample, `"`, "'"),
		"a word without quotes":    strings.ReplaceAll(sample, `"ann"`, "ann"),
		"spaces around the signs":  strings.NewReplacer("l=", "l = ", "m=", "m : ", "name=", "name = ", `x";`, `x" ;`).Replace(sample),
		"lower case":               strings.NewReplacer("SASL_PLAINTEXT", "sasl_plaintext", "=PLAIN\n", "=plain\n").Replace(sample),
		"as Java stores it":        strings.ReplaceAll(sample, `="`, `\="`),
		"comments":                 "# a\n! b\n\n" + strings.Replace(sample, "required", "required /* c */", 1),
		"the module of SCRAM":      strings.Replace(sample, "plain.Plain", "scram.Scram", 1),
		"shared with librdkafka":   sample + "sasl.username=bob\nsasl.password=x\nsasl.mechanisms=PLAIN\n",
		"an unknown option":        strings.Replace(sample, "required", "required metadataServerUrls=x", 1),
		"shaded class":             strings.Replace(sample, "org.", "shaded.org.", 1),
		"the last value counts":    "sasl.mechanism=GSSAPI\n" + sample,
		"what is not about logins": sample + "group.id=g\nssl.provider=unused\nsasl.kerberos.service.name=kafka\nsasl.login.refresh.window.factor=0.8\nsasl.login.class=\n",
	} {
		s, err := Kafka{Config: file(t, text)}.read()
		auth, authErr := s.sasl.userAndPassword()
		if err != nil || authErr != nil || s.sasl.problems != nil || s.useTLS || s.sasl.mechanism.value != "PLAIN" || auth.User != "ann" || auth.Pass != "é =#;/*x" {
			t.Errorf("%s: user %q and password %q; errors %v, %v, %v", name, auth.User, auth.Pass, err, authErr, s.sasl.problems)
		}
	}
}

func TestAllThatCannotBeHonouredIsNamedAtOnce(t *testing.T) {
	_, err := Kafka{Config: file(t, `security.protocol=SASL_SSL
config.providers=file
ssl.keystore.type=PKCS11
ssl.keystore.password=${file:/etc/hush:password}
ssl.engine.factory.class=com.example.Engine
ssl.truststore.pasword=hush
ssl.enabled.protocols=TLSv1,TLSv1.1
sasl.mechanism=OAUTHBEARER
sasl.login.callback.handler.class=com.example.Handler
sasl.client.callback.handler.class=com.example.Handler
sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required oauth.client.secret="hush";
`)}.Dialer(false)
	wantError(t, err, "ssl.keystore.type", "config.providers in ssl.keystore.password", "ssl.engine.factory.class", "ssl.truststore.pasword", "ssl.enabled.protocols",
		"sasl.login.callback.handler.class", "--kafka-token-file", "sasl.client.callback.handler.class", "oauth.client.secret")
}

func TestWrongProperties(t *testing.T) {
	for want, text := range map[string]string{
		"has no security.protocol":          "bootstrap.servers=k:9093\nssl.truststore.password=hush",
		"want a Java client's properties":   "KafkaClient { " + plainModule + `password="hush"; };`,
		`is "TLS": want PLAINTEXT`:          "security.protocol=TLS",
		"line 2: ":                          "security.protocol=SSL\nssl.keystore.location=C:\\users\\hush",
		`"AWS_MSK_IAM"`:                     "security.protocol=SASL_SSL\nsasl.mechanism=AWS_MSK_IAM",
		"needs username and password":       saslPlain,
		"must end with a backslash":         saslPlain + plainModule + "\n username=\"ann\"\n password=\"hush\";",
		"straight quotes":                   saslPlain + plainModule + "username=“ann” password=“hush”;",
		"option 3 is not":                   saslPlain + plainModule + `username="ann" password="a"hush";`,
		"without quotes around it all":      saslPlain + `"` + plainModule + `password='hush';"`,
		"want one login module":             saslPlain + plainModule + `username="ann"; password="hush";`,
		"wants Kafka's PlainLoginModule":    saslPlain + `com.example.Vault required token="hush";`,
		"the default of sasl.mechanism":     "security.protocol=SASL_SSL\nsasl.jaas.config=" + plainModule + `password="hush";`,
		"cannot honour ssl.ca.location":     "security.protocol=SSL\nssl.ca.location=ca.pem",
		"cannot honour sasl.mechanisms":     "security.protocol=SASL_SSL\nsasl.mechanisms=PLAIN",
		"cannot honour sasl.login.class":    saslPlain + plainModule + "username=ann password=hush;\nsasl.login.class=x",
		"exclude each other":                "security.protocol=SSL\nssl.keystore.location=a\nssl.keystore.key=hush",
		"want https, or nothing":            "security.protocol=SSL\nssl.endpoint.identification.algorithm=none",
		"cannot honour ssl.cipher.suites":   "security.protocol=SSL\nssl.cipher.suites=TLS_DHE_DSS_WITH_AES_128_CBC_SHA",
		"OAUTHBEARER needs --kafka-token-f": "security.protocol=SASL_SSL\nsasl.mechanism=OAUTHBEARER",
		"more than 100000 lines":            strings.Repeat("a\n", maxTextLines+1),
		"is larger than":                    strings.Repeat("#", maxTextBytes+1),
	} {
		t.Run(want, func(t *testing.T) {
			_, err := Kafka{Config: file(t, text)}.Dialer(false)
			wantError(t, err, want)
		})
	}
}

func TestFlagsThatWouldBeIgnored(t *testing.T) {
	for want, flags := range map[string]Kafka{
		"need --kafka-sasl gssapi":        {Keytab: "k"},
		"needs --kafka-sasl oauthbearer":  {TokenFile: "t"},
		"and not --kafka-user":            {SASL: "oauthbearer", User: "ann"},
		"want full, common-name or chain": {TLSVerify: "none"},
	} {
		_, err := flags.Dialer(false)
		wantError(t, err, want)
	}
}

func TestVersionsAndSuites(t *testing.T) {
	for line, want := range map[string][2]uint16{
		"":                                      {tls.VersionTLS12, 0},
		"ssl.protocol=TLSv1.2":                  {tls.VersionTLS12, tls.VersionTLS12},
		"ssl.enabled.protocols=TLSv1.2,TLSv1.1": {tls.VersionTLS12, tls.VersionTLS12},
		"ssl.enabled.protocols=TLSv1.3":         {tls.VersionTLS13, 0},
		"ssl.cipher.suites=TLS_AES_256_GCM_SHA384":                   {tls.VersionTLS13, 0},
		"ssl.cipher.suites=X, TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": {tls.VersionTLS12, tls.VersionTLS12},
	} {
		s, _ := Kafka{Config: file(t, "security.protocol=SSL\n"+line)}.read()
		config, err := s.tls.open(nil)
		if err != nil {
			t.Fatal(err)
		}
		if c := config("kafka"); [2]uint16{c.MinVersion, c.MaxVersion} != want {
			t.Errorf("%s: versions %x to %x, want %x", line, c.MinVersion, c.MaxVersion, want)
		}
	}
}

func TestKrb5Conf(t *testing.T) {
	dir := t.TempDir()
	rewrite(t, filepath.Join(dir, "realm"), "[libdefaults]\ndefault_realm = A.TEST\n[realms]\nA.TEST = {\nkdc = one.test\n}\n")
	rewrite(t, filepath.Join(dir, "realm.rpmsave"), "[realms]\nA.TEST = {\nkdc = old.test\n}\n")
	main := file(t, "\ufeffincludedir "+dir+"\r\n"+`
[libdefaults]
	default_realm = LATER.TEST
	dns_lookup_kdc = false # comment
[realms]
	A.TEST =
	{
		auth_to_local_names = {
			kdc = nobody
		}
		kdc = [::1]:750
	}
[domain_realm]
	.Example.test = A.TEST
`)
	t.Setenv("KRB5_CONFIG", filepath.Join(dir, "missing")+string(filepath.ListSeparator)+main)
	c, err := readKrb5Conf()
	if err != nil {
		t.Fatal(err)
	}
	if c.LibDefaults.DefaultRealm != "A.TEST" || c.LibDefaults.DNSLookupKDC || c.ResolveRealm("kafka.example.test") != "A.TEST" ||
		len(c.Realms) != 1 || !slices.Equal(c.Realms[0].KDC, []string{"one.test:88", "[::1]:750"}) {
		t.Errorf("got %+v", c)
	}
	rewrite(t, main, "include "+main)
	_, err = readKrb5Conf()
	wantError(t, err, "files are included")
}

func TestZooKeeperAuthFile(t *testing.T) {
	for _, text := range []string{"ann:a:b", "\ufeffann:a:b\r\n", "digest:ann:a:b\n"} {
		if got, err := (ZooKeeper{AuthFile: file(t, text)}).readDigest(); got != "ann:a:b" {
			t.Errorf("%q: got %q, %v", text, got, err)
		}
	}
	for _, text := range []string{"hush", ":hush", "ann:hush\nbob:hush"} {
		_, err := ZooKeeper{AuthFile: file(t, text), Cert: "alone"}.Login()
		wantError(t, err, "USER:PASSWORD", "--zookeeper-cert and --zookeeper-key go together")
	}
}

// Any password comes back from a JAAS line, and no line panics.
func FuzzJAAS(f *testing.F) {
	f.Add(`a"b\c'; /* d`)
	f.Add(plainModule + `a="\101" b=c;`)
	f.Fuzz(func(t *testing.T, text string) {
		parseJAAS(text)
		text = strings.ToValidUTF8(text, "")
		quoted := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`).Replace(text)
		_, options, err := parseJAAS(fmt.Sprintf(`Module required password="%s";`, quoted))
		if err != nil || !reflect.DeepEqual(options, map[string]string{"password": text}) {
			t.Errorf("got %q, %v", options, err)
		}
	})
}
