package settings

import (
	"fmt"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/login"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/offsets/groupapi"
)

// KafkaLoginFlags returns the flags for TLS and SASL of a command that has --kafka. They are
// those of the daemon, but without its environment variables, which are for the daemon's Kafka.
func KafkaLoginFlags() []cli.Flag {
	var flags []cli.Flag
	for _, s := range new(broker.KafkaCredentials).Settings() {
		flags = append(flags, Flag(s, nil))
	}
	return append(flags, &cli.BoolFlag{Name: "insecure", Usage: "allow a password or token for Kafka without TLS beyond loopback"})
}

// KafkaDialer returns the Dialer that the flags of KafkaLoginFlags describe.
func KafkaDialer(c *cli.Command) (kafkaclient.Dialer, error) {
	var credentials broker.KafkaCredentials
	if err := Read(c, credentials.Settings()); err != nil {
		return kafkaclient.Dialer{}, err
	}
	return login.Kafka(credentials).Dialer(c.Bool("insecure"))
}

// ZooKeeperLoginFlags is KafkaLoginFlags for a command that reads the old ZooKeeper.
func ZooKeeperLoginFlags() (flags []cli.Flag) {
	for _, s := range new(broker.ZooKeeperCredentials).Settings() {
		flags = append(flags, Flag(s, nil))
	}
	return flags
}

// ZooKeeperLogin returns what the flags of ZooKeeperLoginFlags describe.
func ZooKeeperLogin(c *cli.Command) (l oldzk.Login, err error) {
	var credentials broker.ZooKeeperCredentials
	if err = Read(c, credentials.Settings()); err == nil {
		l, err = login.ZooKeeper(credentials).Login()
	}
	if err != nil {
		return l, cmdline.WrongUse("%w", err)
	}
	return l, nil
}

// The offsets commands meet two kinds of Kafka: the one that their own --kafka names, and the one
// behind the daemons, which they reach only through a daemon.

// WithKafka gives f a client of the Kafka that --kafka names.
func WithKafka(c *cli.Command, f func(*groupapi.Client) error) error {
	dialer, err := KafkaDialer(c)
	if err != nil {
		return cmdline.WrongUse("%w", err)
	}
	open := groupapi.OpenKafka
	if dialer.UsesSASL() { // no Kafka before 0.10 has these mechanisms, and each try of one would be another login
		open = groupapi.Open
	}
	kafka, err := open(dialer, strings.Split(c.String("kafka"), ",")...)
	if err != nil {
		return err
	}
	defer kafka.Close()
	err = f(kafka)
	if explained := dialer.Explain(err); explained != err {
		return fmt.Errorf("connect to Kafka at %s: %w", c.String("kafka"), explained)
	}
	return dialer.ExplainHangUp(err)
}

// KafkaFlag returns the --kafka of a tool.
func KafkaFlag(usage string) cli.Flag {
	return &cli.StringFlag{Name: "kafka", Usage: usage}
}
