package login

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/base/textfile"
)

const maxTextBytes, maxTextLines = 1 << 20, 100_000

// needless matches the properties that change nothing about who logs in, or whom a client trusts:
// timers of Java's own threads, and settings of brokers that are often copied into a client's file.
var needless = regexp.MustCompile(`^(ssl\.(provider|keymanager\.algorithm|trustmanager\.algorithm|secure\.random\.implementation|client\.auth|principal\.mapping\.rules)` +
	`|sasl\.kerberos\.(kinit\.cmd|min\.time\.before\.relogin|ticket\.renew\..*|principal\.to\.local\.rules)` +
	`|sasl\.login\.(refresh\..*|retry\..*|connect\.timeout\.ms|read\.timeout\.ms)` +
	`|sasl\.oauthbearer\.(scope\.claim\.name|sub\.claim\.name|clock\.skew\.seconds|expected\..*|jwks\..*)` +
	`|sasl\.(enabled\.mechanisms|mechanism\.(inter\.broker|controller)\.protocol|server\..*)|security\.inter\.broker\.protocol)$`)

// entries are the properties of a file, or the options of its JAAS line. Each is removed when it is
// used, so what remains is what cannot be honoured.
type entries struct {
	values map[string]string
	place  string // for errors, such as "client.properties"
}

func (e entries) take(key string) setting {
	value := e.values[key]
	delete(e.values, key)
	return setting{key + " in " + e.place, value}
}

// javaOnly matches the properties that make Java log in in a way that Muster lacks.
var javaOnly = regexp.MustCompile(`\.class$|^security\.providers$|^sasl\.oauthbearer\.assertion\.`)

// refuseRest names the remaining keys with one of the prefixes. Java ignores those that it does not know,
// such as librdkafka's. So they pass if the settings are complete without them, and nothing else is wrong.
func (e entries) refuseRest(p *problems, complete bool, prefixes ...string) {
	var keys []string
	for _, key := range slices.Sorted(maps.Keys(e.values)) {
		concerned := slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
		if concerned && e.values[key] != "" && !needless.MatchString(key) {
			keys = append(keys, safetext.Name(key))
		}
	}
	harmless := complete && len(*p) == 0 && !slices.ContainsFunc(keys, javaOnly.MatchString)
	if len(keys) > 0 && !harmless {
		p.addf("cannot honour %s in %s", safetext.List(keys, 50), e.place)
	}
}

// readText returns a text file with LF as its line end. One that is not UTF-8 is in Latin-1, which
// is what Java expects of properties.
func readText(name string) (string, error) {
	data, err := textfile.Read(name, maxTextBytes)
	if err == nil {
		data, err = textfile.Decode(data)
	}
	if err == nil && bytes.Count(data, []byte("\n")) > maxTextLines { // each line costs memory of its own
		return "", fmt.Errorf("%s has more than %d lines", name, maxTextLines)
	}
	if err != nil || utf8.Valid(data) {
		return string(data), err
	}
	runes := make([]rune, len(data))
	for i, b := range data {
		runes[i] = rune(b)
	}
	return string(runes), nil
}

// spaceAfterBackslash is invisible in an editor, and would end a continued line.
var spaceAfterBackslash = regexp.MustCompile(`(?m)\\[ \t]+$`)

