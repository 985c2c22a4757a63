package login

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	krb5 "github.com/jcmturner/gokrb5/v8/client"
	"github.com/jcmturner/gokrb5/v8/config"
	"github.com/jcmturner/gokrb5/v8/credentials"
	"github.com/jcmturner/gokrb5/v8/iana/errorcode"
	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
	"github.com/jcmturner/gokrb5/v8/iana/nametype"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/kerberos"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
)

// lookupLimit bounds the search for a broker's full name.
const lookupLimit = 2 * time.Second

// aesTypes are the types of session keys that franz-go's mechanism can use, the preferred one first.
func aesTypes() []int32 {
	return []int32{etypeID.AES256_CTS_HMAC_SHA1_96, etypeID.AES128_CTS_HMAC_SHA1_96, etypeID.AES256_CTS_HMAC_SHA384_192, etypeID.AES128_CTS_HMAC_SHA256_128}
}

// kerberosMechanism is GSSAPI. It gets each ticket by a new login, and does not use the library's
// renewal, which shares its state without locks, and uses a ticket up to its last moment.
type kerberosMechanism struct {
	principal, service string
	reread             func() (saslSettings, error)

	kdcs kdcs

	loggingIn sync.Mutex // so that many brokers cause only one login with a wrong key
	wrongKey  refusal

	mu      sync.Mutex
	tickets map[string]*renewal[brokerTicket] // by the broker's host
}

// A brokerTicket is a ticket for one broker, in a client that never has to ask the KDC.
type brokerTicket struct {
	holder *krb5.Client
	host   string // as in the broker's principal
}

func newKerberos(s saslSettings, reread func() (saslSettings, error)) (client.Mechanism, error) {
	id, err := s.readIdentity()
	if err != nil {
		return nil, err
	}
	id.client.Destroy()
	return &kerberosMechanism{principal: id.principal, service: cmp.Or(s.service.value, "kafka"), reread: reread, tickets: map[string]*renewal[brokerTicket]{}}, nil
}

func (*kerberosMechanism) Name() string { return mechanismKerberos }

func (m *kerberosMechanism) Authenticate(ctx context.Context, address string) (sasl.Session, []byte, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, nil, err
	}
	m.mu.Lock()
	if m.tickets[host] == nil {
		m.tickets[host] = &renewal[brokerTicket]{fetch: func() (brokerTicket, time.Time, error) { return m.fetch(host) }}
	}
	renewed := m.tickets[host]
	m.mu.Unlock()
	ticket, err := renewed.get(ctx)
	if err != nil {
		return nil, nil, err
	}
	return kerberos.Auth{Client: ticket.holder, Service: m.service}.AsMechanism().Authenticate(ctx, net.JoinHostPort(ticket.host, port))
}

func (m *kerberosMechanism) Refused() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, ticket := range m.tickets {
		ticket.drop()
	}
	return fmt.Sprintf("the Kerberos ticket of %s for service %q; check the service's name, the clocks, and the broker's keytab and sasl.kerberos.principal.to.local.rules", m.principal, m.service)
}

func (m *kerberosMechanism) fetch(host string) (t brokerTicket, expires time.Time, err error) {
	s, err := m.reread()
	if err != nil {
		return t, expires, err
	}
	id, err := s.readIdentity()
	if err != nil {
		return t, expires, fmt.Errorf("%w: %w", client.ErrRefused, err)
	}
	id.kdcs = &m.kdcs
	granting, err := m.grantingTicket(id, stampOf(s.keytab.value, s.passwordFile)+id.principal)
	if err != nil {
		return t, expires, err
	}
	t.host = principalHost(host)
	ticket, err := id.findTicket(m.service, t.host, granting)
	if err != nil {
		return t, expires, err
	}
	cache := &credentials.CCache{Credentials: []*credentials.Credential{granting, ticket}}
	cache.DefaultPrincipal.Realm, cache.DefaultPrincipal.PrincipalName = id.realm, id.client.Credentials.CName()
	t.holder, err = krb5.NewFromCCache(cache, id.client.Config)
	return t, ticket.EndTime, err
}

func (m *kerberosMechanism) grantingTicket(id identity, stamp string) (*credentials.Credential, error) {
	if id.cached != nil {
		return id.cached, nil
	}
	m.loggingIn.Lock()
	defer m.loggingIn.Unlock()
	if err := m.wrongKey.check(stamp); err != nil {
		return nil, err
	}
	ticket, err := id.logIn()
	if err == errWrongKey {
		m.wrongKey.note(stamp, id.explain(err, ""), lockoutWindow)
	}
	if err != nil {
		return nil, id.explain(err, "")
	}
	return ticket, nil
}

