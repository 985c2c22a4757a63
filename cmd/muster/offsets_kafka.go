package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/urfave/cli/v2"

	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// The offsets commands meet two kinds of Kafka: the one that their own --kafka names, and the one
// behind the daemons, which they reach only through a daemon.

// withKafka gives f a client of the Kafka that --kafka names.
func withKafka(c *cli.Context, f func(*groupapi.Client) error) error {
	dialer, err := kafkaDialer(c)
	if err != nil {
		return wrongUse("%w", err)
	}
	open, sasl := groupapi.OpenKafkaWith, c.String("kafka-sasl") != ""
	if sasl { // no Kafka before 0.10 has these mechanisms, and each try of one would be another login
		open = groupapi.OpenWith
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
	if sasl && errors.Is(err, io.EOF) { // which is how Kafka before 1.0 refuses a password
		return fmt.Errorf("%w; check --kafka-user and --kafka-password-file", err)
	}
	return err
}

// explainKafka adds to the error of a command what the Kafka behind the daemons has to do with it.
// A daemon can only pass on a code.
func (cl *client) explainKafka(c *cli.Context, err error) error {
	code, ok := errors.AsType[*kerr.Error](err)
	ctx, cancel := context.WithTimeout(c.Context, callLimit) // the command may have used up its own time
	defer cancel()
	if !ok || c.IsSet("kafka") || kafkaclient.LacksKey(cl.dialer) || !cl.inKafka(ctx) {
		return err
	}
	if code == kerr.GroupAuthorizationFailed || code == kerr.TopicAuthorizationFailed {
		return fmt.Errorf("%w\nKafka denies this to the daemons' user, who needs Describe and Read on the group and its topics, and Delete on the group to delete offsets", err)
	}
	for _, text := range cl.kafkaTroubles(ctx, nil) {
		err = fmt.Errorf("%w; %s", err, text)
	}
	return err
}

// topicCreator returns the function with which an import creates topics in the Kafka behind the daemons.
func (cl *client) topicCreator(c *cli.Context) func(context.Context, string, int32) error {
	return func(_ context.Context, topic string, partitions int32) error {
		return cl.withKafkaAdmin(c, func(ctx context.Context, admin kafkaAdmin) error {
			_, err := admin.create(ctx, kmsg.CreateTopicsRequestTopic{Topic: topic, NumPartitions: partitions, ReplicationFactor: -1})
			return err
		})
	}
}

// readZooKeeper reads the source of an import from --zookeeper.
func (cl *client) readZooKeeper(ctx context.Context, c *cli.Context, groups []string) (source, error) {
	behind, err := registry.KafkaClusterID(ctx, cl.store, cl.root)
	if err != nil {
		return source{}, err
	}
	found, err := transfer.FromZooKeeper(ctx, c.String("zookeeper"), everySecond(c, "%d nodes read"), groups...)
	if errors.Is(err, transfer.ErrNotFound) && behind != "" {
		err = fmt.Errorf("%w; a group with offsets.storage=kafka has its offsets in Kafka, and needs no import", err)
	}
	if err != nil {
		return source{}, err
	}
	from := source{lines: found.Lines, partitions: found.Partitions, bad: found.Bad, sameLogs: behind != "" && found.ClusterID == behind}
	switch {
	case behind != "" && found.ClusterID != "" && !from.sameLogs:
		notice(c, "this ZooKeeper belongs to Kafka cluster %s, but the daemons are in front of %s: the offsets may name other records there", found.ClusterID, behind)
	case from.sameLogs && len(found.Running) > 0:
		notice(c, "consumers of group %s still run at this ZooKeeper: stop them and import again before you start them at Muster, or records are read twice",
			safetext.List(found.Running, maxImportNotes))
	}
	return from, nil
}