func readEntries(name string) (entries, error) {
	text, err := readText(name)
	if err != nil {
		return entries{}, err
	}
	e := entries{values: map[string]string{}, place: name}
	for _, p := range textfile.Properties(spaceAfterBackslash.ReplaceAllString(text, `\`), func(_, _ textfile.Property) bool { return false }) {
		key, keyErr := textfile.Unescape(p.Key)
		value, err := textfile.Unescape(p.Value)
		if err = cmp.Or(keyErr, err); err != nil {
			return entries{}, fmt.Errorf("%s, line %d: %w", name, p.Line, err)
		}
		e.values[key] = strings.TrimSpace(value) // as Kafka does, also for passwords
	}
	return e, nil
}

var namesTrust = regexp.MustCompile(`^ssl\.(ca\.|tru\w*store)`)

// readProperties reads the file as a Java client would. It skips the parts that the protocol does
// not use, and those that the flags replace.
func (k Kafka) readProperties() (s settings, err error) {
	e, err := readEntries(k.Config)
	if err != nil {
		return s, err
	}
	protocol := e.take("security.protocol")
	s.protocol = protocol.name
	useSASL := false
	switch strings.ToUpper(protocol.value) {
	case "":
		if err := e.checkPlain(); err != nil {
			return s, err
		}
	case "PLAINTEXT":
	case "SSL":
		s.useTLS = true
	case "SASL_PLAINTEXT":
		useSASL = true
	case "SASL_SSL":
		s.useTLS = true
		useSASL = true
	default:
		return s, fmt.Errorf("%s is %.40q: want PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL", protocol.name, protocol.value)
	}
	var tlsProblems, saslProblems problems
	if s.useTLS {
		e.refuseVariables(&tlsProblems, "ssl.")
		s.tls = e.takeTLS()
		s.tls.problems = append(tlsProblems, s.tls.problems...)
		// A trust store under a wrong name must not give way to the system's authorities.
		lostTrust := !s.tls.trust.given() && slices.ContainsFunc(slices.Collect(maps.Keys(e.values)), namesTrust.MatchString)
		e.refuseRest(&s.tls.problems, !lostTrust, "ssl.", "security.")
	}
	if useSASL && k.SASL == "" {
		e.refuseVariables(&saslProblems, "sasl.")
		s.sasl = e.takeSASL(k.TokenFile != "")
		s.sasl.problems = append(saslProblems, s.sasl.problems...)
	}
	return s, nil
}

// checkPlain fails unless a file without security.protocol is meant for a plain listener.
func (e entries) checkPlain() error {
	_, isClients := e.values["bootstrap.servers"]
	for key := range e.values {
		isClients = isClients && !strings.HasPrefix(key, "ssl.") && !strings.HasPrefix(key, "sasl.")
	}
	if !isClients {
		return fmt.Errorf("%s has no security.protocol: want a Java client's properties, with PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL", e.place)
	}
	return nil
}

var variable = regexp.MustCompile(`\$\{[^}]*:[^}]*\}`)

// refuseVariables names the values that Java would get from its config.providers.
func (e entries) refuseVariables(p *problems, prefix string) {
	for _, key := range slices.Sorted(maps.Keys(e.values)) {
		if e.values["config.providers"] != "" && strings.HasPrefix(key, prefix) && variable.MatchString(e.values[key]) {
			p.addf("cannot honour the variable of config.providers in %s in %s: write its value there", safetext.Name(key), e.place)
		}
	}
}

func (e entries) takeTLS() (s tlsSettings) {
	s.trust = e.takeStore(&s.problems, "ssl.truststore", "certificates")
	s.keys = e.takeStore(&s.problems, "ssl.keystore", "key", "certificate.chain")
	s.keys.keyPassword = e.take("ssl.key.password").value

	const identification = "ssl.endpoint.identification.algorithm"
	_, given := e.values[identification]
	switch algorithm := e.take(identification); {
	case given && algorithm.value == "":
		s.verify = verifyChain
	case given && !strings.EqualFold(algorithm.value, "https"):
		s.problems.addf("%s is %.40q: want https, or nothing after the = to skip the check of the host", algorithm.name, algorithm.value)
	}
	s.limitVersions(e.take("ssl.protocol"), e.take("ssl.enabled.protocols"))
	s.limitSuites(e.take("ssl.cipher.suites"))
	return s
}

// takeStore reads the properties of a store. inline has the keys that may hold it as PEM.
func (e entries) takeStore(p *problems, prefix string, inline ...string) store {
	location := e.take(prefix + ".location")
	s := store{name: location.name, file: location.value, password: e.take(prefix + ".password")}
	s.password.name = prefix + ".password" // errors begin with the file's name
	for _, key := range inline {
		if text := e.take(prefix + "." + key); text.value != "" {
			if s.pem == "" {
				s.name = text.name
			}
			s.pem += text.value + "\n"
		}
	}
	if s.file != "" && s.pem != "" {
		p.addf("%s and %s exclude each other", location.name, s.name)
	}
	if kind := e.take(prefix + ".type"); !slices.Contains([]string{"", "JKS", "PKCS12", "PEM"}, strings.ToUpper(kind.value)) {
		p.addf("cannot honour %s, which is %.40q: want JKS, PKCS12 or PEM", kind.name, kind.value)
	}
	return s
}

func splitList(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == ',' || r == ' ' || r == '\t' })
}

func (s *tlsSettings) limitVersions(newest, enabled setting) {
	switch newest.value {
	case "", "TLS", "SSL", "TLSv1.3":
	case "TLSv1.2":
		s.no13 = true
	default:
		s.problems.addf("cannot honour %s, which is %.40q: want TLSv1.2 or TLSv1.3", newest.name, newest.value)
	}
	if list := splitList(enabled.value); len(list) > 0 {
		s.no12 = !slices.Contains(list, "TLSv1.2")
		s.no13 = !slices.Contains(list, "TLSv1.3") || s.no13 && !s.no12
		if s.no12 && s.no13 {
			s.problems.addf("cannot honour %s: want TLSv1.2 or TLSv1.3 in it", enabled.name)
		}
	}
}

func (s *tlsSettings) limitSuites(suites setting) {
	names := splitList(suites.value)
	if len(names) == 0 {
		return
	}
	has12, has13 := false, false
	for _, suite := range tls.CipherSuites() {
		if slices.Contains(names, suite.Name) {
			s.suites = append(s.suites, suite.ID)
			has12 = has12 || !s.no12 && slices.Contains(suite.SupportedVersions, tls.VersionTLS12)
			has13 = has13 || !s.no13 && slices.Contains(suite.SupportedVersions, tls.VersionTLS13)
		}
	}
	s.no12, s.no13 = !has12, !has13
	if !has12 && !has13 {
		s.problems.addf("cannot honour %s: want a suite of TLS 1.3 in it, or one of TLS 1.2 with ECDHE", suites.name)
	}
}

// loginModules has the end of the class name of each mechanism's JAAS module. Shaded jars change
// the beginning.
var loginModules = map[string]string{
	mechanismPlain:    ".PlainLoginModule",
	mechanismScram256: ".ScramLoginModule",
	mechanismScram512: ".ScramLoginModule",
	mechanismKerberos: ".Krb5LoginModule",
	mechanismOAuth:    ".OAuthBearerLoginModule",
}

var passwordModule = regexp.MustCompile(`\.(Plain|Scram)LoginModule$`)

// takeSASL reads the properties of SASL. hasToken says that a flag replaces the source of tokens.
func (e entries) takeSASL(hasToken bool) (s saslSettings) {
	s.mechanism = e.take("sasl.mechanism")
	if s.mechanism.value == "" {
		s.mechanism = setting{"the default of " + s.mechanism.name, mechanismKerberos}
	}
	s.mechanism.value = strings.ToUpper(s.mechanism.value)
	wantedModule, known := loginModules[s.mechanism.value]
	if !known {
		s.problems.addf("cannot honour %s, which is %.40q: want PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, GSSAPI or OAUTHBEARER", s.mechanism.name, s.mechanism.value)
	}
	line := e.take("sasl.jaas.config")
	module, values, err := parseJAAS(line.value)
	options := entries{values, line.name}
	bothTakePasswords := passwordModule.MatchString(module) && passwordModule.MatchString(wantedModule)
	switch {
	case err != nil:
		s.problems.addf("%s: %w", line.name, err)
	case known && module != "" && !strings.HasSuffix(module, wantedModule) && !bothTakePasswords:
		s.problems.addf("cannot honour the class %s of %s: %s is %s, which wants Kafka's %s", module, line.name, s.mechanism.name, s.mechanism.value, wantedModule[1:])
		clear(options.values)
	}

	s.service = e.take("sasl.kerberos.service.name")
	switch s.mechanism.value {
	case mechanismKerberos:
		s.takeKerberos(options)
	case mechanismOAuth:
		s.takeOAuth(e, options, hasToken)
	default:
		s.user, s.password = options.take("username"), options.take("password")
		s.user.name, s.password.name = line.name, line.name
		s.delegation = strings.EqualFold(options.take("tokenauth").value, "true")
	}
	if s.mechanism.value != mechanismOAuth {
		maps.DeleteFunc(e.values, func(key, _ string) bool { return strings.HasPrefix(key, "sasl.oauthbearer.") })
	}
	e.refuseRest(&s.problems, module != "", "sasl.")
	for _, option := range []string{"debug", "serviceName"} { // Java ignores them where they have no meaning
		options.take(option)
	}
	maps.DeleteFunc(options.values, func(key, _ string) bool { return strings.HasPrefix(key, "user_") }) // a broker's list of users
	options.refuseRest(&s.problems, s.password.value+s.keytab.value+s.endpoint.secret != "", "")
	return s
}

func (s *saslSettings) takeKerberos(options entries) {
	s.user = options.take("principal")
	if service := options.take("serviceName"); service.value != "" {
		if s.service.value != "" && s.service.value != service.value {
			s.problems.addf("%s and %s differ", s.service.name, service.name)
		}
		s.service = service
	}
	keytab, cache := options.take("keyTab"), options.take("ticketCache")
	if !strings.EqualFold(options.take("useKeyTab").value, "false") {
		s.keytab = setting{keytab.name, withoutFileScheme(keytab.value)}
	}
	s.ticketCache = cache
	for _, option := range []string{"useTicketCache", "storeKey", "doNotPrompt", "renewTGT", "renewTicket", "refreshKrb5Config", "isInitiator", "client",
		"useFirstPass", "tryFirstPass", "storePass", "clearPass"} {
		options.take(option)
	}
}

// withoutFileScheme returns the path of a file: URL, and any other text as it is.
func withoutFileScheme(text string) string {
	if u, err := url.Parse(text); err == nil && u.Scheme == "file" {
		return cmp.Or(u.Path, u.Opaque)
	}
	return text
}

// builtInRetriever matches Kafka's classes that read a token from a file, or ask for one with a client's id and secret.
var builtInRetriever = regexp.MustCompile(`kafka\.common\.security\.oauthbearer\.((secured\.)?OAuthBearerLoginCallbackHandler|(Default|ClientCredentials|File)JwtRetriever)$`)

func (s *saslSettings) takeOAuth(e, options entries, hasToken bool) {
	s.extensions = map[string]string{}
	for key := range options.values {
		if name, ok := strings.CutPrefix(key, "extension_"); ok {
			s.extensions[name] = options.take(key).value
		}
	}
	for _, key := range []string{"sasl.login.callback.handler.class", "sasl.oauthbearer.jwt.retriever.class"} {
		if class := e.take(key); class.value != "" && !builtInRetriever.MatchString(class.value) && !hasToken {
			s.problems.addf("cannot honour %s, which is Java code: let a program write the token to a file, and name that with --kafka-token-file", class.name)
		}
	}
	if hasToken {
		clear(options.values)
		maps.DeleteFunc(e.values, func(key, _ string) bool { return strings.HasPrefix(key, "sasl.oauthbearer.") })
		return
	}
	either := func(property, option string) string {
		return cmp.Or(e.take("sasl.oauthbearer."+property).value, options.take(option).value)
	}
	s.endpoint = tokenEndpoint{
		url:      e.take("sasl.oauthbearer.token.endpoint.url"),
		clientID: either("client.credentials.client.id", "clientId"),
		secret:   either("client.credentials.client.secret", "clientSecret"),
		scope:    either("scope", "scope"),
		escape:   strings.EqualFold(e.take("sasl.oauthbearer.header.urlencode").value, "true"),
		tls:      options.takeTLS(),
	}
	if path := withoutFileScheme(s.endpoint.url.value); path != s.endpoint.url.value {
		s.tokenFile = setting{s.endpoint.url.name, path}
	}
}
