package broker

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/access"
)

const maxListeners = 16

// A protocol is what a listener requires of its clients.
type protocol string

const (
	protocolPlain     protocol = "PLAINTEXT"
	protocolTLS       protocol = "SSL"
	protocolMutual    protocol = "MTLS"
	protocolSASLPlain protocol = "SASL_PLAINTEXT"
	protocolSASLTLS   protocol = "SASL_SSL"
)

func (p protocol) usesTLS() bool  { return p == protocolTLS || p.isMutual() || p == protocolSASLTLS }
func (p protocol) usesSASL() bool { return p == protocolSASLPlain || p == protocolSASLTLS }
func (p protocol) isMutual() bool { return p == protocolMutual }

func (p protocol) authenticates() bool { return p.usesSASL() || p.isMutual() }

var listenerSyntax = regexp.MustCompile(`^([\w-]{1,64})=(\w+)://(.*)$`)

func (c *Config) securitySettings() []Setting {
	return []Setting{
		{Flag: "listener", field: &c.Listeners, Default: []string(nil), Repeated: true,
			Help: "`NAME=PROTOCOL://HOST:PORT` of one more port for Kafka clients; PROTOCOL is PLAINTEXT, SSL, MTLS, SASL_PLAINTEXT or SASL_SSL"},
		{Flag: "listener-advertise", field: &c.ListenerAdvertise, Default: []string(nil), Repeated: true, DefaultText: "the --listener address, with the host of --advertise for a wildcard",
			Help: "`NAME=HOST:PORT` at which clients reach a listener"},
		{Flag: "listen-allow", field: &c.ListenAllow, Default: []netip.Prefix(nil), DefaultText: "all networks, if --acls is given",
			Help: "`NETWORK,…` from which Kafka clients may connect without a password or a certificate, besides loopback"},
		{Flag: "tls-cert", field: &c.TLSCert, Default: "", Help: "PEM `FILE` with the certificate chain of the listeners that use TLS"},
		{Flag: "tls-key", field: &c.TLSKey, Default: "", Help: "PEM `FILE` with the key of --tls-cert"},
		{Flag: "tls-cacert", field: &c.TLSCACert, Default: "", Help: "PEM `FILE` with the CAs of the clients of MTLS listeners"},
		{Flag: "acls", field: &c.ACLs, Default: "", DefaultText: "off; required with a SASL or MTLS listener, and beyond loopback without --listen-allow",
			Help: "`MODE` of the ACLs: off, enforce, or log, which serves everything and logs what enforce would refuse"},
		{Flag: "connections-max-reauth-ms", field: &c.ConnectionsMaxReauth, Default: 0, unit: time.Millisecond, max: math.MaxInt64 / int64(time.Millisecond),
			Help: "time after which a SASL client must authenticate again; 0 for never"},
	}
}

// parseListeners returns the listeners besides --listen.
func (c *Config) parseListeners() (all listeners, err error) {
	if len(c.Listeners) > maxListeners {
		return nil, fmt.Errorf("--listener is given %d times; the limit is %d", len(c.Listeners), maxListeners)
	}
	advertised := map[string]string{}
	for _, text := range c.ListenerAdvertise {
		name, at, _ := strings.Cut(text, "=")
		name = strings.ToUpper(name)
		if at == "" || advertised[name] != "" {
			return nil, fmt.Errorf("--listener-advertise %.80q: want NAME=HOST:PORT, once for each name", text)
		}
		advertised[name] = at
	}
	for _, text := range c.Listeners {
		l, err := c.parseListener(text, advertised)
		if l != nil && all.named(l.name) != nil {
			err = fmt.Errorf("--listener %s is given twice", l.name)
		}
		if err != nil {
			return nil, err
		}
		all = append(all, l)
	}
	for name := range advertised {
		if all.named(name) == nil {
			return nil, fmt.Errorf("--listener-advertise: no --listener has the name %.80q", name)
		}
	}
	return all, nil
}

func (c *Config) parseListener(text string, advertised map[string]string) (l *listener, err error) {
	m := listenerSyntax.FindStringSubmatch(text)
	if m == nil {
		return nil, fmt.Errorf("--listener %.80q: want NAME=PROTOCOL://HOST:PORT, such as apps=SASL_SSL://10.0.0.1:9093; a name has up to 64 letters, digits, - and _", text)
	}
	l = &listener{name: strings.ToUpper(m[1]), protocol: protocol(strings.ToUpper(m[2]))}
	if p := l.protocol; p != protocolPlain && !p.usesTLS() && !p.usesSASL() {
		return nil, fmt.Errorf("--listener %s: unknown protocol %.40q: want PLAINTEXT, SSL, MTLS, SASL_PLAINTEXT or SASL_SSL", m[1], m[2])
	}
	at := spellWildcard(m[3])
	for flag, text := range map[string]string{"--listener": at, "--listener-advertise": advertised[l.name]} {
		if _, port, _ := parseAddress(text, -1); port < 0 { // the default port is that of --listen
			return nil, fmt.Errorf("%s %s=%s: no port", flag, m[1], text)
		}
	}
	if host, port, _ := ParseAddress(at); wildcard(host) && advertised[l.name] == "" && c.Advertise != "" {
		l.listen = address{host, port}
		l.advertise.host, _, err = ParseAddress(c.Advertise) // so that all nodes can share the setting
		return l, err
	}
	l.listen, l.advertise, err = parseAddresses("--listener "+m[1]+"=", at, "--listener-advertise "+m[1]+"=", advertised[l.name])
	return l, err
}

// checkSecurity checks the listeners, and the settings that they need.
func (c *Config) checkSecurity() error {
	all, err := c.parseListeners()
	c.ACLs = strings.ToLower(c.ACLs)
	switch {
	case err != nil:
		return err
	case c.ACLs == "" && all.any(protocol.authenticates):
		return errors.New("a SASL or MTLS listener needs --acls: enforce, log, or off to let every client do everything")
	case c.ACLs != "" && c.ACLs != access.ModeOff && !c.checksACLs():
		return fmt.Errorf("--acls %.40q: want off, log or enforce", c.ACLs)
	case all.any(protocol.usesTLS) && (c.TLSCert == "" || c.TLSKey == ""):
		return errors.New("an SSL, MTLS or SASL_SSL listener needs --tls-cert and --tls-key")
	case all.any(protocol.isMutual) && c.TLSCACert == "":
		return errors.New("an MTLS listener needs --tls-cacert, the CA of its clients")
	case slices.ContainsFunc(c.ListenAllow, func(n netip.Prefix) bool { return !n.IsValid() }):
		return errors.New("--listen-allow has an invalid network")
	}
	return nil
}

func (c *Config) checksACLs() bool { return c.ACLs == access.ModeLog || c.ACLs == access.ModeEnforce }

// keyed reports whether Muster's own processes need the cluster key at this daemon.
func (c *Config) keyed() bool {
	return c.restrictsClients() || c.EtcdViewerCACert+c.EtcdProfileCACert != ""
}

func (c *Config) restrictsClients() bool { return c.checksACLs() || len(c.ListenAllow) > 0 }