// principalHost returns the name of a host in its principal. Like Java, it looks up the full name
// for an IP address or a short name.
func principalHost(host string) string {
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	isIP := net.ParseIP(host) != nil
	if !isIP && (strings.Contains(host, ".") || host == "localhost") {
		return host
	}
	ctx, cancel := context.WithTimeout(context.Background(), lookupLimit)
	defer cancel()
	// If a lookup fails, the KDC's refusal names the host as it is.
	addresses, _ := net.DefaultResolver.LookupHost(ctx, host)
	for _, address := range addresses {
		if names, _ := net.DefaultResolver.LookupAddr(ctx, address); len(names) > 0 {
			if name := strings.ToLower(strings.TrimSuffix(names[0], ".")); isIP || strings.HasPrefix(name, host+".") {
				return name
			}
		}
	}
	return host
}

// An identity is a principal with a keytab, a password, or the ticket that kinit has left.
type identity struct {
	conf             krb5Conf
	kdcs             *kdcs
	client           *krb5.Client
	principal, realm string
	secret           string                  // names the key and its setting, for errors
	cached           *credentials.Credential // from kinit
}

func (s saslSettings) readIdentity() (id identity, err error) {
	whole, err := readKrb5Conf()
	if err != nil {
		return id, err
	}
	conf := whole.Config
	conf.LibDefaults.DefaultTktEnctypeIDs, conf.LibDefaults.DefaultTGSEnctypeIDs = aesTypes(), aesTypes()
	name, realm, _ := strings.Cut(s.user.value, "@")
	realm = cmp.Or(realm, conf.LibDefaults.DefaultRealm)
	if name != "" && realm == "" {
		return id, fmt.Errorf("%s has no @REALM, and krb5.conf has no default_realm", s.user.name)
	}
	switch {
	case s.passwordFile != "" && (name == "" || s.keytab.value != ""):
		return id, errors.New("with GSSAPI, --kafka-password-file needs --kafka-user, and no keytab")
	case s.passwordFile != "":
		password, err := s.readPassword()
		if err != nil {
			return id, err
		}
		id.client, id.secret = krb5.NewWithPassword(name, realm, password.value, conf), "the password in --kafka-password-file"
	case s.keytab.value != "":
		if id.client, err = s.readKeytab(name, realm, conf); err != nil {
			return id, fmt.Errorf("%s: %w", s.keytab.name, err)
		}
		id.secret = fmt.Sprintf("the key in %s (%s)", s.keytab.value, s.keytab.name)
	default:
		if id, err = s.readTicketCache(conf); err != nil {
			return id, fmt.Errorf("GSSAPI has no keytab, and %w; run kinit, or name a keytab with --kafka-keytab or in sasl.jaas.config", err)
		}
	}
	id.conf = whole
	id.realm = id.client.Credentials.Domain()
	id.principal = id.client.Credentials.CName().PrincipalNameString() + "@" + id.realm
	if name != "" && id.principal != name+"@"+realm {
		return id, fmt.Errorf("%s is %s@%s, but kinit has a ticket for %s", s.user.name, name, realm, safetext.Name(id.principal))
	}
	return id, nil
}

// readKeytab returns a client for a principal, or for the only one of the keytab if name is empty.
func (s saslSettings) readKeytab(name, realm string, conf *config.Config) (*krb5.Client, error) {
	data, err := readBinary(s.keytab.value)
	if err != nil {
		return nil, err
	}
	table := keytab.New()
	if survive(func() error { return table.Unmarshal(data) }) != nil || len(table.Entries) == 0 { // the error quotes the keys
		return nil, fmt.Errorf("%s is not a keytab, or is damaged", s.keytab.value)
	}
	keyTypes := map[string][]int32{} // by principal
	var principals []string
	for i, e := range table.Entries {
		principal := e.Principal.String()
		if keyTypes[principal] == nil {
			principals = append(principals, safetext.Name(principal))
		}
		keyTypes[principal] = append(keyTypes[principal], e.Key.KeyType)
		table.Entries[i].Timestamp = time.Unix(int64(e.KVNO), 0) // the library takes the newest key for the current one
	}
	if first := table.Entries[0].Principal; name == "" && len(principals) == 1 {
		name, realm = strings.Join(first.Components, "/"), first.Realm
	}
	has := keyTypes[name+"@"+realm]
	switch {
	case name == "":
		return nil, fmt.Errorf("%s has keys of %s: choose one with --kafka-user", s.keytab.value, safetext.List(principals, 5))
	case has == nil:
		return nil, fmt.Errorf("%s has no key of %s@%s, only of %s: check %s", s.keytab.value, name, realm, safetext.List(principals, 5), s.user.name)
	}
	usable := slices.DeleteFunc(append(aesTypes(), etypeID.RC4_HMAC), func(kind int32) bool { return !slices.Contains(has, kind) })
	if len(usable) == 0 {
		return nil, fmt.Errorf("%s has no AES key of %s@%s", s.keytab.value, name, realm)
	}
	conf.LibDefaults.DefaultTktEnctypeIDs = usable
	return krb5.NewWithKeytab(name, realm, table, conf), nil
}

