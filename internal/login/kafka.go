package login

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/muster-io/muster/internal/base/textfile"
	"github.com/muster-io/muster/internal/kafka/client"
)

// Kafka has the flags that say how to log in to a Kafka cluster; see broker.KafkaCredentials. The
// zero value means plain TCP without a user.
type Kafka struct {
	TLS       bool
	CACert    string
	Cert, Key string

	SASL         string
	User         string
	PasswordFile string

	Config    string
	TLSVerify string
	Keytab    string
	Service   string
	TokenFile string
}

// The SASL mechanisms, by Kafka's names.
const (
	mechanismPlain    = "PLAIN"
	mechanismScram256 = "SCRAM-SHA-256"
	mechanismScram512 = "SCRAM-SHA-512"
	mechanismKerberos = "GSSAPI"
	mechanismOAuth    = "OAUTHBEARER"
)

// A setting is a value with the name by which errors call it.
type setting struct{ name, value string }

// override replaces s if the flag is given.
func (s *setting) override(flag, value string) {
	if value != "" {
		*s = setting{flag, value}
	}
}

// settings are the flags and the file together.
type settings struct {
	protocol string // the name of the setting that has chosen it; empty for flags
	useTLS   bool
	tls      tlsSettings
	sasl     saslSettings
}

type saslSettings struct {
	mechanism      setting // empty without SASL
	user, password setting
	passwordFile   string // replaces password
	delegation     bool   // user and password are a delegation token

	keytab, ticketCache, service setting

	tokenFile  setting
	endpoint   tokenEndpoint
	extensions map[string]string

	problems problems
}

// problems are the faults of some settings. They are reported together, so that one edit mends all.
type problems []error

func (p *problems) add(err error) {
	if err != nil {
		*p = append(*p, err)
	}
}

func (p *problems) addf(format string, args ...any) { p.add(fmt.Errorf(format, args...)) }

// err returns the problems on one line, or nil.
func (p problems) err() error {
	var all error
	for i, err := range p {
		if i == 0 {
			all = err
		} else {
			all = fmt.Errorf("%w; %w", all, err)
		}
	}
	return all
}

// Dialer checks the settings and their files, and returns a Dialer that uses them. Unless insecure
// is set, it sends a password or token without TLS only to loopback addresses.
func (k Kafka) Dialer(insecure bool) (d client.Dialer, err error) {
	s, err := k.read()
	if err != nil {
		return d, err
	}
	reread := k.read
	if k.isPiped() {
		reread = func() (settings, error) { return s, nil }
	}
	security := client.Security{ProtocolSetting: s.protocol, MechanismSetting: s.sasl.mechanism.name,
		TrustSetting: s.tls.trust.name, CertificateSetting: s.tls.keys.name}
	var all problems
	if s.useTLS {
		security.TLS, err = s.tls.open(func() (tlsSettings, error) {
			now, err := reread()
			return now.tls, err
		})
		all.add(err)
	}
	security.SASL, err = s.sasl.open(insecure, func() (saslSettings, error) {
		now, err := reread()
		return now.sasl, cmp.Or(err, now.sasl.problems.err())
	})
	all.add(err)
	if len(all) > 0 {
		return d, all.err()
	}
	if s.sasl.mechanism.value == mechanismPlain {
		security.SASL = &cautiousPlain{Mechanism: security.SASL, files: []string{k.Config, k.PasswordFile}, open: map[string]string{}, refusals: map[string]refusal{}}
	}
	if pairs, _ := s.tls.certificates(); s.tls.keys.given() && len(pairs) == 0 {
		security.CertificateSetting += ": " + s.tls.keys.file + " has no private key"
	}
	sendsSecret := s.sasl.mechanism.value == mechanismPlain || s.sasl.mechanism.value == mechanismOAuth
	security.LoopbackOnly = sendsSecret && !s.useTLS && !insecure
	return security.Dialer(), nil
}

// isPiped reports whether the settings can be read only once.
func (k Kafka) isPiped() bool {
	info, err := os.Stat(k.Config)
	return err == nil && !info.Mode().IsRegular()
}

// Check returns why the files are unusable now.
func (k Kafka) Check() (err error) {
	if !k.isPiped() {
		_, err = k.Dialer(true)
	}
	return err
}

// read returns the settings of the file, each of them replaced by its flag if that is given. It
// fails if the file is of no use at all; lesser problems are in the result.
func (k Kafka) read() (s settings, err error) {
	if k.Config != "" {
		if s, err = k.readProperties(); err != nil {
			return s, fmt.Errorf("--kafka-config: %w", err)
		}
	}
	flags := tlsFlags{prefix: "--kafka", on: k.TLS, caCert: k.CACert, cert: k.Cert, key: k.Key, verify: k.TLSVerify}
	s.useTLS = s.useTLS || flags.given()
	s.tls.override(flags)

	s.sasl.mechanism.override("--kafka-sasl", strings.ToUpper(k.SASL))
	s.sasl.user.override("--kafka-user", k.User)
	s.sasl.keytab.override("--kafka-keytab", k.Keytab)
	s.sasl.service.override("--kafka-service", k.Service)
	s.sasl.tokenFile.override("--kafka-token-file", k.TokenFile)
	s.sasl.passwordFile = k.PasswordFile
	k.checkSASLFlags(&s.sasl)
	return s, nil
}

