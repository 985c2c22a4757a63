package main

import (
	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/broker"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/login"
	"github.com/muster-io/muster/internal/oldzk"
)

// kafkaLoginFlags returns the flags for TLS and SASL of a command that has --kafka. They are
// those of the daemon, but without its environment variables, which are for the daemon's Kafka.
func kafkaLoginFlags() []cli.Flag {
	var flags []cli.Flag
	for _, s := range new(broker.KafkaCredentials).Settings() {
		flags = append(flags, settingFlag(s, nil))
	}
	return append(flags, &cli.BoolFlag{Name: "insecure", Usage: "allow a password or token for Kafka without TLS beyond loopback"})
}

// kafkaDialer returns the Dialer that the flags of kafkaLoginFlags describe.
func kafkaDialer(c *cli.Context) (kafkaclient.Dialer, error) {
	var credentials broker.KafkaCredentials
	if err := readSettings(c, credentials.Settings()); err != nil {
		return kafkaclient.Dialer{}, err
	}
	return login.Kafka(credentials).Dialer(c.Bool("insecure"))
}

// zooKeeperLoginFlags is kafkaLoginFlags for a command that reads the old ZooKeeper.
func zooKeeperLoginFlags() (flags []cli.Flag) {
	for _, s := range new(broker.ZooKeeperCredentials).Settings() {
		flags = append(flags, settingFlag(s, nil))
	}
	return flags
}

// zooKeeperLogin returns what the flags of zooKeeperLoginFlags describe.
func zooKeeperLogin(c *cli.Context) (l oldzk.Login, err error) {
	var credentials broker.ZooKeeperCredentials
	if err = readSettings(c, credentials.Settings()); err == nil {
		l, err = login.ZooKeeper(credentials).Login()
	}
	if err != nil {
		return l, wrongUse("%w", err)
	}
	return l, nil
}