// cacheType begins the name of a ticket cache.
var cacheType = regexp.MustCompile(`^[A-Z]{3,}:`)

func (s saslSettings) readTicketCache(conf *config.Config) (id identity, err error) {
	name := strings.TrimPrefix(cmp.Or(s.ticketCache.value, os.Getenv("KRB5CCNAME"), fmt.Sprint("/tmp/krb5cc_", os.Getuid())), "FILE:")
	if cacheType.MatchString(name) {
		return id, fmt.Errorf("the ticket cache %s is not a file, as KRB5CCNAME=FILE:PATH would make it", name)
	}
	data, err := readBinary(name)
	if err != nil {
		return id, fmt.Errorf("no ticket cache: %w", err)
	}
	var cache credentials.CCache
	if survive(func() (err error) {
		if err = cache.Unmarshal(data); err == nil {
			id.client, err = krb5.NewFromCCache(&cache, conf)
		}
		return err
	}) != nil {
		return id, fmt.Errorf("%s is not a ticket cache with a ticket-granting ticket", name)
	}
	id.cached, _ = cache.GetEntry(types.NewPrincipalName(nametype.KRB_NT_SRV_INST, "krbtgt/"+cache.GetClientRealm())) // NewFromCCache has found it
	id.secret = "the ticket in " + name
	if time.Now().After(id.cached.EndTime) {
		return id, fmt.Errorf("%s expired at %s", id.secret, id.cached.EndTime.UTC().Format(time.RFC3339))
	}
	return id, nil
}

// credentialOf leaves out the start of the ticket, which is in the future if the KDC's clock is ahead.
func credentialOf(reply messages.KDCRepFields) (c *credentials.Credential, err error) {
	secret := reply.DecryptedEncPart
	c = &credentials.Credential{Key: secret.Key, AuthTime: secret.AuthTime, EndTime: secret.EndTime}
	c.Server.Realm, c.Server.PrincipalName = reply.Ticket.Realm, reply.Ticket.SName
	c.Ticket, err = reply.Ticket.Marshal()
	return c, err
}

// kdcCode finds the name of a KDC's refusal in its description, for display.
var kdcCode = regexp.MustCompile(`\b(KDC|KRB)_[A-Z_]+`)

// explain words the failure to get a ticket for server, or to log in if that is empty.
func (id identity) explain(err error, server string) error {
	var cause string
	refusal, refused := errors.AsType[messages.KRBError](err)
	switch code := refusal.ErrorCode; {
	case code == errorcode.KDC_ERR_C_PRINCIPAL_UNKNOWN:
		cause = "the KDC does not know the principal " + id.principal
	case code == errorcode.KDC_ERR_S_PRINCIPAL_UNKNOWN && server != "":
		cause = fmt.Sprintf("the KDC does not know the principal %s; check the broker's host name, and --kafka-service or sasl.kerberos.service.name", server)
	case errors.Is(err, errNoTrust):
		cause = fmt.Sprintf("%s gets no ticket for %s, because %v; check [domain_realm] and [capaths] in krb5.conf", id.principal, server, err)
	case code == errorcode.KDC_ERR_ETYPE_NOSUPP:
		cause = fmt.Sprintf("the KDC has no AES key of %s, and Muster uses no weaker one; enable AES for that account", cmp.Or(server, id.principal))
	case err == errWrongKey:
		cause = fmt.Sprintf("%s is not the one that the KDC has for %s", id.secret, id.principal)
	case code == errorcode.KRB_AP_ERR_SKEW:
		cause = "the clocks of this host and the KDC differ too much"
	case !refused, code == errorcode.KDC_ERR_SVC_UNAVAILABLE, code == errorcode.KRB_ERR_GENERIC:
		return fmt.Errorf("get a Kerberos ticket for %s: %w", id.principal, err)
	default:
		cause = fmt.Sprintf("the KDC refuses %s with %s", id.principal, cmp.Or(kdcCode.FindString(errorcode.Lookup(code)), fmt.Sprint("code ", code)))
	}
	return fmt.Errorf("%w: %s", client.ErrRefused, cause)
}