// checkSASLFlags refuses the flags that the mechanism would ignore.
func (k Kafka) checkSASLFlags(s *saslSettings) {
	mechanism := s.mechanism.value
	if mechanism != mechanismKerberos && k.Keytab+k.Service != "" {
		s.problems.addf("--kafka-keytab and --kafka-service need --kafka-sasl gssapi")
	}
	if mechanism != mechanismOAuth && k.TokenFile != "" {
		s.problems.addf("--kafka-token-file needs --kafka-sasl oauthbearer")
	}
	switch hasUser := k.User+k.PasswordFile != ""; {
	case hasUser && mechanism == "":
		s.problems.add(errPasswordFlags)
	case hasUser && mechanism == mechanismOAuth:
		s.problems.addf("OAUTHBEARER takes --kafka-token-file, and not --kafka-user or --kafka-password-file")
	}
}

var errPasswordFlags = errors.New("--kafka-sasl, --kafka-user and --kafka-password-file go together: set all three or none")

// open checks s and returns its mechanism, which gets its secrets from reread. It is nil without SASL.
func (s saslSettings) open(insecure bool, reread func() (saslSettings, error)) (client.Mechanism, error) {
	if len(s.problems) > 0 {
		return nil, s.problems.err()
	}
	switch s.mechanism.value {
	case "":
		return nil, nil
	case mechanismPlain, mechanismScram256, mechanismScram512:
		return newPasswordMechanism(s, reread)
	case mechanismKerberos:
		return newKerberos(s, reread)
	case mechanismOAuth:
		return newOAuth(s, insecure, reread)
	}
	return nil, fmt.Errorf("%s %.40q: want plain, scram-sha-256, scram-sha-512, gssapi or oauthbearer", s.mechanism.name, strings.ToLower(s.mechanism.value))
}

// readPassword returns the password, which is empty if none is set.
func (s saslSettings) readPassword() (setting, error) {
	if s.passwordFile == "" {
		return s.password, nil
	}
	return readSecret(setting{"--kafka-password-file", s.passwordFile})
}

// readSecret returns the only line of a file, under the name of the file's setting.
func readSecret(file setting) (setting, error) {
	secret, err := textfile.ReadPassword(file.value)
	if err == nil && secret == "" {
		err = fmt.Errorf("%s is empty", file.value)
	}
	if err != nil {
		return setting{}, fmt.Errorf("%s: %w", file.name, err)
	}
	return setting{file.name, secret}, nil
}

// passwordMechanism is PLAIN or SCRAM.
type passwordMechanism struct {
	sasl.Mechanism
	first  saslSettings
	reread func() (saslSettings, error)
}

func newPasswordMechanism(s saslSettings, reread func() (saslSettings, error)) (client.Mechanism, error) {
	first, err := s.userAndPassword()
	if err != nil {
		return nil, err
	}
	current := lastGood(first, func() (scram.Auth, error) {
		now, err := reread()
		if err != nil {
			return scram.Auth{}, err
		}
		return now.userAndPassword()
	})
	auth := func(context.Context) (scram.Auth, error) { return current(), nil }
	m := passwordMechanism{first: s, reread: reread}
	switch s.mechanism.value {
	case mechanismScram256:
		m.Mechanism = scram.Sha256(auth)
	case mechanismScram512:
		m.Mechanism = scram.Sha512(auth)
	default:
		m.Mechanism = plain.Plain(func(ctx context.Context) (plain.Auth, error) {
			a, err := auth(ctx)
			return plain.Auth{User: a.User, Pass: a.Pass}, err
		})
	}
	return m, nil
}

func (s saslSettings) userAndPassword() (scram.Auth, error) {
	password, err := s.readPassword()
	switch {
	case err != nil:
	case s.user.value != "" && password.value != "":
	case s.mechanism.name == "--kafka-sasl":
		err = errPasswordFlags
	default:
		err = fmt.Errorf("%s is %s, which needs username and password in sasl.jaas.config, or --kafka-user and --kafka-password-file", s.mechanism.name, s.mechanism.value)
	}
	return scram.Auth{User: s.user.value, Pass: password.value, IsToken: s.delegation}, err
}

func (m passwordMechanism) Refused() string {
	s, err := m.reread()
	if err != nil {
		s = m.first
	}
	names := s.password.name
	if s.passwordFile != "" {
		names = "--kafka-password-file"
	}
	if s.user.name != names {
		names = s.user.name + " and " + names
	}
	return fmt.Sprintf("the password of user %q; check %s", s.user.value, names)
}
