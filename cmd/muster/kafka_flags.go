package main

import (
	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/broker"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
)

// kafkaLoginFlags returns the flags for TLS and SASL of a command that has --kafka. They are
// those of the daemon, but without its environment variables, which are for the daemon's Kafka.
func kafkaLoginFlags() []cli.Flag {
	var flags []cli.Flag
	for _, s := range new(broker.KafkaCredentials).Settings() {
		flags = append(flags, settingFlag(s, nil))
	}
	return append(flags, &cli.BoolFlag{Name: "insecure", Usage: "allow --kafka-sasl plain without TLS beyond loopback"})
}

// kafkaDialer returns the Dialer that the flags of kafkaLoginFlags describe.
func kafkaDialer(c *cli.Context) (kafkaclient.Dialer, error) {
	var credentials broker.KafkaCredentials
	if err := readSettings(c, credentials.Settings()); err != nil {
		return kafkaclient.Dialer{}, err
	}
	return kafkaclient.Credentials(credentials).Dialer(c.Bool("insecure"))
}
