package broker

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/login"
	"github.com/muster-io/muster/internal/oldzk"
)

const (
	defaultZooKeeperPort = 2181
	// zooKeeperTxnOps fits the multi of 1,000 deletes that zkCli's deleteall sends.
	zooKeeperTxnOps = 4096
)

// checkZooKeeper validates the address and the networks of the ZooKeeper port.
func (c *Config) checkZooKeeper() error {
	if c.ZooKeeperListen == "" {
		return nil
	}
	host, _, err := parseAddress(c.ZooKeeperListen, defaultZooKeeperPort)
	if err != nil {
		return fmt.Errorf("--zookeeper-listen: %w", err)
	}
	if strings.Trim(host, "0123456789") == "" {
		return fmt.Errorf("--zookeeper-listen %s: want HOST:PORT, such as 127.0.0.1:%d", c.ZooKeeperListen, defaultZooKeeperPort)
	}
	for _, network := range c.ZooKeeperAllow {
		if !network.IsValid() {
			return errors.New("--zookeeper-allow has an invalid network")
		}
	}
	if ip, _ := netip.ParseAddr(host); len(c.ZooKeeperAllow) == 0 && !ip.IsLoopback() && !strings.EqualFold(host, "localhost") {
		return fmt.Errorf("--zookeeper-listen %s is not a loopback address, and ZooKeeper clients need no password: "+
			"name their networks, as in --zookeeper-allow 10.1.0.0/16,10.2.0.7, or listen on 127.0.0.1", c.ZooKeeperListen)
	}
	return nil
}

// NoOldZooKeeper is the value of Config.ZooKeeperFrom for groups that come from no ZooKeeper, or that move by hand.
const NoOldZooKeeper = "none"

// checkZooKeeperFrom replaces NoOldZooKeeper by "", so that the daemon's parts know only addresses.
func (c *Config) checkZooKeeperFrom() error {
	c.toldOrigin = c.toldOrigin || c.ZooKeeperFrom != ""
	if strings.EqualFold(strings.TrimSpace(c.ZooKeeperFrom), NoOldZooKeeper) {
		c.ZooKeeperFrom = ""
	}
	if c.ZooKeeperFrom == "" {
		return nil
	}
	if len(c.Kafka) == 0 {
		return errors.New("--zookeeper-from needs --kafka HOST:PORT, because the offsets in ZooKeeper are those of Kafka's logs")
	}
	if _, _, err := oldzk.ParseAddress(c.ZooKeeperFrom); err != nil {
		return fmt.Errorf("--zookeeper-from: %w", err)
	}
	return nil
}

// needsOrigin reports whether the daemon may start only in a cluster that knows where its groups come from.
func (c *Config) needsOrigin() bool {
	return c.ZooKeeperListen != "" && len(c.Kafka) > 0 && !c.toldOrigin
}

// ValidateNew is Validate for the first daemon of a cluster.
func (c Config) ValidateNew() error {
	if err := c.Validate(); err != nil {
		return err
	}
	if c.ZooKeeperFrom == "" && c.needsOrigin() {
		return fmt.Errorf("%w: %w", ErrConfig, registration.ErrOriginUnknown)
	}
	return nil
}

// ZooKeeperCredentials say how to log in to the old ZooKeeper, that of --zookeeper-from. They do not
// concern the daemon's own ZooKeeper port. The zero value means plain TCP without a user.
type ZooKeeperCredentials struct {
	TLS       bool   // --zookeeper-tls; implied by CACert, Cert and TLSVerify
	CACert    string // --zookeeper-cacert, a PEM file; empty means the system's CAs
	Cert, Key string // --zookeeper-cert and --zookeeper-key, the PEM files of a client certificate
	TLSVerify string // --zookeeper-tls-verify: full, common-name or chain; empty means common-name
	AuthFile  string // --zookeeper-auth-file, with USER:PASSWORD for the scheme digest
}

// Settings returns the flags that each set one field of c.
func (c *ZooKeeperCredentials) Settings() []Setting {
	return []Setting{
		{Flag: "zookeeper-auth-file", field: &c.AuthFile, Default: "", Help: "`FILE` with USER:PASSWORD for the digest ACLs of the old ZooKeeper"},
		{Flag: "zookeeper-tls", field: &c.TLS, Default: false,
			Help: "connect to the old ZooKeeper with TLS; implied by --zookeeper-cacert and --zookeeper-cert"},
		{Flag: "zookeeper-cacert", field: &c.CACert, Default: "", DefaultText: "the system's CAs",
			Help: "PEM `FILE` with the CAs that sign the certificates of the old ZooKeeper"},
		{Flag: "zookeeper-cert", field: &c.Cert, Default: "", Help: "PEM `FILE` with a client certificate for the old ZooKeeper"},
		{Flag: "zookeeper-key", field: &c.Key, Default: "", Help: "PEM `FILE` with the key of --zookeeper-cert"},
		{Flag: "zookeeper-tls-verify", field: &c.TLSVerify, Default: "", DefaultText: "common-name",
			Help: "`CHECK` of the host in the old ZooKeeper's certificates: full, common-name or chain, as for Kafka"},
	}
}

// zooKeeperAccess returns how to log in to the old ZooKeeper.
func (c *Config) zooKeeperAccess() (oldzk.Login, error) {
	if c.ZooKeeperFrom == "" && c.ZooKeeperCredentials != (ZooKeeperCredentials{}) {
		return oldzk.Login{}, errors.New("--zookeeper-auth-file, --zookeeper-tls and the certificates for it need --zookeeper-from; they do not protect --zookeeper-listen")
	}
	return login.ZooKeeper(c.ZooKeeperCredentials).Login()
}

// maxTxnOps returns etcd's limit of operations in a transaction, or 0 for its default.
func (c *Config) maxTxnOps() int {
	if c.ZooKeeperListen == "" || len(c.Etcd.Endpoints) > 0 {
		return 0
	}
	return zooKeeperTxnOps
}
