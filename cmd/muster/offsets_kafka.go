package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/group/keys"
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
	open := groupapi.OpenKafkaWith
	if dialer.UsesSASL() { // no Kafka before 0.10 has these mechanisms, and each try of one would be another login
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
	return dialer.ExplainHangUp(err)
}

// explainKafka adds to the error of a command what the Kafka behind the daemons has to do with it.
// A daemon can only pass on a code.
func (cl *client) explainKafka(c *cli.Context, err error) error {
	code, ok := errors.AsType[*kerr.Error](err)
	ctx, cancel := context.WithTimeout(c.Context, callLimit) // the command may have used up its own time
	defer cancel()
	if !ok || c.IsSet("kafka") || kafkaclient.LacksKey(cl.dialer) || !cl.inKafka(ctx) || cl.isViewer(ctx) {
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
	login, err := zooKeeperLogin(c)
	if err != nil {
		return source{}, err
	}
	found, err := transfer.FromZooKeeperWith(ctx, c.String("zookeeper"), login, everySecond(c, "%d nodes read"), groups...)
	if missing, ok := errors.AsType[*transfer.NotInZooKeeperError](err); ok {
		if advice := describeAsSpout(ctx, c.String("zookeeper"), login, missing.Group); advice != "" {
			err = fmt.Errorf("%w; %s", err, advice)
		} else if behind != "" {
			err = fmt.Errorf("%w; %s", err, cl.describeInKafka(ctx, missing))
		}
	}
	if len(groups) == 0 && (err == nil || errors.Is(err, transfer.ErrNotFound)) {
		noticeLeftBehind(ctx, c, login)
	}
	if err != nil {
		return source{}, err
	}
	from := source{lines: found.Lines, partitions: found.Partitions, bad: found.Bad, sameLogs: behind != "" && found.ClusterID == behind}
	if behind != "" && found.ClusterID != "" && !from.sameLogs {
		notice(c, "this ZooKeeper belongs to Kafka cluster %s, but the daemons are in front of %s: the offsets may name other records there", found.ClusterID, behind)
	}
	from.running = found.Running
	return from, nil
}

// describeInKafka says what the Kafka behind the daemons has of a group without offsets in ZooKeeper.
func (cl *client) describeInKafka(ctx context.Context, missing *transfer.NotInZooKeeperError) string {
	ctx, cancel := context.WithTimeout(ctx, 2*callLimit)
	defer cancel()
	var found map[string]map[groupapi.Partition]groupapi.Offset
	err := cl.openStores(ctx, transfer.Which{}, false, func(s stores) (err error) {
		if s.brokers == nil {
			return registry.ErrNoBroker
		}
		found, err = s.brokers.Fetch(ctx, missing.Group)
		return err
	})
	switch n := len(found[missing.Group]); {
	case err != nil:
		return fmt.Sprintf("whether Kafka has its offsets is unknown: %v", err)
	case n == 0:
		return "Kafka shows no offsets of it either: check the group's name and the chroot"
	default:
		return fmt.Sprintf("Kafka has %s of it, so with offsets.storage=kafka it needs no import", safetext.Count(n, "offset"))
	}
}

// hiddenTopics returns the source's topics that the daemons do not serve, unless the Kafka behind
// them is known to lack them.
func (s stores) hiddenTopics(ctx context.Context, from source) (map[string]bool, error) {
	if id, err := registry.KafkaClusterID(ctx, s.Registry, s.Root); err != nil || id == "" {
		return nil, err
	}
	hidden := map[string]bool{}
	for _, l := range from.lines {
		if _, asked := hidden[l.Topic]; asked {
			continue
		}
		var err error
		if hidden[l.Topic], err = s.isHidden(ctx, from, l.Topic); err != nil {
			return nil, fmt.Errorf("find out whether Kafka has topic %s: %w", l.Topic, err)
		}
	}
	return hidden, nil
}

func (s stores) isHidden(ctx context.Context, from source, topic string) (bool, error) {
	kv, _, err := registry.GetKey(ctx, s.Registry, s.Root.Topic(topic))
	if err != nil {
		return false, err
	}
	if kv != nil {
		if _, rec, _, err := s.Root.ParseTopic(*kv); err != nil || rec.Gone == "" {
			return false, err
		}
	}
	if from.sameLogs { // Kafka itself denies a deleted topic just like one that exists
		_, exists := from.partitions[topic]
		return exists, nil
	}
	daemons, _, err := registry.LiveBrokers(ctx, s.Registry, s.Root)
	if err != nil || s.brokers == nil {
		return false, cmp.Or(err, registry.ErrNoBroker)
	}
	for _, d := range daemons {
		if served, _ := regexp.MatchString(`^(?:`+cmp.Or(d.KafkaTopics, ".*")+`)$`, topic); !served {
			return true, nil
		}
	}
	_, err = s.brokers.Topics(ctx, topic) // if Kafka has it, this makes the daemon mirror it
	if errors.Is(err, kerr.TopicAuthorizationFailed) {
		return true, nil
	}
	return false, err
}

// createGroupDirectories gives groups from a ZooKeeper the directories that their consumers have left
// there. Tools that watch or walk a group fail without them.
func (s stores) createGroupDirectories(ctx context.Context, result []transfer.Imported) error {
	var ops []registry.Op
	seen := map[string]bool{}
	for _, r := range result {
		if r.Action == transfer.Skipped || r.Into != registry.StorageRegistry {
			continue
		}
		paths := s.Root.Group(r.Group)
		for _, dir := range []string{paths.IDs(), paths.Owners() + r.Topic} {
			if key := keys.ZooKeeperNode(s.Root, strings.TrimSuffix(dir, "/")); !seen[key] {
				seen[key] = true
				ops = append(ops, registry.Nested(registry.Txn{If: []registry.Cond{registry.Absent(key)}, Then: []registry.Op{registry.Put(key, nil, 0)}}))
			}
		}
	}
	for part := range slices.Chunk(ops, registry.MaxNested) {
		if _, err := s.Registry.Txn(ctx, registry.Txn{Then: part}); err != nil {
			return fmt.Errorf("the offsets are written, but not the groups' directories: %w", err)
		}
	}
	return nil
}
