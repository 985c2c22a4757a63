package broker

import (
	"errors"
	"fmt"
	"regexp"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/login"
)

// KafkaCredentials say how a daemon logs in to the Kafka of --kafka. The zero value means plain
// TCP without a user. The files with secrets can be replaced while the daemon runs.
type KafkaCredentials struct {
	TLS       bool   // --kafka-tls; implied by CACert, Cert and TLSVerify
	CACert    string // --kafka-cacert, a PEM file; empty means the system's CAs
	Cert, Key string // --kafka-cert and --kafka-key, the PEM files of a client certificate

	SASL         string // --kafka-sasl: plain, scram-sha-256, scram-sha-512, gssapi or oauthbearer
	User         string // --kafka-user
	PasswordFile string // --kafka-password-file

	// Config is --kafka-config, the client.properties of a Java client. The other fields override it.
	Config    string
	TLSVerify string // --kafka-tls-verify: full, common-name or chain; empty means common-name
	Keytab    string // --kafka-keytab
	Service   string // --kafka-service; empty means kafka
	TokenFile string // --kafka-token-file
}

// Settings returns the flags that each set one field of c.
func (c *KafkaCredentials) Settings() []Setting {
	return []Setting{
		{Flag: "kafka-config", field: &c.Config, Default: "",
			Help: "log in to Kafka as the client.properties `FILE` of a Java client says; the other flags override it"},
		{Flag: "kafka-tls", field: &c.TLS, Default: false,
			Help: "connect to Kafka with TLS; implied by --kafka-cacert and --kafka-cert"},
		{Flag: "kafka-cacert", field: &c.CACert, Default: "", DefaultText: "the system's CAs",
			Help: "PEM `FILE` with the CAs that sign the certificates of Kafka's brokers"},
		{Flag: "kafka-cert", field: &c.Cert, Default: "", Help: "PEM `FILE` with a client certificate for Kafka"},
		{Flag: "kafka-key", field: &c.Key, Default: "", Help: "PEM `FILE` with the key of --kafka-cert"},
		{Flag: "kafka-tls-verify", field: &c.TLSVerify, Default: "", DefaultText: "common-name",
			Help: "`CHECK` of the host in a broker's certificate: full wants an alternative name, common-name also takes the CN as Java does, and chain checks only the CA"},
		{Flag: "kafka-sasl", field: &c.SASL, Default: "", Help: "SASL `MECHANISM` for Kafka: plain, scram-sha-256, scram-sha-512, gssapi or oauthbearer"},
		{Flag: "kafka-user", field: &c.User, Default: "", Help: "`NAME` of the SASL user in Kafka, or the Kerberos principal"},
		{Flag: "kafka-password-file", field: &c.PasswordFile, Default: "", Help: "`FILE` with the password of --kafka-user; read for each connection"},
		{Flag: "kafka-keytab", field: &c.Keytab, Default: "", DefaultText: "the ticket of kinit", Help: "keytab `FILE` for gssapi"},
		{Flag: "kafka-service", field: &c.Service, Default: "", DefaultText: "kafka", Help: "service `NAME` in the Kerberos principals of the brokers"},
		{Flag: "kafka-token-file", field: &c.TokenFile, Default: "", Help: "`FILE` with the token for oauthbearer; read for each connection"},
	}
}

func (c *Config) upstreamSettings() []Setting {
	return append([]Setting{
		{Flag: "kafka", field: &c.Kafka, Default: []string(nil), DefaultText: "records are stored on this daemon's disk", validate: c.checkKafkaSeeds,
			Help: "`HOST:PORT,…` of a Kafka cluster, 2.8 or later, that stores the records and the offsets of groups"},
		{Flag: "kafka-topics", field: &c.KafkaTopics, Default: "", DefaultText: "all topics",
			Help: "serve only the topics of Kafka whose whole name matches `REGEX`"},
		{Flag: "kafka-lanes", field: &c.KafkaLanes, Default: 32, min: 1, max: 1024,
			Help: "number of produce requests that can be in flight to each of Kafka's brokers"},
		{Flag: "kafka-buffer", field: &c.KafkaBuffer, Default: 128 << 20, min: 16 << 20, max: 1 << 40,
			Help: "`BYTES` of memory for records that were fetched from Kafka"},
	}, c.KafkaCredentials.Settings()...)
}

// checkKafkaSeeds validates the addresses of --kafka, and gives each a port. It accepts the
// listener names that Kafka's own settings put in front of an address.
func (c *Config) checkKafkaSeeds() error {
	var seeds []string // the list may be the caller's
	for _, text := range c.Kafka {
		host, port, err := ParseAddress(listenerName.ReplaceAllString(text, ""))
		if err == nil && (port == 0 || wildcard(host)) {
			err = fmt.Errorf("address %q: no broker can be there", text)
		}
		if err != nil {
			return fmt.Errorf("--kafka: %w", err)
		}
		seeds = append(seeds, JoinAddress(host, port))
	}
	c.Kafka = seeds
	return nil
}

var listenerName = regexp.MustCompile(`^[\w-]+://`)

// kafkaAccess returns how to reach Kafka, and which topics to serve. A nil expression means all.
func (c *Config) kafkaAccess() (dialer client.Dialer, topics *regexp.Regexp, err error) {
	if len(c.Kafka) == 0 && (c.KafkaTopics != "" || c.KafkaCredentials != KafkaCredentials{}) {
		return dialer, nil, errors.New("the --kafka-… flags need --kafka HOST:PORT")
	}
	if topics, err = wholeNames("--kafka-topics", c.KafkaTopics); err != nil {
		return dialer, nil, err
	}
	dialer, err = login.Kafka(c.KafkaCredentials).Dialer(c.Insecure)
	return dialer, topics, err
}
